//! Repair state by partition and peer.

use smallvec::SmallVec;

use crate::base::slot::{PARTITIONS, Partition};
use crate::cluster::view::PeerIx;

/// Repair state of one partition with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pair {
    /// The peer's incarnation.
    pub(super) incarnation: u64,
    /// The route fingerprint in the latest view.
    pub(super) fingerprint: u32,
    /// The last repair found no old entry missing locally.
    pub(super) clean: bool,
    /// The fingerprint under which both were last in sync, apart from writes in flight. `None` after a possible missed
    /// write.
    pub(super) in_sync: Option<u32>,
    /// The fingerprint at the last repair, if the peer had the same one.
    pub(super) agreed: Option<u32>,
}

/// One partition's pairs. Three replicas need two.
type PartitionPairs = SmallVec<[(PeerIx, Pair); 2]>;

/// Indexed by partition for speed: every view change reads all pairs on a thread that serves clients.
#[derive(Debug)]
pub(super) struct Pairs(Box<[PartitionPairs]>);

impl Pairs {
    pub(super) fn new() -> Self {
        Self(vec![PartitionPairs::new(); usize::from(PARTITIONS)].into_boxed_slice())
    }

    pub(super) fn get(&self, partition: Partition, peer: PeerIx) -> Option<&Pair> {
        find(&self.0[partition.index()], peer)
    }

    pub(super) fn get_mut(&mut self, partition: Partition, peer: PeerIx) -> Option<&mut Pair> {
        self.0[partition.index()].iter_mut().find(|(known, _)| *known == peer).map(|(_, pair)| pair)
    }

    /// Adds a pair that is not known yet.
    pub(super) fn add(&mut self, partition: Partition, peer: PeerIx, pair: Pair) {
        debug_assert!(self.get(partition, peer).is_none());
        self.0[partition.index()].push((peer, pair));
    }

    /// Rebuilds a partition's pairs by calling `renewed` with each peer's previous state.
    pub(super) fn renew(
        &mut self,
        partition: Partition,
        peers: impl Iterator<Item = PeerIx>,
        mut renewed: impl FnMut(PeerIx, Option<&Pair>) -> Option<Pair>,
    ) {
        let pairs = &mut self.0[partition.index()];
        let known = std::mem::take(pairs);
        pairs.extend(peers.filter_map(|peer| Some((peer, renewed(peer, find(&known, peer))?))));
    }

    /// Forgets the pairs of a partition.
    pub(super) fn forget(&mut self, partition: Partition) {
        self.0[partition.index()].clear();
    }

    pub(super) fn clear(&mut self) {
        for pairs in &mut self.0 {
            pairs.clear();
        }
    }
}

fn find(pairs: &[(PeerIx, Pair)], peer: PeerIx) -> Option<&Pair> {
    pairs.iter().find(|(known, _)| *known == peer).map(|(_, pair)| pair)
}
