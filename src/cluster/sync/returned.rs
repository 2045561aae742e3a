//! Decides when a restarted node may claim the partitions that it recovered from disk.
//!
//! A node that restarts alone has missed writes and repairs first, like a joiner. If most replicas were down together,
//! too few holders remain for that. Their acknowledged writes are still on their disks, so each renews its claim and
//! majorities intersect as before. It still repairs with the live holders first, because the tail of its log may be
//! lost.

use super::Planner;
use crate::base::hlc::UnixMs;
use crate::base::slot::Partition;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::View;

/// Time allowed for discovering live members after a restart.
const HEARD_AFTER_MS: u64 = 1_500;
/// A node that restarts together with others claims after this time even without repair.
const AWAITED_MS_MAX: u64 = 30_000;

impl Planner {
    /// Sets the partitions and bootstrap ID recovered from disk.
    #[must_use]
    pub fn returning(self, held: PartitionSet, founding: u64) -> Self {
        Self { bootstrap_id: Some(founding), held: PartitionSet::EMPTY, recovered: held, ..self }
    }

    /// Renews the claim on partitions without a live majority of holders, after repair with the live ones.
    pub(super) fn reclaim(&mut self, view: &View, now: UnixMs) {
        self.recovered = self.recovered.difference(&self.held);
        let is_alone = view.others().next().is_none();
        if self.recovered.is_empty()
            || !is_alone && now < self.started_ms + view.granted_round_trip.allow_ms(HEARD_AFTER_MS, 12)
        {
            return;
        }

        let owned = view.owned();
        let kept = self.recovered;
        let is_late = now >= self.started_ms + AWAITED_MS_MAX;
        for partition in kept.iter() {
            let others = || view.route(partition).holders.iter().filter(|peer| **peer != view.me);
            let living = || others().filter(|peer| view.is_alive(**peer));
            let returning = returning_with(view, partition);
            if 2 * living().count() <= others().count() + returning {
                let compared = || living().all(|peer| self.pairs.get(partition, *peer).is_some_and(|pair| pair.clean));
                if is_late && returning > 0 || compared() {
                    self.held.insert(partition);
                }
            } else if !owned.contains(partition) {
                // This node no longer receives the partition's writes.
                self.recovered.remove(partition);
            }
        }
    }

    /// Returns true if the first claim must be delayed. It replaces the previous incarnation's claim, so while other
    /// members are also restarting a joiner could mistake a single replica for complete.
    pub(super) fn is_awaited(&self, view: &View, now: UnixMs) -> bool {
        let left = self.recovered.difference(&self.held);
        view.claims_of_before()
            && now < self.started_ms + AWAITED_MS_MAX
            && left.iter().any(|partition| returning_with(view, partition) > 0)
    }
}

/// The number of other restarting members that held the partition.
fn returning_with(view: &View, partition: Partition) -> usize {
    view.route(partition).returning.iter().filter(|peer| **peer != view.me).count()
}
