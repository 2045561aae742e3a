//! Executes atomic batches, in which a failed condition can skip later operations. A retried batch is answered from the
//! reply cache and never partly executed again.

use crate::base::counters::Counter;
use crate::base::hlc::UnixMs;
use crate::base::id::RequestId;
use crate::base::outcome::Outcome;
use crate::base::reply::{ReplyRef, ReplySink};
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::{Aim, OPS_AHEAD};

use super::{Execute, Outbound, StoreActor};

const NOT_KEPT: &str =
    "NOQUORUM the link broke, and this part of the transaction was not kept for a second attempt, applied: unknown";

impl StoreActor {
    /// Executes `batch` in order. Skipped operations reply with null.
    pub(super) fn execute_together(
        &mut self,
        batch: &Execute,
        now: UnixMs,
        replies: &mut ReplyBuf,
        out: &mut Outbound,
    ) {
        if batch.requests.iter().flatten().any(|request| self.done(batch, request, now).is_some()) {
            return self.answer_again(batch, now, replies);
        }
        // Clear the state left by earlier operations outside this batch.
        self.core.take_skip();
        self.core.let_go();
        let (mut skip, mut room) = (0, [Aim::default(); OPS_AHEAD]);
        for (n, ops) in batch.ops.chunks(OPS_AHEAD).enumerate() {
            let aims = self.core.aim(ops.iter().map(|op| &op.key), &mut room);
            for (aimed, aim) in (n * OPS_AHEAD..).zip(aims) {
                if skip > 0 {
                    skip -= 1;
                    replies.reply(ReplyRef::Null);
                } else {
                    self.execute_one((aimed, *aim), batch, now, replies, out);
                    skip = self.core.take_skip();
                }
            }
        }
        self.core.let_go();
    }

    /// Returns the earlier result of a request. At `quorum` or `all`, only the quorum read counts, because a local
    /// result may have been overruled.
    pub(super) fn done<'a>(&'a self, batch: &'a Execute, request: &RequestId, now: UnixMs) -> Option<&'a Outcome> {
        match &batch.grounds {
            Some(grounds) => grounds.settled.get(request),
            None => self.recent.recall(*request, now),
        }
    }

    /// Answers a retried transaction. Only replies of operations that changed data are cached; the rest get an error.
    fn answer_again(&mut self, batch: &Execute, now: UnixMs, replies: &mut ReplyBuf) {
        for n in 0..batch.ops.len() {
            let request = batch.requests.get(n).and_then(Option::as_ref);
            match request.and_then(|request| self.done(batch, request, now)) {
                Some(done) => replies.push_encoded(done.reply.clone(), done.kind),
                None => replies.reply(ReplyRef::Error(NOT_KEPT.into())),
            }
        }
        self.counters.add(Counter::OpsDeduplicated, batch.ops.len() as u64);
    }
}
