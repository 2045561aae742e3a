//! Executes calls on the leader's state machine.
//!
//! A call starts on the data thread. If it is slow, it stops before an operation, saves its [`Progress`], and continues
//! on a thread that may block. `SWAPDB` instead pauses between partitions, and resumes on the data thread.

use bytes::Buf;

use super::StateMachine;
use crate::base::error::Kind;
use crate::base::hlc::UnixMs;
use crate::base::limits::{BATCH_REPLY_BYTES_MAX, ENTRY_BYTES_MAX, SCRIPT_TIME_MAX};
use crate::base::mutex::lock;
use crate::base::op::Op;
use crate::base::reply::{REPLIES_TOO_LARGE, ReplyRef, ReplySink, Wire};
use crate::commands::database_op;
use crate::commands::eval::{Sources, is_script};
use crate::commands::hash::expiry::purge_op;
use crate::commands::request::ClusterOp;
use crate::protocol::key_range::{KeyRange, Search, SearchCursor};
use crate::protocol::native::encode_payload;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::call::{Call, EncodedReplies, GroupResponse, Task};
use crate::protocol::strong::listing::KeysTask;
use crate::protocol::strong::log::FinishedCall;
use crate::storage::execute::sequence::Sequence;
use crate::storage::execute::slow::SCANNED_KEYS_MAX;
use crate::storage::store::{OUT_OF_MEMORY, Target};
use crate::storage::table::PREFETCH_BATCH;
use crate::storage::values::field_expiry::Cursor;

/// The replies to one call that are logged for a retry.
const LOGGED_REPLY_BYTES_MAX: usize = 16 << 20;
/// How long a call may block the data thread before it continues on another.
pub(super) const BLOCKING_MS_MAX: u64 = 25;
/// The sources of scripts are forgotten above this size.
const SOURCES_BYTES_MAX: usize = 16 << 20;
const ENTRY_TOO_LARGE: &str =
    "ERR a transaction may change 512 MiB of data and add 64 MiB of history, nothing was done";

/// Where a call runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Thread {
    /// Other work shares the thread, so a slow call returns without a response.
    Data,
    /// The call may block the thread, and runs to its end.
    Blocking,
}

/// The state of a call between two of its operations.
#[derive(Default)]
pub(super) struct Progress {
    replies: ReplyBuf,
    sequence: Sequence,
    /// The size of the data when the call started.
    live_bytes: usize,
}

/// Why the operations of a call have stopped running.
enum Ending {
    Done,
    NeedsThread,
    /// The transaction has failed with this error after some of its changes.
    Aborted(String),
}

impl StateMachine {
    /// Adds a call to the current batch. Its response is valid only once the batch has committed. Returns `None` if the
    /// call is slow: it must then be passed to [`Self::finish`].
    pub(crate) fn execute(&mut self, call: &Call, now: UnixMs) -> Option<GroupResponse> {
        self.resume(call, now, now)
    }

    /// Like [`Self::execute`], for a call that began at `began` and [is swapping](Self::is_swapping).
    pub(crate) fn resume(&mut self, call: &Call, began: UnixMs, now: UnixMs) -> Option<GroupResponse> {
        self.limit_time(Thread::Data, now + BLOCKING_MS_MAX);
        self.continue_call(call, began)
    }

    /// Completes a slow call. Use a thread that may block.
    pub(crate) fn finish(&mut self, call: &Call, now: UnixMs) -> GroupResponse {
        self.finish_at(call, now, now)
    }

    pub(super) fn finish_at(&mut self, call: &Call, began: UnixMs, now: UnixMs) -> GroupResponse {
        let limit_ms =
            if injected_bug!(ExtraBug::PartialTransaction) { 500 } else { SCRIPT_TIME_MAX.as_millis() as u64 };
        self.limit_time(Thread::Blocking, now + limit_ms);
        self.continue_call(call, began).expect("the call may not change its thread again")
    }

    pub(super) fn limit_time(&mut self, thread: Thread, deadline: UnixMs) {
        let scripts = &mut self.store.scripts;
        scripts.may_change_thread = thread == Thread::Data;
        scripts.deadline = Some(deadline);
    }

    /// Returns true if the call has failed after some of its changes, so that its batch must be discarded.
    pub(crate) fn has_aborted(&self, call: &Call) -> bool {
        self.aborted.as_ref().is_some_and(|(id, _)| *id == call.id)
    }

    /// Aborts a call that has made its batch too large for a log entry.
    pub(crate) fn abort_oversized(&mut self, call: &Call) {
        self.aborted = Some((call.id, ENTRY_TOO_LARGE.into()));
    }

    /// Takes the error of an aborted call.
    pub(crate) fn take_abort(&mut self, call: &Call) -> Option<String> {
        self.aborted.take_if(|(id, _)| *id == call.id).map(|(_, error)| error)
    }

    /// Executes a call, or the rest of it. Returns `None` if it has paused or needs a thread that may block.
    pub(super) fn continue_call(&mut self, call: &Call, now: UnixMs) -> Option<GroupResponse> {
        if let Some(response) = self.sessions.recall(call.id) {
            return Some(response);
        }
        if let Some(error) = self.take_abort(call) {
            return Some(self.answer_aborted(call, error));
        }

        let replies = match &call.task {
            Task::Keys(KeysTask::List(_)) | Task::KeysIn(_, KeysTask::List(_) | KeysTask::Flush)
                if self.store.scripts.may_change_thread && self.store.len() > SCANNED_KEYS_MAX =>
            {
                return None;
            }
            Task::Keys(KeysTask::Query(request)) | Task::KeysIn(_, KeysTask::Query(request)) => {
                return self.search_index(request, now);
            }
            Task::Keys(task) => self.execute_on_all_keys(None, task, now),
            Task::KeysIn(database, task) => self.execute_on_all_keys(Some(*database), task, now),
            Task::Search { range, from } => {
                let mut reply = EncodedReplies::default();
                reply.bytes = encode_payload(&self.search(range, *from, now)).into();
                return Some(GroupResponse::Replies(reply));
            }
            Task::Backup(task) => match self.execute_backup_task(task, now) {
                Ok(replies) => replies,
                Err(error) => return Some(GroupResponse::Failed(error.into())),
            },
            Task::Import(ops) => self.import(ops, now),
            Task::Hooks(task) => self.execute_hook_task(task, now),
            Task::Ops { ops, is_transaction, wire } => {
                return self.continue_ops(call, ops, *is_transaction, *wire, now);
            }
        };
        Some(self.complete_call(call, replies))
    }

    fn answer_aborted(&mut self, call: &Call, error: String) -> GroupResponse {
        let Task::Ops { ops, wire, .. } = &call.task else { return GroupResponse::Failed(error) };

        let mut replies = ReplyBuf::new(*wire);
        for _ in ops {
            replies.push_error(error.as_bytes());
        }
        self.complete_call(call, replies)
    }

    /// Like [`Self::continue_call`], for the operations of a [`Task::Ops`].
    #[inline]
    fn continue_ops(
        &mut self,
        call: &Call,
        ops: &[Op],
        is_transaction: bool,
        wire: Wire,
        now: UnixMs,
    ) -> Option<GroupResponse> {
        if !ops.iter().all(|op| self.holds(&op.key)) {
            return Some(GroupResponse::Refused(None));
        }
        if self.progress.is_none() {
            let has_sources = self.cache_script_sources(ops);
            if !has_sources {
                return Some(GroupResponse::NeedsSources);
            }
        }

        let mut progress = self.progress.take().unwrap_or_else(|| Progress {
            replies: ReplyBuf::with_room(wire, ops.len()),
            sequence: Sequence::new(is_transaction),
            live_bytes: self.store.live_bytes(),
        });

        match self.execute_ops(ops, is_transaction, now, &mut progress) {
            Ending::Done => {
                self.evict_growth(progress.live_bytes);
                Some(self.complete_call(call, progress.replies))
            }
            Ending::NeedsThread => {
                self.progress = Some(progress);
                None
            }
            Ending::Aborted(error) => {
                self.aborted = Some((call.id, error));
                // This response is never sent: the caller sees `has_aborted`, and repeats the call for its error.
                Some(GroupResponse::Unknown)
            }
        }
    }

    /// Adds the changes of a call to the batch, with the replies that a retry must get.
    fn complete_call(&mut self, call: &Call, replies: ReplyBuf) -> GroupResponse {
        let is_write = call.task.writes();
        let is_too_long_to_log =
            is_write && call.kept_replies.is_none() && replies.remaining() > LOGGED_REPLY_BYTES_MAX;
        let shortened = is_too_long_to_log.then(|| EncodedReplies::new(&replies, LOGGED_REPLY_BYTES_MAX));
        let encoded = if replies.remaining() <= ENTRY_BYTES_MAX {
            EncodedReplies::from(replies)
        } else {
            EncodedReplies::new(&replies, ENTRY_BYTES_MAX)
        };

        let has_earlier_changes = std::mem::take(&mut self.has_collected);
        let has_new_changes = self.collect_changes();

        // A retry is logged even without changes, because the first attempt may still arrive and make some.
        if is_write && (has_earlier_changes || has_new_changes || call.is_retry) {
            let mut replies = shortened.unwrap_or_else(|| encoded.clone());
            // A caller in this process keeps the replies itself, so the log gets empty ones.
            if let Some(kept) = &call.kept_replies {
                *lock(kept) = std::mem::take(&mut replies);
            }
            let finished = FinishedCall { id: call.id, finished_below: call.finished_below, replies };
            self.sessions.record(finished.clone());
            self.calls.push(finished);
        }
        GroupResponse::Replies(encoded)
    }

    /// Returns false if a script has neither its source nor a known hash.
    fn cache_script_sources(&mut self, ops: &[Op]) -> bool {
        if self.sources_bytes > SOURCES_BYTES_MAX {
            self.sources = Sources::default();
            self.sources_bytes = 0;
        }

        let Some(bytes) = self.sources.learn(ops) else { return false };
        self.sources_bytes += bytes;
        true
    }

    /// A search of the whole keyspace, which precedes a drop, also finds histories and waiting hook events.
    fn search(&self, range: &KeyRange, from: SearchCursor, now: UnixMs) -> Search {
        if let Some(rule) = self.store.policy.keyspaces().get(self.group.keyspace)
            && rule.database == range.database
            && rule.prefix == range.prefix
        {
            let has_history = rule.history > 0 && self.has_history();
            if has_history || !self.outbox_page().is_empty() {
                return Search::Found;
            }
        }
        self.store.search(range, from, now)
    }

    /// Removes some expired hash fields. Returns a lower bound of the next field's expiry time.
    pub(super) fn purge_fields(&mut self, now: UnixMs) -> Option<UnixMs> {
        let earliest = self.store.earliest_field_expiry()?;
        if earliest <= now {
            let expired = self.store.expired_fields(Cursor::default(), |_| true, now);
            let ops: Vec<Op> = expired.keys.into_iter().map(purge_op).collect();
            // No caller could continue these operations elsewhere, so they must run to their end.
            self.limit_time(Thread::Blocking, UnixMs::MAX);
            let is_transaction = false;
            self.execute_ops(&ops, is_transaction, now, &mut Progress::default());
        }
        Some(earliest)
    }

    /// Returns false if the sender's keyspace rules differ from this node's.
    pub(super) fn holds(&self, key: &[u8]) -> bool {
        self.store.policy.keyspaces().group_of(key) == Some(self.group)
    }

    fn execute_ops(&mut self, ops: &[Op], is_transaction: bool, now: UnixMs, progress: &mut Progress) -> Ending {
        let Progress { replies, sequence, .. } = progress;
        let begins_transaction = is_transaction && !sequence.has_started() && !self.is_swapping();
        if begins_transaction {
            let is_admitted = self.admit(ops, replies);
            if !is_admitted {
                return Ending::Done;
            }
        }

        let may_abort = is_transaction && ops.len() > 1;
        while let Some(index) = sequence.next(&mut self.store, ops, replies) {
            let op = &ops[index];
            let target = Target::at(sequence.locate(&self.store, ops), &op.key, now);
            let checks_clock = index > 0 && index % PREFETCH_BATCH == 0 && !self.is_swapping();
            let is_out_of_time = checks_clock && self.has_blocked_too_long();
            let has_run = if is_out_of_time { false } else { self.execute_op(target, op, is_transaction, replies) };
            if !has_run {
                sequence.repeat();
                return Ending::NeedsThread;
            }

            // A stopped script has been undone. The rest of its transaction must not commit without it.
            if let Some(error) = self.store.scripts.stopped.take()
                && may_abort
                && !injected_bug!(ExtraBug::PartialTransaction)
            {
                return Ending::Aborted(String::from_utf8_lossy(&error.0).replace(['\r', '\n'], " "));
            }
            if may_abort && !is_script(op) && lacks_memory(replies, index) {
                return Ending::Aborted(OUT_OF_MEMORY.into());
            }
        }

        if is_transaction && self.store.execution.is_history_full {
            return Ending::Aborted(ENTRY_TOO_LARGE.into());
        }
        Ending::Done
    }

    pub(super) fn has_blocked_too_long(&self) -> bool {
        let scripts = &self.store.scripts;
        scripts.may_change_thread && scripts.clock.as_ref().map(|clock| clock() / 1_000) >= scripts.deadline
    }

    /// Returns false, and has no effect, if the operation must run on another thread. A swap may also pause.
    fn execute_op(&mut self, target: Target<'_>, op: &Op, is_transaction: bool, replies: &mut ReplyBuf) -> bool {
        if !is_transaction && replies.remaining() > BATCH_REPLY_BYTES_MAX {
            replies.reply(ReplyRef::Error(REPLIES_TOO_LARGE.into()));
        } else if !is_transaction && self.blocked.must_queue(&self.store, op) {
            // Other clients are already blocked on the key, and must be served first.
            replies.push_null_array();
        } else if let Some(op) = database_op::decode(op) {
            if let Some(pair) = self.swap_logged_as_operation(&op) {
                let is_done = self.continue_swap(pair, target.now);
                if is_done {
                    replies.reply(ReplyRef::Ok);
                }
                return is_done;
            }
            if self.store.scripts.may_change_thread && self.store.is_slow_on_databases(&op) {
                return false;
            }
            let reply = self.execute_on_databases(&op, target.now);
            replies.push_value(&reply);
        } else if self.store.scripts.may_change_thread && self.store.is_slow(op) {
            return false;
        } else if is_transaction || self.admit(std::slice::from_ref(op), replies) {
            let op = self.sources.complete(op);
            self.store.execute_with_history(target, &op, replies, &mut |key, _| self.blocked.note_write(key));
        }

        let needs_thread = std::mem::take(&mut self.store.scripts.needs_thread);
        !needs_thread
    }

    /// The two databases, if `op` is a swap for [`Self::continue_swap`].
    fn swap_logged_as_operation(&self, op: &ClusterOp) -> Option<[u8; 2]> {
        op.swapped().filter(|pair| self.is_swapping() || self.store.logs_swap_as_operation(*pair))
    }
}

fn lacks_memory(replies: &ReplyBuf, index: usize) -> bool {
    replies.error(index).is_some_and(|error| error.kind == Kind::OutOfMemory)
}
