//! Removes finished jobs early: when their route's retention is lowered, and when their memory is needed.
//!
//! Each replica decides alone. All of them give the deletion the same version, just above that of the finished job, so
//! it loses to any later write.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::eviction::Eviction;
use crate::base::hlc::UnixMs;
use crate::jobs::job::State;
use crate::jobs::route::Policy;
use crate::storage::observers::Cause;
use crate::storage::store::Store;

/// Jobs removed per step, in about a millisecond.
const DROPPED_MAX: usize = 1_000;
/// For each state, the 32nds of the memory limit above which its jobs are removed: of the system keys, and of all
/// unevictable data. Writes are refused at 24 and 30. Dead jobs go last, because an operator may want to retry them.
pub(super) const FINISHED: [(State, usize, usize); 2] = [(State::Done, 16, 28), (State::Dead, 22, 29)];

/// The policies of routes, by ID.
pub(crate) type Policies = BTreeMap<String, Policy>;

impl Store {
    /// Removes the oldest finished jobs while memory is short. Returns true if work remains.
    #[inline]
    pub(crate) fn drop_jobs_for_room(&mut self) -> bool {
        self.policy.budget() > 0 && (0..FINISHED.len()).any(|n| self.system.has_finished[n] && self.drop_oldest(n))
    }

    /// Visits the partitions in turn. Jobs are spread evenly, so their oldest are about the oldest of the node.
    fn drop_oldest(&mut self, n: usize) -> bool {
        let (state, system_max, unevictable_max) = FINISHED[n];
        let part = self.policy.budget() / 32;
        let mut dropped = 0;
        let mut empty = 0;

        while dropped < DROPPED_MAX && empty < self.data.tables.len() {
            self.sync_memory_if_changed();
            let unevictable =
                if self.policy.mode() == Eviction::Refuse { self.node_bytes() } else { self.unevictable_bytes() };
            if self.node_system_bytes() <= system_max * part && unevictable <= unevictable_max * part {
                return false;
            }

            self.system.finished_cursor = (self.system.finished_cursor + 1) % self.data.tables.len();
            let queues = self.data.jobs.get(self.system.finished_cursor).into_iter().flat_map(|index| index.finished());
            match queues.filter(|(of, ..)| *of == state).filter_map(|(.., jobs)| jobs.first()).min().cloned() {
                Some((_, key)) => {
                    self.drop_job(&key);
                    dropped += 1;
                    empty = 0;
                }
                None => empty += 1,
            }
        }

        self.system.has_finished[n] = dropped == DROPPED_MAX;
        self.system.has_finished[n]
    }

    /// The routes that have finished jobs here.
    pub(crate) fn routes_with_finished_jobs(&self) -> BTreeSet<String> {
        let queues = self.job_indexes().flat_map(|(_, index)| index.finished());
        queues.map(|(_, route, _)| route).collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
    }

    /// Removes some of the jobs that ended longer ago than their route now keeps them. Returns true if work remains.
    pub(crate) fn apply_retention(&mut self, policies: &Policies, now: UnixMs) -> bool {
        let queues = self.job_indexes().flat_map(|(_, index)| index.finished());
        let overdue = queues.flat_map(|(state, route, jobs)| {
            let keep_ms =
                policies.get(route).map(|it| if state == State::Done { it.keep_done_ms } else { it.keep_dead_ms });
            jobs.iter().take_while(move |(ended_ms, _)| keep_ms.is_some_and(|keep_ms| ended_ms + keep_ms <= now))
        });
        let keys: Vec<Box<[u8]>> = overdue.take(DROPPED_MAX).map(|(_, key)| key.clone()).collect();
        for key in &keys {
            self.drop_job(key);
        }
        keys.len() == DROPPED_MAX
    }

    fn drop_job(&mut self, key: &[u8]) {
        // A tombstone at the direct successor would mean an eviction, which repair does not spread.
        let version = self.version(key).successor().successor();
        let write = self.write_of(Cause::Eviction, key);
        let keeps_tombstone = self.policy.is_replicated() && version > self.data.tables[write.table].gc.up_to;
        self.data.delete(write, version, keeps_tombstone);
    }
}
