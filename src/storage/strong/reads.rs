//! Reads outside a batch: on a follower, and on a leader with a lease. They change nothing, so expired keys stay.

use bytes::Buf;

use super::StateMachine;
use super::execute::{BLOCKING_MS_MAX, Thread};
use crate::base::counters::Counter;
use crate::base::hlc::UnixMs;
use crate::base::limits::BATCH_REPLY_BYTES_MAX;
use crate::base::op::{Op, OpKind};
use crate::base::reply::Wire;
use crate::commands::database_op;
use crate::commands::eval::is_script;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::call::{Call, GroupResponse, is_plain_read};
use crate::storage::state::ExpiredKeys;
use crate::storage::store::Target;
use crate::storage::table::{KeyLocation, PREFETCH_BATCH};

impl StateMachine {
    /// Answers a read on a follower, as of the leader's time. Returns `None` if the call is slow: it must then be
    /// repeated with [`Thread::Blocking`].
    pub(crate) fn read(
        &mut self,
        call: &Call,
        leader_now: UnixMs,
        now: UnixMs,
        thread: Thread,
    ) -> Option<GroupResponse> {
        self.store.reads.set_on_follower(true);
        let mut response = match thread {
            Thread::Data => self.resume(call, leader_now, now),
            Thread::Blocking => Some(self.finish_at(call, leader_now, now)),
        };
        if self.has_aborted(call) {
            // A read leaves nothing to undo, so fetch its error replies at once.
            response = self.continue_call(call, leader_now);
        }
        self.store.reads.set_on_follower(false);

        debug_assert!(self.changes.is_empty(), "a read on a follower has changed its data");
        response
    }

    /// Returns true if the operations suit [`Self::read_committed`].
    pub(crate) fn may_read_committed(&self, ops: &[Op]) -> bool {
        let is_simple = |op: &Op| {
            op.act == OpKind::Get
                || is_plain_read(op) && !is_script(op) && database_op::decode(op).is_none() && !self.store.is_slow(op)
        };
        if !ops.iter().all(is_simple) {
            return false;
        }

        let keyspaces = self.store.policy.keyspaces();
        let holds_all_keys = keyspaces.has_only_main_shard() && keyspaces.main_shard() == Some(self.group);
        holds_all_keys || ops.iter().all(|op| self.holds(&op.key) && !self.records_history(op))
    }

    /// Answers reads on the leader. Returns `None` if they need a batch after all, because they take long or have found
    /// an expired key. Its removal must commit first, or a leader with a slower clock would bring the key back.
    pub(crate) fn read_committed(&mut self, ops: &[Op], wire: Wire, now: UnixMs) -> Option<ReplyBuf> {
        let counts = [Counter::Hits, Counter::Misses].map(|counter| (counter, self.store.counters.count(counter)));

        self.limit_time(Thread::Data, now + BLOCKING_MS_MAX);
        // `Keep` hides expired keys without removing them. The store changes it to `Kept` when it finds one.
        self.store.reads.expired = ExpiredKeys::Keep;
        let replies = self.execute_reads(ops, wire, now);
        self.store.reads.expired = ExpiredKeys::Remove;

        if replies.is_none() {
            // The batch will count and report these reads again.
            for (counter, count) in counts {
                self.store.counters.set(counter, count);
            }
            self.store.take_events();
        }
        replies
    }

    fn execute_reads(&mut self, ops: &[Op], wire: Wire, now: UnixMs) -> Option<ReplyBuf> {
        let mut replies = ReplyBuf::with_room(wire, ops.len());
        let mut buffer = [KeyLocation::default(); PREFETCH_BATCH];
        for ops in ops.chunks(PREFETCH_BATCH) {
            if replies.replies() > 0 && self.has_blocked_too_long() {
                return None;
            }

            let locations = self.store.prefetch_keys(ops.iter().map(|op| &op.key), &mut buffer);
            self.store.prefetch_for(ops, locations);
            for (op, location) in ops.iter().zip(locations) {
                if replies.remaining() > BATCH_REPLY_BYTES_MAX {
                    return None;
                }
                // "Nested" is ordinary execution, compiled once for callers within the storage engine. The callback
                // receives writes, and these reads make none.
                self.store.execute_nested_on(Target::at(*location, &op.key, now), op, &mut replies, &mut |_, _| {});
                if self.store.reads.expired == ExpiredKeys::Kept {
                    return None;
                }
            }
        }
        Some(replies)
    }
}
