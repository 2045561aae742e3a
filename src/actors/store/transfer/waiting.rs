//! Holds back batches and acknowledgements until the values that they need have been fetched. Admission control and
//! the senders' outboxes bound their number.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{SLOW_AFTER_MS, SLOW_ROUND_TRIPS};
use crate::actors::store::deferred::ReplyState;
use crate::actors::store::tokens::needs_token;
use crate::actors::store::{DeferredReply, Execute, Executed, Merge, MergeResult, Merged, Record, StoreActor};
use crate::base::op::{Op, OpKind};
use crate::base::slot::Partition;
use crate::commands::generic::stored_keys;
use crate::commands::locking::is_idle_op;
use crate::protocol::native::Refusal;

/// Lookups of one key for one batch. The values of a batch may not fit in memory together.
const LOOKUPS_MAX: u8 = 3;

/// How often each key of a batch has been looked up. A key that no replica has counts as [`LOOKUPS_MAX`].
type Lookups = BTreeMap<Bytes, u8>;

/// Work that waits for the fetches of `keys` to end, but not beyond `until`.
pub(super) struct Waiter {
    keys: Vec<Bytes>,
    until: Instant,
    work: Work,
}

enum Work {
    Execute(Execute, Lookups, oneshot::Sender<Executed>),
    /// The records to merge again, and the result of the others.
    Merge(Vec<(u32, Record)>, Merged, oneshot::Sender<Merged>),
}

/// Returns true for operations on a part of a value, which must not mistake an evicted value for an empty one.
pub(crate) fn is_partial(op: &Op) -> bool {
    matches!(
        op.act,
        OpKind::Command { .. } | OpKind::Append | OpKind::SetRange { .. } | OpKind::SetBit { .. } | OpKind::BitField
    ) && !is_idle_op(op)
}

/// Asks whether this store may have evicted any of these keys.
#[derive(Message)]
#[rtype(result = "bool")]
pub(crate) struct MayHaveEvicted(pub(crate) Vec<Bytes>);

handlers!(
    fn handle(self: &mut StoreActor, MayHaveEvicted(keys): MayHaveEvicted) -> bool {
        keys.iter().any(|key| self.core.has_evicted(Partition::of(key)) && self.core.is_unknown(key))
    }
);

impl StoreActor {
    /// Executes a batch once it has its write tokens and values. It waits as a whole, to keep its order.
    #[inline]
    pub(in crate::actors::store) fn fetch_and_execute(
        &mut self,
        batch: Execute,
        ctx: &mut Context<Self>,
    ) -> DeferredReply<Execute> {
        if self.may_need_peers(&batch) {
            // A batch that resumes after reading offloaded values has already asked the other replicas.
            let lookups = (!self.has_fetched_values).then(Lookups::new);
            return self.execute_or_wait(batch, lookups, ctx);
        }
        self.execute_batch(batch, ctx)
    }

    /// Returns true if the batch may have to wait for a token, or for a value from another replica.
    #[inline]
    pub(in crate::actors::store) fn may_need_peers(&self, batch: &Execute) -> bool {
        self.replicated && batch.ops.iter().any(|op| is_partial(op) || needs_token(batch, op))
    }

    /// Waits for tokens, and then for values. Without `lookups`, it asks no other replica for a value.
    fn execute_or_wait(
        &mut self,
        mut batch: Execute,
        lookups: Option<Lookups>,
        ctx: &mut Context<Self>,
    ) -> DeferredReply<Execute> {
        if self.lacks_tokens(&batch) {
            return self.wait_for_tokens(batch, ctx);
        }

        // A quorum read has already asked the other replicas.
        if !batch.has_quorum_read()
            && let Some(lookups) = lookups
        {
            let keys = self.fetch_unknown(&batch, &lookups);
            if !keys.is_empty() {
                let (reply, executed) = oneshot::channel();
                let until = batch.deadline;
                self.transfers.waiting.push_back(Waiter { keys, until, work: Work::Execute(batch, lookups, reply) });
                self.start_fetches(ctx);
                return DeferredReply(ReplyState::Later(executed));
            }
        }

        if self.core.policy.is_cache() {
            self.pin_edited_keys(&mut batch);
        }
        let executed = self.execute_batch(batch, ctx);
        self.core.unpin_all();
        executed
    }

    /// Keeps the values that `batch` edits from being evicted. If one may have been evicted since the quorum read, the
    /// edit would start from an empty value, so the batch must not run.
    fn pin_edited_keys(&mut self, batch: &mut Execute) {
        let edits = batch.ops.iter().filter(|op| is_partial(op) && op.act.writes());
        for key in edits.flat_map(stored_keys) {
            self.core.pin(&key);

            let may_be_evicted = batch.quorum().is_some_and(|quorum| self.core.was_evicted_since(&key, quorum.ballot));
            if may_be_evicted && self.core.is_unknown(&key) {
                // `execute_now` refuses a batch that has missed its start time, and the coordinator repeats the quorum
                // read.
                batch.start_by = Some(self.clock.monotonic());
            }
        }
    }

    /// Queues fetches for the absent keys that other replicas may have. Returns the keys to wait for.
    fn fetch_unknown(&mut self, batch: &Execute, lookups: &Lookups) -> Vec<Bytes> {
        let view = self.view.load();
        let mut keys = Vec::new();

        let partial_ops = batch.ops.iter().filter(|op| is_partial(op));
        for key in partial_ops.flat_map(stored_keys) {
            let partition = Partition::of(&key);
            // A node in *standby* is catching up on writes that it may have missed. *Holders* have the whole partition.
            let is_behind = view.standby.current().is_some() || !view.route(partition).holders.contains(&view.me);
            let may_lack = self.core.has_partition(partition) && (is_behind || self.core.has_evicted(partition));
            let has_lookups_left = || lookups.get(&key).is_none_or(|count| *count < LOOKUPS_MAX);

            // A key is *unknown* if it has no value here, and no tombstone that this store wrote.
            if may_lack && self.core.is_unknown(&key) && has_lookups_left() {
                self.transfers.fetch(&key, self.clock.unix_ms()).for_command = true;
                keys.push(key);
            } else if self.transfers.fetches.get(&key).is_some_and(|fetch| !fetch.backlog.is_empty()) {
                // Newer records of the key wait for a fetch, so the local value is outdated.
                keys.push(key);
            }
        }

        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Replies to a merge, after a short wait if that may turn refusals into acknowledgements.
    pub(in crate::actors::store) fn finish_merge(
        &mut self,
        mut records: Vec<(u32, Record)>,
        mut merged: Merged,
        ctx: &mut Context<Self>,
    ) -> DeferredReply<Merge> {
        self.resume_waiters(ctx);
        if merged.refused.is_empty() {
            return self.after_persist(merged);
        }

        self.start_fetches(ctx);
        let now = self.clock.unix_ms();
        let missing = merged.refused.extract_if(.., |(_, reason)| *reason == Refusal::Missing);
        let missing: BTreeSet<u32> = missing.map(|(number, _)| number).collect();
        if missing.is_empty() {
            return self.after_persist(merged);
        }

        records.retain(|(number, _)| missing.contains(number));
        let keys = records.iter().filter_map(|(_, record)| record.key());
        let keys = keys.filter(|key| !self.transfers.is_slow(key, now, self.clock.round_trip)).cloned().collect();

        let (reply, result) = oneshot::channel();
        let until = self.clock.monotonic() + self.clock.allow(Duration::from_millis(SLOW_AFTER_MS), SLOW_ROUND_TRIPS);
        self.transfers.waiting.push_back(Waiter { keys, until, work: Work::Merge(records, merged, reply) });
        // The new waiter may have no fetch to wait for.
        self.resume_waiters(ctx);
        DeferredReply(ReplyState::Later(result))
    }

    /// Continues the work that has its values or has run out of time, in the order of arrival.
    pub(super) fn resume_waiters(&mut self, ctx: &mut Context<Self>) {
        for mut waiter in std::mem::take(&mut self.transfers.waiting) {
            while let Some(key) = waiter.keys.pop_if(|key| !self.transfers.fetches.contains_key(key)) {
                if let Work::Execute(_, lookups, _) = &mut waiter.work {
                    let is_absent = self.core.is_unknown(&key);
                    let count = lookups.entry(key).or_default();
                    *count = if is_absent { LOOKUPS_MAX } else { count.saturating_add(1) };
                }
            }

            let in_time = self.clock.monotonic() < waiter.until;
            if in_time && !waiter.keys.is_empty() {
                self.transfers.waiting.push_back(waiter);
                continue;
            }

            match waiter.work {
                Work::Execute(batch, lookups, reply) => {
                    self.execute_or_wait(batch, in_time.then_some(lookups), ctx)
                        .deliver(|executed| drop(reply.send(executed)));
                }
                Work::Merge(records, merged, reply) => {
                    self.merge_again(&records, merged).deliver(|merged| drop(reply.send(merged)))
                }
            }
        }
    }

    fn merge_again(&mut self, records: &[(u32, Record)], mut merged: Merged) -> DeferredReply<Merge> {
        let now = self.clock.unix_ms();
        for (number, record) in records {
            match self.merge_one(record, now) {
                MergeResult::Accepted => {}
                MergeResult::Newer(version) => merged.newer.push((*number, version)),
                MergeResult::Refused(reason) => merged.refused.push((*number, reason)),
            }
        }
        self.after_persist(merged)
    }
}
