//! Decides when to release partitions that this node no longer owns, and when a leaving node may exit.

use super::{Pair, Planner, Step, alive, grace_ms};
use crate::base::hlc::UnixMs;
use crate::base::slot::Partition;
use crate::cluster::membership::MemberState;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::{PeerIx, View};

impl Planner {
    /// Releases partitions that all their owners hold: first the claim, then the data after a grace period.
    pub(super) fn release(&mut self, view: &View, filled: &PartitionSet, now: UnixMs, steps: &mut Vec<Step>) {
        let owned = view.owned();
        let mut released = PartitionSet::EMPTY;
        let mut drop = PartitionSet::EMPTY;

        for partition in filled.union(&self.held).difference(&owned).iter() {
            let route = view.route(partition);
            let all_hold = !route.owners.is_empty()
                && route.owners.iter().all(|owner| view.is_alive(*owner) && route.holders.contains(owner));
            if !all_hold {
                continue;
            }

            let is_safe =
                route.owners.iter().all(|owner| self.is_clean(partition, owner) && !self.is_due(partition, owner));
            if self.held.contains(partition) {
                if is_safe {
                    released.insert(partition);
                }
            } else if self.changed_ms.get(&partition).is_none_or(|at| *at + grace_ms(view) <= now) {
                if is_safe {
                    drop.insert(partition);
                }
                // A coordinator with an outdated route may have written here. Repair the owners before dropping the
                // data.
                let lacks = |owner: &PeerIx| !self.is_clean(partition, owner) && !self.is_due(partition, owner);
                let lacking: Vec<PeerIx> = route.owners.iter().copied().filter(lacks).collect();
                for owner in lacking {
                    let incarnation = alive(view, owner).unwrap_or_default();
                    if self.pairs.get(partition, owner).is_none() {
                        let unknown =
                            Pair { incarnation, fingerprint: route.mark, clean: false, in_sync: None, agreed: None };
                        self.pairs.add(partition, owner, unknown);
                    }
                    self.pending.entry(owner).or_insert(PartitionSet::EMPTY).insert(partition);
                }
            }
        }

        if now >= self.next_claim_ms || released == self.held.difference(&owned) {
            self.held = self.held.difference(&released);
            self.changed_ms.extend(released.iter().map(|partition| (partition, now)));
            if !released.is_empty() {
                steps.push(Step::Lapse(released));
            }
        }

        if !drop.is_empty() {
            for partition in drop.iter() {
                self.pairs.forget(partition);
            }
            steps.push(Step::Drop(drop));
        }
    }

    /// Returns true if the last repair with the peer found no old entry missing locally.
    fn is_clean(&self, partition: Partition, peer: &PeerIx) -> bool {
        self.pairs.get(partition, *peer).is_some_and(|pair| pair.clean)
    }

    /// Returns true if a repair with the peer is pending or in flight.
    fn is_due(&self, partition: Partition, peer: &PeerIx) -> bool {
        self.in_flight.contains_key(&(partition, *peer))
            || self.pending.get(peer).is_some_and(|pending| pending.contains(partition))
    }

    /// Returns true if a leaving node has no claims, data or sessions left and the grace period has passed.
    pub(super) fn may_depart(&mut self, view: &View, filled: &PartitionSet, now: UnixMs) -> bool {
        if view.my_state() != Some(MemberState::Leaving) {
            self.leaving_since_ms = None;
            return false;
        }
        let since = *self.leaving_since_ms.get_or_insert(now);
        let last = self.changed_ms.values().copied().fold(since, UnixMs::max);
        self.held.union(&view.claimed()).union(filled).is_empty()
            && self.busy.is_empty()
            && last + grace_ms(view) <= now
    }
}
