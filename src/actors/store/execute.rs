//! Executes one operation of a batch, and queues its writes, hook events and reply for replication.
//!
//! A key is *observed* if a hook or a watch wants its changes. The *base* of a quorum write is the version that it
//! overwrites. From the bases, a replica can tell whether it has seen every request that changed the key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use smallvec::SmallVec;

use super::{Execute, Outbound, StoreActor, persistence};
use crate::base::arena::Arena;
use crate::base::counters::Counter;
use crate::base::entry::Entry;
use crate::base::hlc::{UnixMs, Version};
use crate::base::id::RequestId;
use crate::base::op::{Op, OpKind};
use crate::base::reply::{RERUN, ReplyRef, ReplySink};
use crate::commands::generic;
use crate::commands::locking::is_idle_op;
use crate::protocol::native::{CachedReply, QuorumWriteMeta};
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::{DISK_FULL, KeyLocation, adds_data};

impl StoreActor {
    /// Executes operation `index` of `batch`. The common case encodes each write as it happens. All other cases go to
    /// [`Self::execute_tracked`].
    #[inline(always)]
    pub(super) fn execute_one(
        &mut self,
        index: usize,
        location: KeyLocation,
        batch: &Execute,
        now: UnixMs,
        replies: &mut ReplyBuf,
        out: &mut Outbound,
    ) {
        let op = &batch.ops[index];
        if self.core.scripts.is_postponed {
            // An earlier script of the batch must be sent again, and this operation must not overtake it.
            return replies.reply(ReplyRef::Error(RERUN.into()));
        }
        if is_idle_op(op) {
            // This internal operation asks how long ago the key's slot was last locked for writing.
            return self.reply_idle(&op.key, replies);
        }

        if self.core.invalidated().is_enabled {
            self.invalidate_if_failed_over(op);
        }

        let has_id = batch.requests.get(index).is_some_and(Option::is_some);
        let may_refuse = self.read_only || self.core.is_disk_full;
        if has_id || self.must_queue(op) || batch.has_quorum_read() || may_refuse || self.core.may_be_observed(op) {
            return self.execute_tracked(index, location, batch, now, replies, out);
        }

        self.core.execute_at(location, op, now, replies, &mut |key, entry| {
            self.blocked.note_write(key);
            if self.replicated {
                let is_deferred = out.defer_if_large(index as u32, key, entry);
                if !is_deferred {
                    out.entry(index as u32, key, entry, None, None);
                }
            }
        });
    }

    /// Executes an operation whose writes are sent with its reply, its quorum metadata or its events. The reply and the
    /// events are known only afterwards, so the writes are collected first and encoded last.
    #[inline(never)]
    fn execute_tracked(
        &mut self,
        index: usize,
        location: KeyLocation,
        batch: &Execute,
        now: UnixMs,
        replies: &mut ReplyBuf,
        out: &mut Outbound,
    ) {
        let op = &batch.ops[index];
        let number = index as u32;
        let request = batch.requests.get(index).copied().flatten();

        let is_answered = self.reply_without_executing(op, request, batch, now, replies);
        if is_answered {
            return;
        }

        let is_observed = self.core.may_be_observed(op);
        // Find out whether the key exists before the write. This fails if there is no memory for a hook's event.
        let observation = if is_observed { self.core.begin_observed(op, now) } else { Ok(false) };
        let existed = match observation {
            Ok(existed) => existed,
            Err(error) => return replies.reply(ReplyRef::Error(error.into())),
        };

        let mut quorum_meta =
            batch.quorum().map(|quorum| quorum.write_meta(index, self.core.version_located(location, &op.key)));
        let reply_index = replies.replies();
        let mut writes = SmallVec::<[(Bytes, Entry); 1]>::new();
        self.core.execute_at(location, op, now, replies, &mut |key, entry| {
            self.blocked.note_write(key);
            let key = share(&op.key, key, &mut self.arena);
            let entry = entry.to_entry_with(|value| share(&op.value, value, &mut self.arena));
            writes.push((key, entry));
        });

        let is_single_write =
            matches!(&writes[..], [(key, _)] if *key == op.key) && generic::other_stored_keys(op).next().is_none();
        // A script can write a key several times, and only read others. The coordinator needs the final version of each
        // written key, and the versions that were read. The common single write skips this work.
        let mut final_versions: BTreeMap<&[u8], Version> = BTreeMap::new();
        if quorum_meta.is_some() && !is_single_write {
            final_versions.extend(writes.iter().map(|(key, entry)| (&key[..], entry.version)));
            self.record_reads(number, op, &final_versions, out);
        }

        // An operation that changed nothing has nothing to replicate. It is safe to repeat, so its reply is not cached.
        let Some((_, last)) = writes.last() else { return };
        if is_observed {
            self.report_writes(number, op, &writes, existed, now, out);
        }

        // Copy the reply, to answer a retry of the request with it.
        let outcome = request.map(|request| {
            let kind = replies.kind(reply_index).expect("every operation has one reply");
            let reply: SmallVec<[&[u8]; 2]> = replies.slices(reply_index..reply_index + 1).collect();
            let version = if self.replicated { last.version } else { Version::ZERO };
            (request, self.recent.outcome(kind, &reply, version))
        });

        let writes_to_send = if self.replicated { &writes[..] } else { &[] };
        for (key, entry) in writes_to_send {
            // Replicate the reply with the last entry, so that the next coordinator can answer a retry.
            let cached_reply = match &outcome {
                Some((request, outcome)) if entry.version == last.version => {
                    Some(CachedReply { request: *request, kind: outcome.kind, reply: &outcome.reply })
                }
                _ => None,
            };
            let Some(next_meta) = &mut quorum_meta else {
                out.entry(number, key, entry.as_ref(), cached_reply, None);
                continue;
            };

            // Each write to the operation's own key is the base of the next one. Other keys have no base.
            let base =
                if *key == op.key { std::mem::replace(&mut next_meta.base, entry.version) } else { Version::ZERO };
            let meta = QuorumWriteMeta { base, ..*next_meta };
            // The key's lease tracks an unbroken chain of writes, which shows whether a retried request has run. `link`
            // is the base, or zero for a write without a lease, which starts a new chain.
            self.leases.record_write(key, meta.link(), entry.version);

            // The replicas get every write, but the coordinator follows only the last one of each key.
            let is_overwritten = !is_single_write && final_versions[&key[..]] != entry.version;
            if is_overwritten {
                // Sent like any other entry, but left out of `out.written`.
                out.unlisted_entry(number, key, entry.as_ref(), cached_reply, Some(meta));
            } else {
                out.entry(number, key, entry.as_ref(), cached_reply, Some(meta));
            }
        }

        if let Some((request, outcome)) = outcome {
            self.recent.remember(request, outcome, now);
        }
    }

    /// Replies and returns true if `op` is a retry, if the disk refuses it, or if it must wait behind blocked clients.
    #[inline(always)]
    fn reply_without_executing(
        &mut self,
        op: &Op,
        request: Option<RequestId>,
        batch: &Execute,
        now: UnixMs,
        replies: &mut ReplyBuf,
    ) -> bool {
        if let Some(earlier) = request.and_then(|request| self.earlier_result(batch, &request, now)) {
            if self.read_only {
                // The disk has failed, possibly before it had the write of the first attempt.
                replies.reply(ReplyRef::Error(persistence::IN_DOUBT.into()));
                return true;
            }
            replies.push_encoded(earlier.reply.clone(), earlier.kind);
            self.counters.inc(Counter::OpsDeduplicated);
            return true;
        }

        if self.read_only && op.act.writes() {
            replies.reply(ReplyRef::Error(persistence::READ_ONLY.into()));
            return true;
        }
        // The disk space for a transaction was checked as a whole, so that it cannot fail halfway.
        let is_outside_transaction = !batch.is_atomic() && batch.lock_holder().is_none();
        if is_outside_transaction && self.core.is_disk_full && adds_data(op) {
            replies.reply(ReplyRef::Error(DISK_FULL.into()));
            return true;
        }
        if is_outside_transaction && self.must_queue(op) {
            // The blocking pop sees an empty key, so its client queues behind those that came first.
            replies.push_null_array();
            return true;
        }
        false
    }

    /// Adds the versions that `op` has read to [`Outbound::read`], unless it has written all of its keys.
    #[inline]
    fn record_reads(&self, number: u32, op: &Op, written: &BTreeMap<&[u8], Version>, out: &mut Outbound) {
        if generic::stored_keys(op).all(|key| written.contains_key(&key[..])) {
            return;
        }

        let version_read = |key: &[u8]| if written.contains_key(key) { Version::ZERO } else { self.core.version(key) };
        out.read.extend(generic::stored_keys(op).map(|key| (number, version_read(&key))));
    }

    /// Reports each changed key once. Events precede their writes, so that a replica with the write also has them.
    fn report_writes(
        &mut self,
        number: u32,
        op: &Op,
        writes: &[(Bytes, Entry)],
        existed: bool,
        now: UnixMs,
        out: &mut Outbound,
    ) {
        let runs_hooks = !matches!(op.act, OpKind::System { .. });
        let keys: BTreeSet<&Bytes> =
            writes.iter().map(|(key, _)| key).filter(|key| self.core.is_observed(key)).collect();
        for key in keys {
            self.core.report_write(key, existed || *key != op.key, runs_hooks, now, &mut |key, job| {
                if self.replicated && !injected_bug!(UnreplicatedEvent) {
                    out.side_effect(number, key, job);
                }
            });
        }
    }
}

/// Avoids a copy if `bytes` is `owner`.
fn share(owner: &Bytes, bytes: &[u8], arena: &mut Arena) -> Bytes {
    if std::ptr::eq(&owner[..], bytes) { owner.clone() } else { arena.copy(bytes) }
}
