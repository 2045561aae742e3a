//! Executes atomic batches, in which a failed condition can skip later operations. A retried batch is answered from the
//! reply cache and never partly executed again.

use super::{Execute, Outbound, StoreActor};
use crate::base::counters::Counter;
use crate::base::hlc::UnixMs;
use crate::base::id::RequestId;
use crate::base::op::{Op, OpKind};
use crate::base::outcome::Outcome;
use crate::base::reply::{ReplyRef, ReplySink};
use crate::commands::locking::estimate_growth;
use crate::protocol::locks::Growth;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::{DISK_FULL, OUT_OF_MEMORY, Sequence, adds_data};

const REPLY_NOT_CACHED: &str =
    "NOQUORUM the link broke, and this part of the transaction was not kept for a second attempt, applied: unknown";

impl StoreActor {
    /// Executes `batch` in order. Skipped operations reply with null.
    pub(super) fn execute_atomic(&mut self, batch: &Execute, now: UnixMs, replies: &mut ReplyBuf, out: &mut Outbound) {
        let is_retry = batch.request_ids().any(|request| self.earlier_result(batch, request, now).is_some());
        if is_retry {
            self.replay_replies(batch, now, replies);
            return;
        }

        if self.core.is_disk_full {
            // For a transaction with locks, the router checks the disk before the commit, which must not fail halfway.
            if batch.lock_holder().is_none() && batch.ops.iter().any(adds_data) {
                for _ in &batch.ops {
                    replies.reply(ReplyRef::Error(DISK_FULL.into()));
                }
                return;
            }
        } else if !self.has_capacity_for(batch) {
            self.counters.inc(Counter::OutOfMemory);
            for _ in &batch.ops {
                replies.reply(ReplyRef::Error(OUT_OF_MEMORY.into()));
            }
            return;
        }

        // If a script needs undeclared keys, nothing is applied, and the replies ask the router to run the batch again.
        if self.postpone_transaction(batch, now, replies) {
            return;
        }

        let is_transaction = true;
        let mut sequence = Sequence::new(is_transaction);
        while let Some(index) = sequence.next(&mut self.core, &batch.ops, replies) {
            let location = sequence.locate(&self.core, &batch.ops);
            self.execute_one(index, location, batch, now, replies, out);
        }
    }

    /// Returns false if memory could run out between two of the batch's writes.
    fn has_capacity_for(&self, batch: &Execute) -> bool {
        // Only memory matters here. After a disk failure, each write gets its own error.
        let has_failed_disk = false;
        let capacity = self.core.capacity(has_failed_disk);
        let writes = || batch.ops.iter().filter(|op| op.act.writes());
        let is_unlimited = capacity.bytes == u64::MAX;
        if is_unlimited || writes().nth(1).is_none() {
            return true;
        }

        // These operations may add to the present value. The others count as replacing it, which frees its memory.
        let estimate = |op: &Op| match op.act {
            OpKind::Command { .. } | OpKind::Append => estimate_growth(op),
            _ => (estimate_growth(op) - self.core.memory_of(&op.key) as i64).max(0),
        };
        let add = |growth: Growth, op| growth.with(estimate(op), self.core.policy.keyspaces().protects(&op.key));
        capacity.fits(writes().fold(Growth::default(), add))
    }

    /// Returns the earlier result of a request. At `quorum` or `all`, only the quorum read counts, because a local
    /// result may have been overruled.
    pub(super) fn earlier_result<'a>(
        &'a self,
        batch: &'a Execute,
        request: &RequestId,
        now: UnixMs,
    ) -> Option<&'a Outcome> {
        match batch.quorum() {
            Some(quorum) => quorum.settled.get(request),
            None => self.recent.recall(*request, now),
        }
    }

    /// Answers a retried transaction. Only replies of operations that changed data are cached; the rest get an error.
    fn replay_replies(&mut self, batch: &Execute, now: UnixMs, replies: &mut ReplyBuf) {
        for index in 0..batch.ops.len() {
            let request = batch.requests.get(index).and_then(Option::as_ref);
            match request.and_then(|request| self.earlier_result(batch, request, now)) {
                Some(earlier_result) => replies.push_encoded(earlier_result.reply.clone(), earlier_result.kind),
                None => replies.reply(ReplyRef::Error(REPLY_NOT_CACHED.into())),
            }
        }
        self.counters.add(Counter::OpsDeduplicated, batch.ops.len() as u64);
    }
}
