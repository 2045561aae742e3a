//! Store-wide queries over the job indexes: due jobs, listings and statistics.

pub(crate) mod finished;
mod system;

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use bytes::Bytes;

use super::observers::JobIndex;
use super::store::Store;
use crate::base::hlc::UnixMs;
use crate::base::slot::Partition;
use crate::jobs::job;
use crate::jobs::list::{Filter, Position, Query, Subject};

/// Overdue jobs counted per partition, which bounds the cost of a scrape.
const OVERDUE_COUNTED_MAX: usize = 1_000;

/// A scheduler's rules for selecting due jobs.
pub(crate) trait DuePolicy {
    /// How long after their due time to select a partition's jobs, or `None` to leave them.
    fn delay_ms(&self, partition: Partition) -> Option<u64>;
    /// How many more attempts the route may start.
    fn capacity(&self, route: &str) -> usize;
    /// Returns true if the job is already being claimed.
    fn skips(&self, key: &[u8]) -> bool;
}

/// A selected job. The order is its priority: the node's own partitions first, then the oldest.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DueJob {
    delay_ms: u64,
    due_ms: UnixMs,
    pub(crate) key: Bytes,
}

/// Job counts for metrics.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct JobStats {
    /// Indexed by `State`.
    pub(crate) by_state: [u64; 4],
    /// Jobs that are due and unclaimed.
    pub(crate) overdue: u64,
    /// How long the oldest of them has been due.
    pub(crate) overdue_ms: u64,
}

impl JobStats {
    pub(crate) fn merged(self, other: Self) -> Self {
        Self {
            by_state: std::array::from_fn(|state| self.by_state[state] + other.by_state[state]),
            overdue: self.overdue + other.overdue,
            overdue_ms: self.overdue_ms.max(other.overdue_ms),
        }
    }
}

impl Store {
    pub(super) fn job_indexes(&self) -> impl Iterator<Item = (Partition, &JobIndex)> {
        self.partitions().enumerate().filter_map(|(table, partition)| Some((partition, self.data.jobs.get(table)?)))
    }

    /// Selects due jobs by route, up to each route's capacity. Also returns the earliest time at which any job can be
    /// selected, which is in the past while there is a backlog.
    pub(crate) fn due_jobs(&self, policy: &impl DuePolicy, now: UnixMs) -> (Vec<(String, Vec<DueJob>)>, UnixMs) {
        let mut queues = BTreeMap::<&str, Vec<_>>::new();
        let mut next = UnixMs::MAX;
        for (partition, index) in self.job_indexes() {
            let Some((due, delay_ms)) = index.next_due(self.wall).zip(policy.delay_ms(partition)) else { continue };
            next = next.min(due.saturating_add(delay_ms));
            if due.saturating_add(delay_ms) <= now {
                for (first, name) in index.due_queues(now - delay_ms, self.wall) {
                    queues.entry(&name.route).or_default().push((delay_ms, first, index, name));
                }
            }
        }

        let mut selected = Vec::new();
        for (route, mut queues) in queues.into_iter().filter(|(route, _)| policy.capacity(route) > 0) {
            let capacity = policy.capacity(route);
            let mut best = BinaryHeap::<DueJob>::new();
            let is_beaten = |best: &BinaryHeap<DueJob>, priority: (u64, UnixMs)| {
                best.len() == capacity && best.peek().is_some_and(|last| (last.delay_ms, last.due_ms) <= priority)
            };

            queues.sort_unstable_by_key(|(delay_ms, first, ..)| (*delay_ms, *first));
            for (delay_ms, first, index, name) in queues {
                if is_beaten(&best, (delay_ms, first)) {
                    break;
                }
                for (due_ms, id) in index.due_jobs(name, now - delay_ms, self.wall) {
                    if is_beaten(&best, (delay_ms, due_ms)) {
                        break;
                    }

                    let key = job::key(&name.collection, id);
                    if !policy.skips(&key) {
                        best.push(DueJob { delay_ms, due_ms, key });
                    }
                    if best.len() > capacity {
                        best.pop();
                    }
                }
            }
            selected.push((route.to_owned(), best.into_vec()));
        }
        (selected, next)
    }

    /// One page of this store's jobs or routes.
    pub(crate) fn list_jobs(&self, query: &Query) -> BTreeSet<Position> {
        if matches!(query.subject, Subject::AllJobs) {
            return self.list_by_partition(query);
        }
        let mut page = BTreeSet::new();
        for (_, index) in self.job_indexes() {
            index.list(query, &mut page);
        }
        page
    }

    fn list_by_partition(&self, query: &Query) -> BTreeSet<Position> {
        let all = Query { subject: Subject::AllJobs, after: Position::default(), limit: usize::MAX };
        let positions = |(partition, index): (Partition, &JobIndex)| {
            let mut jobs = BTreeSet::new();
            index.list(&all, &mut jobs);
            jobs.into_iter().map(|job| Position { trigger_ms: partition.0.into(), ..job }).collect::<BTreeSet<_>>()
        };
        let remaining = self.job_indexes().filter(|(partition, _)| u64::from(partition.0) >= query.after.trigger_ms);
        remaining.flat_map(positions).filter(|position| *position > query.after).take(query.limit).collect()
    }

    /// Counts the jobs of one collection, or of all, by state. It visits no job.
    pub(crate) fn count_jobs(&self, among: impl Fn(Partition) -> bool, collection: Option<String>) -> [u64; 4] {
        let filter = Filter { collection, ..Filter::default() };
        let mut counts = [0; 4];
        for (_, index) in self.job_indexes().filter(|(partition, _)| among(*partition)) {
            if filter.collection.is_some() {
                for (state, jobs) in index.lengths(&filter) {
                    counts[state as usize] += jobs as u64;
                }
            } else {
                for (count, jobs) in counts.iter_mut().zip(index.counts) {
                    *count += jobs;
                }
            }
        }
        counts
    }

    /// Counts the jobs in the partitions selected by `among`.
    pub(crate) fn job_stats(&self, among: impl Fn(Partition) -> bool, now: UnixMs) -> JobStats {
        let stats = |(_, index): (Partition, &JobIndex)| {
            let overdue = index.due_queues(now, self.wall).flat_map(|(_, name)| index.due_jobs(name, now, self.wall));
            JobStats {
                by_state: index.counts,
                overdue: overdue.take(OVERDUE_COUNTED_MAX).count() as u64,
                overdue_ms: index.next_due(self.wall).map_or(0, |due| now.saturating_sub(due)),
            }
        };
        self.job_indexes()
            .filter(|(partition, _)| among(*partition))
            .map(stats)
            .fold(JobStats::default(), JobStats::merged)
    }
}
