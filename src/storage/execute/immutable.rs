//! Guards the keys of immutable keyspaces. A write to an existing key runs as usual and is then undone, so that no
//! command needs a check of its own, and a condition that fails keeps its usual reply.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::transaction::ON_DISK;
use super::{Mutated, Outcome, Target, error};
use crate::base::counters::Counter;
use crate::base::entry::{Body, Entry};
use crate::base::item::ItemOpKind;
use crate::base::op::{Op, OpKind, RenameStep};
use crate::base::reply::ReplySink;
use crate::commands::hash::expiry::purge_op;
use crate::commands::{generic, msetex, restore};
use crate::jobs::op::SystemOp;
use crate::protocol::keyspace::IMMUTABLE;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::store::Store;

impl Store {
    /// Returns true if `op` may change an immutable key. The commands of a script are guarded one by one.
    #[inline]
    pub(super) fn needs_guard(&self, op: &Op) -> bool {
        self.policy.keyspaces().uses_immutable(op)
            && (op.act.writes() || matches!(op.act, OpKind::Renaming(_)))
            && !super::has_nested_commands(op)
            && *op != purge_op(op.key.clone())
    }

    #[inline(never)]
    pub(super) fn execute_guarded(&mut self, to: Target<'_>, op: &Op, sink: &mut impl ReplySink, mutated: Mutated<'_>) {
        let mut reply = ReplyBuf::new(sink.encoding());
        match self.try_write(to, op, &mut reply, mutated) {
            Ok(()) => super::forward(&reply, sink),
            Err(text) => {
                self.execution.refuse_either_key(op);
                sink.reply(error(text));
            }
        }
    }

    fn try_write(&mut self, to: Target<'_>, op: &Op, reply: &mut ReplyBuf, mutated: Mutated<'_>) -> Outcome {
        let existing: BTreeMap<Bytes, Entry> = generic::stored_keys(op)
            .filter(|key| self.has_immutable_value(key, to.now) && !self.is_being_restored(key))
            .filter_map(|key| Some((key.clone(), self.whole_entry(&key)?)))
            .collect();
        match op.act {
            // A transient hook gets the reply to a read, since it would retry an error.
            OpKind::System { .. } => {
                self.run_unguarded(to, &SystemOp::VersionOf(Bytes::new()).on(op.key.clone()), reply, mutated)
            }
            _ if existing.is_empty() => self.run_unguarded(to, op, reply, mutated),
            OpKind::Renaming(RenameStep::Load { .. }) => return self.refuse_immutable(),
            _ if existing.keys().any(|key| self.is_cold(key).is_some()) => return Err(ON_DISK),
            _ => return self.run_preserving(&existing, to, op, reply, mutated),
        }
        Ok(())
    }

    /// Executes `op`, and undoes it if it wrote an `existing` key.
    fn run_preserving(
        &mut self,
        existing: &BTreeMap<Bytes, Entry>,
        to: Target<'_>,
        op: &Op,
        reply: &mut ReplyBuf,
        mutated: Mutated<'_>,
    ) -> Outcome {
        let savepoint = self.savepoint();
        let mut writes = Vec::new();
        self.run_unguarded(to, op, reply, &mut |key, entry| {
            writes.push((Bytes::copy_from_slice(key), entry.to_entry()))
        });

        let mut result = Ok(());
        if writes.iter().any(|(key, _)| existing.contains_key(key)) {
            let is_unchanged = |key: &Bytes| {
                existing.get(key).zip(self.whole_entry(key)).is_some_and(|(old, new)| is_repeat(op, old, &new))
            };
            if !writes.iter().all(|(key, _)| is_unchanged(key)) {
                result = self.refuse_immutable();
            }
            self.data.roll_back(savepoint);
            if result.is_ok() && matches!(op.act, OpKind::Item(_)) {
                // The reply must have the version and expiry time that remain.
                *reply = ReplyBuf::new(reply.wire());
                self.item_read(to, false, true, reply);
            }
        } else {
            self.data.release(savepoint);
            for (key, entry) in &writes {
                mutated(key, entry.as_ref());
            }
        }

        self.stay_within_budget(to.table, to.key);
        result
    }

    fn refuse_immutable(&mut self) -> Outcome {
        self.counters.inc(Counter::ImmutableRefused);
        Err(IMMUTABLE)
    }

    fn run_unguarded(&mut self, to: Target<'_>, op: &Op, reply: &mut ReplyBuf, mut mutated: Mutated<'_>) {
        self.execute_unguarded(to, op, reply, &mut mutated);
    }
}

/// Returns true if `op` wrote the same value again. One that stores a whole value may name any expiry time.
fn is_repeat(op: &Op, old: &Entry, new: &Entry) -> bool {
    let (
        Body::Live { value, deadline, marks },
        Body::Live { value: new_value, deadline: new_deadline, marks: new_marks },
    ) = (&old.body, &new.body)
    else {
        return false;
    };
    (value, marks) == (new_value, new_marks)
        && match op.act {
            OpKind::Set { .. } | OpKind::SetIf { .. } | OpKind::Unload { .. } | OpKind::Renaming(_) => true,
            OpKind::Item(kind) => matches!(kind, ItemOpKind::Put | ItemOpKind::Store),
            _ => deadline == new_deadline || restore::is_op(op) || msetex::is_op(op),
        }
}
