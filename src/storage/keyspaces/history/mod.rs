//! Executes operations in a keyspace with history. The leader writes each transaction in the batch of its change.

mod chain;
mod requests;

use bytes::Bytes;

use self::chain::StoredChain;
use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::UnixMs;
use crate::base::op::{Op, OpKind, RenameStep};
use crate::base::reply::{ReplyRef, ReplySink};
use crate::commands::history;
use crate::jobs::op::SystemOp;
use crate::protocol::delta::{Delta, DeltaChange};
use crate::protocol::history::{Data, Operation, UNSIGNED};
use crate::protocol::keyspace::Keyspace;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;
use crate::storage::store::{Store, Target};
use crate::storage::write::Mutated;

/// Limits a string, and the transactions of one call. A short command can copy a long string to the history, and all
/// copies must fit in one log entry.
const BYTES_MAX: usize = 64 << 20;
const TOO_LARGE: &str = "ERR a write to a keyspace with history may have at most 64 MiB, nothing was done";
const BATCH_FULL: &str = "BUSY this batch has added 64 MiB of history, send fewer writes at a time, nothing was done";

impl Store {
    /// Like [`Store::execute_observed`], but applies the `history` and `signers` of the key's keyspace.
    #[inline]
    pub(in crate::storage) fn execute_with_history(
        &mut self,
        to: Target<'_>,
        op: &Op,
        out: &mut ReplyBuf,
        mutated: Mutated<'_>,
    ) {
        let Some(rule) = self.policy.keyspaces().of(&op.key).filter(|rule| rule.history > 0).cloned() else {
            return self.execute_observed(to, op, out, mutated);
        };

        // A transaction holds the whole string.
        self.policy.has_string_deltas = false;
        self.value_bytes_max = self.value_bytes_max.min(BYTES_MAX);

        if !rule.signers.is_empty() && op.act == (OpKind::System { writes: true }) {
            // A transient hook may not delete a signed key. It gets the reply to a read, since it would retry an error.
            self.execute_observed(to, &SystemOp::VersionOf(Bytes::new()).on(op.key.clone()), out, mutated);
        } else if let Some(refusal) = self.history_refusal(&rule, op) {
            self.execution.refuse(op);
            out.reply(ReplyRef::Error(refusal.into()));
        } else if let Some(request) = history::request(op) {
            match self.serve_history(&rule, to, request, mutated) {
                Ok(encoded) => out.reply(ReplyRef::Bulk(&encoded)),
                Err(error) => out.push_value(&Value::error(error.0)),
            }
        } else {
            self.execute_and_record(&rule, to, op, out, mutated);
        }
    }

    fn history_refusal(&mut self, rule: &Keyspace, op: &Op) -> Option<&'static str> {
        match op.act {
            act if !act.writes() => None,
            _ if !rule.signers.is_empty() && !history::is_op(op) => Some(UNSIGNED),
            _ if op.value.len() > BYTES_MAX => Some(TOO_LARGE),
            OpKind::Delete | OpKind::Renaming(RenameStep::Delete | RenameStep::Depart) => None,
            _ if self.execution.history_bytes > BYTES_MAX => {
                self.execution.is_history_full = true;
                Some(BATCH_FULL)
            }
            _ => None,
        }
    }

    fn execute_and_record(
        &mut self,
        rule: &Keyspace,
        to: Target<'_>,
        op: &Op,
        out: &mut ReplyBuf,
        mutated: Mutated<'_>,
    ) {
        let mut changes = Vec::new();
        let now = to.now;
        self.execute_observed(to, op, out, &mut |key, entry| {
            changes.push((key.to_vec(), describe(entry, now)));
            mutated(key, entry);
        });
        for (key, (operation, value, ttl_ms)) in changes {
            let mut stored = StoredChain::load(self, rule, &key);
            // `SET` replaces an expired value without reporting the expiry.
            stored.expire(self, now);
            if stored.exists || operation != Operation::Delete {
                stored.append(self, stored.chain.draft(operation, value, ttl_ms), now);
            }
        }
    }

    /// Records the expiries that no later write has recorded. Call it before the journal is drained.
    pub(in crate::storage) fn complete_history(&mut self) {
        let expired = self.data.hooks.unlogged_expiries.iter().flatten().filter_map(|(key, _)| {
            let rule = self.policy.keyspaces().of(key).filter(|rule| rule.history > 0 && self.peek(key).is_none())?;
            Some((rule.clone(), key.clone()))
        });
        for (rule, key) in expired.collect::<Vec<_>>() {
            StoredChain::load(self, &rule, &key).expire(self, UnixMs::MAX);
        }
        self.execution.history_bytes = 0;
        self.execution.is_history_full = false;
    }
}

/// The operation, value and time to live of a change.
fn describe(entry: EntryRef<'_>, now: UnixMs) -> (Operation, Data, u64) {
    let BodyRef::Live { value, deadline, marks } = entry.as_of(now).body else {
        return (Operation::Delete, Data::default(), 0);
    };
    let (operation, value) = match marks.encoding() {
        Encoding::String | Encoding::Siblings => (Operation::Set, Bytes::copy_from_slice(value)),
        Encoding::Collection(kind) => (Operation::Store, [&[kind as u8], value].concat().into()),
        Encoding::Delta | Encoding::Reference => match Delta::decode(value).map(|delta| delta.change) {
            Some(DeltaChange::Edits { edits, .. } | DeltaChange::Patch { splices: edits, .. }) => {
                (Operation::Edit, Bytes::copy_from_slice(edits))
            }
            Some(DeltaChange::Restamp) | None => (Operation::Ttl, Bytes::new()),
            Some(DeltaChange::Copy { .. } | DeltaChange::Swap(_) | DeltaChange::Outline(_)) => {
                unreachable!("a key with a history is logged by its effects")
            }
        },
    };
    (operation, Data(value), deadline.map_or(0, |deadline| deadline - now))
}
