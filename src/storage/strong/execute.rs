//! Executes calls on the leader's state machine.

use bytes::Buf;

use super::StateMachine;
use crate::base::hlc::UnixMs;
use crate::base::limits::{BATCH_REPLY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::base::op::Op;
use crate::base::reply::{ReplyRef, ReplySink};
use crate::protocol::commands::hash::expiry::purge_op;
use crate::protocol::key_range::{KeyRange, Search, SearchCursor};
use crate::protocol::native::encode_payload;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::call::{Call, EncodedReplies, GroupResponse, Task};
use crate::protocol::strong::log::FinishedCall;
use crate::storage::field_expiry::Cursor;
use crate::storage::history::{BATCH_FULL, BYTES_MAX as HISTORY_BYTES_MAX};
use crate::storage::{KeyLocation, PREFETCH_BATCH};

/// The replies to one call that are logged for a retry.
const LOGGED_REPLY_BYTES_MAX: usize = 16 << 20;
/// The scripts of one call must end before the followers start an election.
const SCRIPTS_MS_MAX: u64 = 500;
const TOO_LARGE: &str = "BUSY the replies to one batch are too large, ask for fewer keys at a time, nothing was done";

impl StateMachine {
    /// Adds a call to the current batch. Its response is valid only once the batch has committed.
    pub(crate) fn execute(&mut self, call: &Call, now: UnixMs) -> GroupResponse {
        if let Some(response) = self.sessions.recall(call.id) {
            return response;
        }
        let replies = match &call.task {
            Task::Keys(task) => self.execute_on_all_keys(task, now),
            Task::Search { range, from } => {
                let mut reply = EncodedReplies::default();
                reply.bytes = encode_payload(&self.search(range, *from, now)).into();
                return GroupResponse::Replies(reply);
            }
            Task::Backup(task) => match self.execute_backup_task(task, now) {
                Ok(replies) => replies,
                Err(error) => return GroupResponse::Failed(error.into()),
            },
            Task::Hooks(task) => self.execute_hook_task(task, now),
            Task::Ops { ops, .. } if !ops.iter().all(|op| self.holds(&op.key)) => return GroupResponse::Refused(None),
            Task::Ops { ops, is_transaction, wire } => {
                let mut replies = ReplyBuf::with_room(*wire, ops.len());
                self.execute_ops(ops, *is_transaction, now, &mut replies);
                let is_refused = |n| replies.error(n).is_some_and(|error| error.to_string() == BATCH_FULL);
                self.is_incomplete |= *is_transaction
                    && self.store.observers.unlogged_history_bytes > HISTORY_BYTES_MAX
                    && (0..ops.len()).any(is_refused);
                replies
            }
        };
        let encoded = EncodedReplies::new(&replies, VALUE_BYTES_MAX);
        // A retry is logged even without changes, because the first attempt may still arrive and make some.
        if (self.collect_changes() || call.is_retry) && call.task.writes() {
            let replies = match encoded.bytes.len() {
                ..=LOGGED_REPLY_BYTES_MAX => encoded.clone(),
                _ => EncodedReplies::new(&replies, LOGGED_REPLY_BYTES_MAX),
            };
            let finished = FinishedCall { id: call.id, finished_below: call.finished_below, replies };
            self.sessions.record(finished.clone());
            self.calls.push(finished);
        }
        GroupResponse::Replies(encoded)
    }

    /// A search of the whole keyspace, which precedes a drop, also finds histories and waiting hook events.
    fn search(&self, range: &KeyRange, from: SearchCursor, now: UnixMs) -> Search {
        let rule = self.store.keyspaces.get(self.group.keyspace);
        if rule.is_some_and(|rule| {
            rule.prefix == range.prefix && (rule.history > 0 && self.has_history() || !self.outbox_page().is_empty())
        }) {
            return Search::Found;
        }
        self.store.search(range, from, now)
    }

    /// Removes some expired hash fields. Returns a lower bound of the next field's expiry time.
    pub(super) fn purge_fields(&mut self, now: UnixMs) -> Option<UnixMs> {
        let earliest = self.store.earliest_field_expiry()?;
        if earliest <= now {
            let found = self.store.expired_fields(Cursor::default(), |_| true, now);
            let ops: Vec<Op> = found.keys.into_iter().map(purge_op).collect();
            self.execute_ops(&ops, false, now, &mut ReplyBuf::default());
        }
        Some(earliest)
    }

    /// Returns false if the sender's keyspace rules differ from this node's.
    pub(super) fn holds(&self, key: &[u8]) -> bool {
        self.store.keyspaces.group_of(key) == Some(self.group)
    }

    fn execute_ops(&mut self, ops: &[Op], is_transaction: bool, now: UnixMs, replies: &mut ReplyBuf) {
        if is_transaction && !self.admit(ops, replies) {
            return;
        }
        self.store.scripts.deadline = Some(now + SCRIPTS_MS_MAX);
        let (mut skip, mut buffer) = (0, [KeyLocation::default(); PREFETCH_BATCH]);
        for ops in ops.chunks(PREFETCH_BATCH) {
            for (op, location) in ops.iter().zip(self.store.prefetch_keys(ops.iter().map(|op| &op.key), &mut buffer)) {
                if is_transaction && skip > 0 {
                    skip -= 1;
                    replies.reply(ReplyRef::Null);
                } else if !is_transaction && replies.remaining() > BATCH_REPLY_BYTES_MAX {
                    replies.reply(ReplyRef::Error(TOO_LARGE.into()));
                } else if !is_transaction && self.blocked.must_queue(&self.store, op) {
                    replies.push_null_array();
                } else if is_transaction || self.admit(std::slice::from_ref(op), replies) {
                    self.execute_op(op, *location, now, replies);
                    skip = self.store.take_skip();
                }
            }
        }
        self.store.clear_register();
    }

    fn execute_op(&mut self, op: &Op, location: KeyLocation, now: UnixMs, replies: &mut ReplyBuf) {
        self.store.execute_with_history(location, op, now, replies, &mut |key, _| self.blocked.note_write(key));
    }
}
