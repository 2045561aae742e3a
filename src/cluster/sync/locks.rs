//! Repair locks. A node repairs a partition with one peer at a time, so each difference is transferred once.
//!
//! The initiator locks locally, then asks the peer. If refused, it unlocks and retries later, so deadlock is
//! impossible.

use crate::base::hlc::UnixMs;
use crate::base::vec_map::VecMap;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::PeerIx;

/// A peer's locks expire after this time.
const PEER_LOCK_MS_MAX: u64 = 5_000;

/// Locks granted to a peer.
#[derive(Clone, Copy, Debug)]
struct PeerLock {
    partitions: PartitionSet,
    until_ms: UnixMs,
}

/// The repair locks of one node.
#[derive(Debug, Default)]
pub(super) struct RepairLocks {
    own: VecMap<PeerIx, PartitionSet>,
    peer_locks: VecMap<PeerIx, PeerLock>,
}

impl RepairLocks {
    /// All locked partitions.
    pub(super) fn taken(&self, now: UnixMs) -> PartitionSet {
        let own = self.own.values().fold(PartitionSet::EMPTY, |all, own| all.union(own));
        own.union(&self.visited(now, None))
    }

    fn visited(&self, now: UnixMs, except: Option<PeerIx>) -> PartitionSet {
        let current = self.peer_locks.iter().filter(|(peer, visit)| visit.until_ms > now && Some(**peer) != except);
        current.fold(PartitionSet::EMPTY, |all, (_, visit)| all.union(&visit.partitions))
    }

    /// Replaces the locks of this node's session with `peer`.
    pub(super) fn begin(&mut self, peer: PeerIx, partitions: PartitionSet) {
        self.own.insert(peer, partitions);
    }

    /// Releases the locks of this node's session with `peer`.
    pub(super) fn end(&mut self, peer: PeerIx) {
        self.own.remove(&peer);
    }

    /// Replaces a peer's locks and returns those granted. If both nodes ask each other, `goes_first` lets the peer win.
    pub(super) fn grant(
        &mut self,
        peer: PeerIx,
        requested: PartitionSet,
        goes_first: bool,
        now: UnixMs,
    ) -> PartitionSet {
        let own = self.own.iter().filter(|(with, _)| !(goes_first && **with == peer));
        let own = own.fold(PartitionSet::EMPTY, |all, (_, own)| all.union(own));
        let free = requested.difference(&own).difference(&self.visited(now, Some(peer)));
        if free.is_empty() {
            self.peer_locks.remove(&peer);
        } else {
            self.peer_locks.insert(peer, PeerLock { partitions: free, until_ms: now + PEER_LOCK_MS_MAX });
        }
        free
    }

    /// Releases the locks of peers that are not alive.
    pub(super) fn retain(&mut self, is_alive: impl Fn(PeerIx) -> bool) {
        self.peer_locks.retain(|peer, _| is_alive(*peer));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::slot::Partition;

    fn set(partitions: &[u16]) -> PartitionSet {
        partitions.iter().map(|p| Partition(*p)).collect()
    }

    #[test]
    fn locked_partitions_are_refused() {
        let mut turns = RepairLocks::default();
        let [a, b] = [1, 2].map(PeerIx);
        turns.begin(a, set(&[1, 2]));
        assert_eq!(turns.grant(b, set(&[2, 3]), true, 0), set(&[3]));
        assert_eq!(turns.taken(0), set(&[1, 2, 3]));
        assert_eq!(turns.grant(a, set(&[1, 3, 4]), false, 0), set(&[4]));
        assert_eq!(turns.grant(a, set(&[1, 3, 4]), true, 0), set(&[1, 4]), "both ask each other, and one goes first");
        assert_eq!(turns.grant(b, set(&[]), true, 0), set(&[]));
        assert_eq!(turns.grant(a, set(&[3]), false, 0), set(&[3]), "the other is done");
        turns.end(a);
        assert_eq!(turns.taken(PEER_LOCK_MS_MAX - 1), set(&[3]));
        assert_eq!(turns.taken(PEER_LOCK_MS_MAX), set(&[]), "a peer that says nothing more is done");
        turns.grant(a, set(&[3]), false, 9);
        turns.retain(|peer| peer != a);
        assert_eq!(turns.taken(9), set(&[]));
    }

    /// Nodes that compete for a few partitions over a slow network.
    struct World {
        nodes: Vec<Node>,
        now: UnixMs,
        /// Arrival time, sender, receiver and message.
        in_flight: Vec<(UnixMs, usize, usize, Message)>,
    }

    struct Node {
        turns: RepairLocks,
        /// Outstanding repairs.
        pending: Vec<(usize, Partition)>,
        not_before: Vec<UnixMs>,
        asking: Vec<Option<Partition>>,
        /// Active repairs: initiator, peer and partition.
        comparing: Vec<(usize, usize, Partition)>,
    }

    #[derive(Clone, Copy, Debug)]
    enum Message {
        May(Partition),
        Allowed(Partition, bool),
        /// A local timer that ends the repair.
        Worked(Partition),
        Done(Partition),
        Heard,
    }

    impl World {
        fn send(&mut self, from: usize, to: usize, message: Message, takes: u64) {
            self.in_flight.push((self.now + 1 + takes, from, to, message));
        }

        fn begin(&mut self, n: usize, draw: u64) {
            let now = self.now;
            for peer in (0..self.nodes.len()).filter(|peer| *peer != n) {
                let node = &mut self.nodes[n];
                let taken = node.turns.taken(now);
                let next = node.pending.iter().find(|(with, p)| *with == peer && !taken.contains(*p)).map(|(_, p)| *p);
                if let Some(p) = next.filter(|_| node.asking[peer].is_none() && node.not_before[peer] <= now) {
                    node.turns.begin(PeerIx(peer as u32), [p].into_iter().collect());
                    node.asking[peer] = Some(p);
                    self.send(n, peer, Message::May(p), draw % 30);
                }
            }
        }

        fn deliver(&mut self, draw: u64) {
            let due = self.in_flight.extract_if(.., |(at, ..)| *at <= self.now).collect::<Vec<_>>();
            for (_, from, to, message) in due {
                let now = self.now;
                let ix = PeerIx(from as u32);
                let node = &mut self.nodes[to];
                match message {
                    Message::May(p) => {
                        let free = node.turns.grant(ix, [p].into_iter().collect(), from < to, now);
                        if free.contains(p) {
                            let twice = node.comparing.iter().any(|(_, _, other)| *other == p);
                            assert!(!twice, "{to} compares {p:?} twice at once");
                            node.comparing.push((from, to, p));
                        }
                        self.send(to, from, Message::Allowed(p, free.contains(p)), draw % 30);
                    }
                    Message::Allowed(p, true) => {
                        let twice = node.comparing.iter().any(|(_, _, other)| *other == p);
                        assert!(!twice, "{to} compares {p:?} twice at once");
                        node.comparing.push((to, from, p));
                        self.send(from, to, Message::Worked(p), 20 + draw % 60);
                    }
                    Message::Allowed(_, false) => {
                        node.turns.end(ix);
                        node.asking[from] = None;
                        node.not_before[from] = now + 100 + draw % 100;
                    }
                    Message::Worked(p) => {
                        node.comparing.retain(|known| *known != (to, from, p));
                        node.pending.retain(|known| *known != (from, p));
                        self.send(to, from, Message::Done(p), draw % 30);
                    }
                    Message::Done(p) => {
                        node.comparing.retain(|known| *known != (from, to, p));
                        node.turns.grant(ix, PartitionSet::EMPTY, from < to, now);
                        self.send(to, from, Message::Heard, draw % 30);
                    }
                    Message::Heard => {
                        node.turns.end(ix);
                        node.asking[from] = None;
                    }
                }
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn locks_are_exclusive_without_starvation(
            count in 2..5usize, partitions in 1..4u16, mut draw: u64,
        ) {
            let node = |n: usize| Node {
                turns: RepairLocks::default(),
                pending: (0..count)
                    .filter(|peer| *peer != n)
                    .flat_map(|peer| (0..partitions).map(move |p| (peer, Partition(p))))
                    .collect(),
                not_before: vec![0; count],
                asking: vec![None; count],
                comparing: Vec::new(),
            };
            let mut world = World { nodes: (0..count).map(node).collect(), now: 0, in_flight: Vec::new() };
            while world.nodes.iter().any(|node| !node.pending.is_empty()) {
                prop_assert!(world.now < 60_000, "somebody starves");
                world.now += 10;
                for n in 0..count {
                    draw = draw.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    world.begin(n, draw >> 33);
                    world.deliver(draw >> 40);
                }
            }
        }
    }
}
