//! Counts acknowledgements against the requirements of a consistency level.

use smallvec::SmallVec;

use super::view::{PeerIx, Peers, Required};

/// Whether the requirement is met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// More answers are needed and possible.
    Pending,
    /// Every set has enough acknowledgements.
    Met,
    /// A set can no longer get enough acknowledgements.
    Unmeetable,
}

/// One set's count.
#[derive(Clone, Debug)]
struct Count {
    waiting: Peers,
    missing: usize,
}

/// The count of one write or read.
#[derive(Clone, Debug)]
pub struct Tally {
    sets: SmallVec<[Count; 2]>,
}

impl Tally {
    /// Starts a count over `required`.
    pub fn new(required: Required) -> Self {
        let sets = required.sets.into_iter().map(|(waiting, missing)| Count { waiting, missing }).collect();
        Self { sets }
    }

    /// Records an acknowledgement.
    pub fn acknowledge(&mut self, peer: PeerIx) -> Progress {
        self.settle(peer, 1)
    }

    /// Records a failure or an unknown outcome.
    pub fn fail(&mut self, peer: PeerIx) -> Progress {
        if injected_bug!(LostAcknowledgement) {
            return self.settle(peer, 1);
        }
        self.settle(peer, 0)
    }

    fn settle(&mut self, peer: PeerIx, counts: usize) -> Progress {
        for set in &mut self.sets {
            if let Some(at) = set.waiting.iter().position(|waiting| *waiting == peer) {
                set.waiting.remove(at);
                set.missing = set.missing.saturating_sub(counts);
            }
        }
        self.progress()
    }

    /// The current state.
    pub fn progress(&self) -> Progress {
        if self.sets.iter().all(|set| set.missing == 0) {
            Progress::Met
        } else if self.sets.iter().any(|set| set.missing > set.waiting.len()) {
            Progress::Unmeetable
        } else {
            Progress::Pending
        }
    }
}

/// The counts of a batch. Writes with the same requirement and the same answers share one [`Tally`], by its index.
#[derive(Debug, Default)]
pub(crate) struct SharedTallies(Vec<SharedTally>);

#[derive(Debug)]
struct SharedTally {
    tally: Tally,
    progress: Progress,
    /// The tally that follows each answer seen so far.
    next: SmallVec<[((PeerIx, bool), usize); 2]>,
}

impl SharedTallies {
    /// Adds a tally and returns its index.
    pub(crate) fn insert(&mut self, tally: Tally) -> usize {
        self.0.push(SharedTally { progress: tally.progress(), tally, next: SmallVec::new() });
        self.0.len() - 1
    }

    pub(crate) fn progress(&self, index: usize) -> Progress {
        self.0[index].progress
    }

    /// Returns the index of the tally that follows from `peer`'s answer. The tally at `index` does not change.
    pub(crate) fn after(&mut self, index: usize, peer: PeerIx, acknowledged: bool) -> usize {
        let answer = (peer, acknowledged);
        if let Some((_, next)) = self.0[index].next.iter().find(|(seen, _)| *seen == answer) {
            return *next;
        }
        let mut tally = self.0[index].tally.clone();
        if acknowledged {
            tally.acknowledge(peer)
        } else {
            tally.fail(peer)
        };
        let next = self.insert(tally);
        self.0[index].next.push((answer, next));
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::level::Level;
    use crate::cluster::view::Route;
    use proptest::prelude::*;

    fn peers(ids: &[u32]) -> Peers {
        ids.iter().copied().map(PeerIx).collect()
    }

    #[test]
    fn moving_partition_needs_owner_and_holder_quorums() {
        // Member 3 is a new owner; member 0 is still a holder.
        let route = Route { owners: peers(&[1, 2, 3]), holders: peers(&[1, 2, 0]), ..Route::default() };
        let mut tally = Tally::new(route.required(Level::Quorum));
        assert_eq!(tally.acknowledge(PeerIx(1)), Progress::Pending);
        assert_eq!(tally.acknowledge(PeerIx(3)), Progress::Pending, "owners agree, holders do not yet");
        assert_eq!(tally.acknowledge(PeerIx(0)), Progress::Met);
    }

    #[test]
    fn unreachable_level_fails_early() {
        let route = Route { owners: peers(&[0, 1, 2]), holders: peers(&[0, 1, 2]), ..Route::default() };
        let mut tally = Tally::new(route.required(Level::Quorum));
        assert_eq!(tally.fail(PeerIx(1)), Progress::Pending);
        assert_eq!(tally.fail(PeerIx(2)), Progress::Unmeetable);
    }

    proptest! {
        #[test]
        fn shared_tallies_match_separate_ones(
            answers in prop::collection::vec((0usize..4, 0u32..4, any::<bool>()), 0..40),
        ) {
            let route = Route { owners: peers(&[1, 2, 3]), holders: peers(&[1, 2, 0]), ..Route::default() };
            let tally = Tally::new(route.required(Level::Quorum));
            let mut shared = SharedTallies::default();
            let mut writes = vec![(shared.insert(tally.clone()), tally); 4];
            for (write, peer, yes) in answers {
                let (index, tally) = &mut writes[write];
                let peer = PeerIx(peer);
                *index = shared.after(*index, peer, yes);
                let expected = if yes { tally.acknowledge(peer) } else { tally.fail(peer) };
                prop_assert_eq!(shared.progress(*index), expected);
            }
        }

        #[test]
        fn every_set_must_be_met(
            owners in prop::collection::btree_set(0u32..6, 1..5),
            holders in prop::collection::btree_set(0u32..6, 0..5),
            answers in prop::collection::vec((0u32..6, any::<bool>()), 0..12),
        ) {
            let owners: Peers = owners.into_iter().map(PeerIx).collect();
            let holders: Peers = holders.into_iter().map(PeerIx).collect();
            let route = Route { owners, holders, ..Route::default() };
            let required = route.required(Level::Quorum);
            let mut tally = Tally::new(required.clone());
            let mut first = std::collections::BTreeMap::new();
            for (peer, yes) in answers {
                let peer = PeerIx(peer);
                first.entry(peer).or_insert(yes);
                if yes {
                    tally.acknowledge(peer)
                } else {
                    tally.fail(peer)
                };
            }
            let count = |set: &Peers, wanted: bool| set.iter().filter(|p| first.get(p) == Some(&wanted)).count();
            let met = required.sets.iter().all(|(set, n)| count(set, true) >= *n);
            let lost = required.sets.iter().any(|(set, n)| set.len() - count(set, false) < *n);
            let expected = if met {
                Progress::Met
            } else if lost {
                Progress::Unmeetable
            } else {
                Progress::Pending
            };
            prop_assert_eq!(tally.progress(), expected);
        }
    }
}
