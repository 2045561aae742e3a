//! Shares the node's memory limit between its Raft replicas and its stores, and reports the replicas' statistics.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Groups;
use super::group::Group;
use crate::actors::store::{ReserveForStrong, StoreStats};
use crate::base::counters::Counters;
use crate::base::database::KeyCount;

/// The stores learn the size of the strong data at this interval, or sooner when it crosses a multiple of the step.
const RESERVE_EVERY: Duration = Duration::from_millis(100);
const RESERVE_STEP_BYTES: usize = 256 << 10;
const RESERVE_PAUSE: Duration = Duration::from_millis(2);
const STATS_TIMEOUT: Duration = Duration::from_secs(1);

/// The totals of a node's replicas.
#[derive(Default)]
pub(super) struct Totals {
    bytes: AtomicUsize,
    /// The limit for `bytes`, or 0 for none.
    bytes_max: AtomicUsize,
    resized: Notify,
    /// Kept here so that they outlive a replica.
    counters: Mutex<Counters>,
}

impl Totals {
    fn counters(&self) -> MutexGuard<'_, Counters> {
        self.counters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Groups {
    /// Takes the memory of the strong data from the stores' limits, and learns how far it may grow.
    pub(crate) async fn reserve_memory(&self) {
        let totals = &self.running.totals;
        let share = totals.bytes.load(Relaxed).div_ceil(self.local.stores.len());
        if let Ok(limits) = self.local.ask_all(|| ReserveForStrong(share)).await {
            totals.bytes_max.store(limits.into_iter().sum::<Option<usize>>().map_or(0, |max| max.max(1)), Relaxed);
        }
    }

    pub(super) async fn keep_memory_reserved(self: Arc<Self>) {
        let totals = &self.running.totals;
        loop {
            // This comes first, so that the limit is known before a replica takes its first write.
            self.reserve_memory().await;
            sleep(RESERVE_PAUSE).await;
            if self.hosted().is_empty() {
                totals.resized.notified().await;
            } else {
                let _ = timeout(RESERVE_EVERY, totals.resized.notified()).await;
            }
        }
    }

    /// Omits replicas that are loading or do not answer in time.
    async fn query_all<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut Group) -> T + Copy + Send + 'static,
    ) -> Vec<T> {
        let replies = self.hosted().into_iter().map(|group| timeout(STATS_TIMEOUT, self.with(group, query)));
        join_all(replies).await.into_iter().flatten().flatten().collect()
    }

    /// The keys, memory and counters of all local replicas.
    pub(crate) async fn store_stats(&self) -> StoreStats {
        let counts = self.query_all(|group| {
            group.report_counters();
            KeyCount { keys: group.machine.store.len(), expiring: group.machine.store.with_deadline() }
        });
        let (count, totals) = (counts.await.into_iter().sum::<KeyCount>(), &self.running.totals);
        StoreStats {
            counters: totals.counters().clone(),
            keys: count.keys,
            with_deadline: count.expiring,
            memory_bytes: totals.bytes.load(Relaxed),
            ..StoreStats::default()
        }
    }
}

impl Group {
    /// Reports this replica's memory to the node, and updates the replica's limit.
    pub(super) fn report_memory(&mut self) {
        let (totals, bytes) = (&self.groups.running.totals, self.machine.store.memory_bytes());
        let before = self.reported_bytes.replace(bytes);
        let growth = bytes.wrapping_sub(before.unwrap_or(0));
        let (old_total, max) = (totals.bytes.fetch_add(growth, Relaxed), totals.bytes_max.load(Relaxed));
        let total = old_total.wrapping_add(growth);
        if before.is_none() || max > 0 && total / RESERVE_STEP_BYTES != old_total / RESERVE_STEP_BYTES {
            totals.resized.notify_one();
        }
        self.machine.memory_bytes_max = (max > 0).then(|| max.saturating_sub(total - bytes));
    }

    /// Removes a stopping replica from the node's totals.
    pub(super) fn release_memory(&mut self) {
        self.report_counters();
        self.groups.running.totals.bytes.fetch_sub(self.reported_bytes.take().unwrap_or(0), Relaxed);
        self.groups.running.totals.resized.notify_one();
    }

    fn report_counters(&mut self) {
        self.groups.running.totals.counters().merge(&self.machine.take_counters());
    }
}
