//! A group's copy of the hook table, and its outbox: the hook jobs that were committed with their writes and have yet
//! to reach the scheduler.

use bytes::Bytes;

use super::StateMachine;
use crate::base::hlc::UnixMs;
use crate::base::reply::{ReplyRef, ReplySink, Wire};
use crate::base::slot::Partition;
use crate::jobs::hook;
use crate::protocol::hook::HookTable;
use crate::protocol::record::encode;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::call::HookTask;
use crate::storage::jobs::DuePolicy;

/// A page of the outbox has at most this many jobs per route, and ends once it has reached this size.
const PAGE_JOBS_MAX: usize = 1_024;
const PAGE_BYTES: usize = 1 << 20;

/// Selects the oldest jobs of every route, without delay.
struct Oldest;

impl DuePolicy for Oldest {
    fn delay_ms(&self, _: Partition) -> Option<u64> {
        Some(0)
    }

    fn capacity(&self, _: &str) -> usize {
        PAGE_JOBS_MAX
    }

    fn skips(&self, _: &[u8]) -> bool {
        false
    }
}

impl StateMachine {
    pub(super) fn execute_hook_task(&mut self, task: &HookTask, now: UnixMs) -> ReplyBuf {
        let mut jobs = Vec::new();
        match task {
            HookTask::SetTable(table) => self.store_hooks(table, now),
            HookTask::ReadOutbox => jobs = self.outbox_page(),
            HookTask::RemoveJobs(keys) => {
                for key in keys {
                    self.store.delete(key, now);
                }
            }
        }

        let mut replies = ReplyBuf::new(Wire::Resp3);
        replies.reply(ReplyRef::Bulk(&encode(&jobs)));
        replies
    }

    /// Logs a newer hook table, so that every later leader has it.
    pub(super) fn store_hooks(&mut self, table: &HookTable, now: UnixMs) {
        if table.revision > self.store.hooks().revision {
            self.store.data.forbid_undo();
            self.store.put_system(&hook::table_key(hook::PRIMARY), &encode(table), None, now);
        }
    }

    pub(crate) fn has_hook_jobs(&self) -> bool {
        let (_, earliest_due) = self.store.due_jobs(&Oldest, 0);
        earliest_due < UnixMs::MAX
    }

    /// The keys and records of the oldest jobs.
    pub(super) fn outbox_page(&self) -> Vec<(Bytes, Bytes)> {
        let (by_route, _) = self.store.due_jobs(&Oldest, UnixMs::MAX);
        let mut jobs: Vec<_> = by_route.into_iter().flat_map(|(_, jobs)| jobs).collect();
        jobs.sort_unstable();

        let mut page = Vec::new();
        let mut bytes = 0;
        for job in jobs {
            if bytes >= PAGE_BYTES {
                break;
            }
            let Some(record) = self.store.stored(&job.key) else { break };
            bytes += record.value().len();
            page.push((job.key, Bytes::copy_from_slice(record.value())));
        }
        page
    }
}
