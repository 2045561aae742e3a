//! Hints for hinted handoff: the keys that each replica missed.
//!
//! A hint stores a key and version but no value, so a key is sent once, with its newest value, however often it was
//! written. Hints are bounded in size and age. Correctness does not depend on them: dropped hints are reported for
//! anti-entropy repair.

use std::time::Duration;

use bytes::Bytes;
use foldhash::fast::FixedState;
use lru::LruCache;

use super::link::Moment;
use super::view::PeerIx;
use crate::base::counters::{Counter, Counters};
use crate::base::hlc::Version;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;

/// Older hints are dropped in favour of repair.
const HINT_AGE_MAX: Duration = Duration::from_secs(3_600);
/// Memory per hint besides the key: LRU node, hash table slot and allocator rounding.
const HINT_OVERHEAD_BYTES: usize = 112;

/// A write that a replica missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    /// The key.
    pub key: Bytes,
    /// The newest version that was missed.
    pub version: Version,
}

/// A batch of hints for one replica.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    /// Identifies the page on completion.
    pub number: u64,
    /// The hints, oldest first.
    pub hints: Vec<Hint>,
}

/// The replicas and partitions that need repair because a hint was dropped.
pub type DroppedHints = Vec<(PeerIx, Partition)>;

#[derive(Clone, Copy, Debug)]
struct Missed {
    version: Version,
    at: Moment,
}

/// The hints for one replica.
#[derive(Debug)]
struct Target {
    /// In the order in which they were last missed.
    missed: LruCache<Box<[u8]>, Missed, FixedState>,
    bytes: usize,
    /// The page in flight. Its hints stay here until it completes.
    page: Option<u64>,
}

/// All hints of one data arbiter.
#[derive(Debug)]
pub struct Hints {
    bytes_max: usize,
    bytes: usize,
    hash: FixedState,
    next_page: u64,
    targets: VecMap<PeerIx, Target>,
    counters: Counters,
}

fn bytes_of(key: &[u8]) -> usize {
    key.len() + HINT_OVERHEAD_BYTES
}

impl Hints {
    /// Creates a store of at most `bytes_max` bytes; 0 disables hints. `hash_seed` must be secret from clients.
    pub fn new(bytes_max: usize, hash_seed: u64) -> Self {
        let hash = FixedState::with_seed(hash_seed);
        let targets = VecMap::new();
        Self { bytes_max, bytes: 0, hash, next_page: 1, targets, counters: Counters::default() }
    }

    /// Returns true if hints are enabled.
    pub fn are_kept(&self) -> bool {
        self.bytes_max > 0
    }

    /// Stores a hint. When full, drops the oldest hints of the replica that uses the most space, so that one long
    /// outage does not displace the others.
    #[must_use]
    pub fn store(&mut self, peer: PeerIx, key: &[u8], version: Version, now: Moment) -> DroppedHints {
        if bytes_of(key) > self.bytes_max {
            return vec![(peer, Partition::of(key))];
        }
        let mut dropped = self.expire(peer, now);
        let hash = self.hash.clone();
        let new = || Target { missed: LruCache::unbounded_with_hasher(hash), bytes: 0, page: None };
        let target = self.targets.entry(peer).or_insert_with(new);
        if let Some(missed) = target.missed.get_mut(key) {
            *missed = Missed { version: missed.version.max(version), at: now };
            return dropped;
        }
        target.missed.put(key.into(), Missed { version, at: now });
        target.bytes += bytes_of(key);
        self.bytes += bytes_of(key);
        self.counters.inc(Counter::HintsStored);
        while self.bytes > self.bytes_max {
            let (fullest, _) =
                self.targets.iter().max_by_key(|(_, target)| target.bytes).expect("a hint was just stored");
            dropped.extend(self.drop_oldest(*fullest));
        }
        dropped
    }

    fn drop_oldest(&mut self, peer: PeerIx) -> Option<(PeerIx, Partition)> {
        let target = self.targets.get_mut(&peer)?;
        let (key, _) = target.missed.pop_lru()?;
        target.bytes -= bytes_of(&key);
        self.bytes -= bytes_of(&key);
        self.counters.inc(Counter::HintsDropped);
        Some((peer, Partition::of(&key)))
    }

    /// Drops a replica's expired hints.
    #[must_use]
    pub fn expire(&mut self, peer: PeerIx, now: Moment) -> DroppedHints {
        let mut dropped = Vec::new();
        let is_old = |missed: &Missed| missed.at + HINT_AGE_MAX < now;
        while let Some(target) = self.targets.get(&peer)
            && target.missed.peek_lru().is_some_and(|(_, missed)| is_old(missed))
        {
            dropped.extend(self.drop_oldest(peer));
        }
        dropped
    }

    /// Starts a page of the oldest `hints_max` hints. Returns `None` if there are none or a page is in flight.
    pub fn page(&mut self, peer: PeerIx, hints_max: usize) -> Option<Page> {
        let target = self.targets.get_mut(&peer).filter(|target| target.page.is_none())?;
        let oldest = target.missed.iter().rev().take(hints_max);
        let hint = |key: &[u8], missed: &Missed| Hint { key: Bytes::copy_from_slice(key), version: missed.version };
        let hints: Vec<Hint> = oldest.map(|(key, missed)| hint(key, missed)).collect();
        if hints.is_empty() {
            return None;
        }
        let number = self.next_page;
        self.next_page += 1;
        target.page = Some(number);
        Some(Page { number, hints })
    }

    /// Completes a page. Removes the delivered and dropped hints, unless a newer version was missed meanwhile.
    pub fn finish_page(&mut self, peer: PeerIx, number: u64, delivered: &[Hint], dropped: &[Hint]) {
        // Ignore the page if the member was forgotten meanwhile.
        let Some(target) = self.targets.get_mut(&peer).filter(|target| target.page == Some(number)) else { return };
        target.page = None;
        let outcomes = [(Counter::HintsHandedOver, delivered), (Counter::HintsDropped, dropped)];
        for (counter, hint) in outcomes.iter().flat_map(|(counter, hints)| hints.iter().map(|hint| (*counter, hint))) {
            let key = &hint.key[..];
            if target.missed.peek(key).is_some_and(|missed| missed.version == hint.version) {
                target.missed.pop(key);
                target.bytes -= bytes_of(key);
                self.bytes -= bytes_of(key);
                self.counters.inc(counter);
            }
        }
    }

    /// Drops the hints of a removed member.
    pub fn forget(&mut self, peer: PeerIx) {
        if let Some(target) = self.targets.remove(&peer) {
            self.bytes -= target.bytes;
            self.counters.add(Counter::HintsDropped, target.missed.len() as u64);
        }
    }

    /// The replicas that have hints.
    pub fn targets(&self) -> impl Iterator<Item = PeerIx> {
        self.targets.iter().filter(|(_, target)| !target.missed.is_empty()).map(|(peer, _)| *peer)
    }

    /// Hints for a replica that it has not acknowledged.
    pub fn pending_for(&self, peer: PeerIx) -> usize {
        self.targets.get(&peer).map_or(0, |target| target.missed.len())
    }

    /// The total number of unacknowledged hints.
    pub fn pending(&self) -> usize {
        self.targets.values().map(|target| target.missed.len()).sum()
    }

    /// Memory used, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts of stored, delivered and dropped hints.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }
}

#[doc(hidden)]
pub use super::deprecated::hints::*;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use proptest::prelude::*;

    const A: PeerIx = PeerIx(1);
    const B: PeerIx = PeerIx(2);
    const ONE: usize = 1 + HINT_OVERHEAD_BYTES;

    fn version(time: u64) -> Version {
        Version { time, origin: 1 }
    }

    fn seconds(n: u64) -> Moment {
        Moment::from_secs(n)
    }

    fn keys(page: Option<Page>) -> Vec<Bytes> {
        page.map_or_else(Vec::new, |page| page.hints.into_iter().map(|hint| hint.key).collect())
    }

    #[test]
    fn repeated_misses_coalesce() {
        let mut hints = Hints::new(10 * ONE, 7);
        for time in [5, 9, 7] {
            assert_eq!(hints.store(A, b"k", version(time), seconds(1)), []);
        }
        let page = hints.page(A, 10).expect("a hint is pending");
        assert_eq!(page.hints, [Hint { key: Bytes::from_static(b"k"), version: version(9) }]);
        assert_eq!(hints.page(A, 10), None);
        assert_eq!((hints.pending(), hints.bytes()), (1, ONE), "until it is acknowledged");
        assert_eq!(hints.store(A, b"k", version(10), seconds(2)), [], "it is missed again");
        hints.finish_page(A, page.number, &page.hints, &[]);
        let page = hints.page(A, 10).expect("it has to go again");
        hints.finish_page(A, page.number, &page.hints, &[]);
        assert_eq!((hints.pending(), hints.bytes(), hints.targets().count()), (0, 0, 0));
    }

    #[test]
    fn full_store_drops_from_largest_backlog() {
        let mut hints = Hints::new(4 * ONE, 7);
        for key in [b"1", b"2", b"3"] {
            assert_eq!(hints.store(A, key, version(1), seconds(1)), []);
        }
        assert_eq!(hints.store(B, b"1", version(1), seconds(1)), []);
        assert_eq!(hints.store(A, b"1", version(2), seconds(2)), [], "it is there already, and now the youngest");
        assert_eq!(hints.store(B, b"2", version(1), seconds(2)), [(A, Partition::of(b"2"))]);
        assert_eq!(keys(hints.page(A, 10)), ["3", "1"]);
        assert_eq!(keys(hints.page(B, 1)), ["1"]);
        let large = [0; 4 * ONE];
        assert_eq!(
            hints.store(A, &large, version(1), seconds(2)),
            [(A, Partition::of(&large))],
            "it alone is too much"
        );
    }

    #[test]
    fn old_hints_expire() {
        let mut hints = Hints::new(4 * ONE, 7);
        assert_eq!(hints.store(A, b"1", version(1), seconds(0)), []);
        assert_eq!(hints.store(A, b"2", version(1), seconds(1)), []);
        assert_eq!(hints.expire(A, HINT_AGE_MAX), []);
        assert_eq!(hints.store(A, b"3", version(1), HINT_AGE_MAX + seconds(1)), [(A, Partition::of(b"1"))]);
        assert_eq!(keys(hints.page(A, 10)), ["2", "3"]);
    }

    #[test]
    fn page_of_forgotten_member_is_ignored() {
        let mut hints = Hints::new(4 * ONE, 7);
        assert_eq!(hints.store(A, b"1", version(1), seconds(0)), []);
        let old = hints.page(A, 10).expect("a hint is pending");
        hints.forget(A);
        assert_eq!((hints.pending(), hints.bytes()), (0, 0));
        assert_eq!(hints.store(A, b"2", version(1), seconds(0)), []);
        let new = hints.page(A, 10).expect("a hint is pending");
        hints.finish_page(A, old.number, &old.hints, &[]);
        assert_eq!(hints.pending_for(A), 1);
        hints.finish_page(A, new.number, &new.hints, &[]);
        assert_eq!(hints.pending_for(A), 0);
    }

    #[test]
    fn zero_capacity_disables_hints() {
        let mut hints = Hints::new(0, 7);
        assert_eq!(hints.store(A, b"1", version(1), seconds(0)), [(A, Partition::of(b"1"))]);
        assert_eq!((hints.pending(), hints.page(A, 1)), (0, None));
    }

    #[derive(Clone, Debug)]
    enum Step {
        Note(u32, u8, u64),
        Page(u32, usize),
        Over(u32, usize, usize),
        Forget(u32),
        Pass(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let peer = 0u32..3;
        prop_oneof![
            12 => (peer.clone(), 0u8..40, 1u64..100).prop_map(|(peer, key, time)| Step::Note(peer, key, time)),
            3 => (peer.clone(), 0usize..6).prop_map(|(peer, max)| Step::Page(peer, max)),
            3 => (peer.clone(), 0usize..6, 0usize..6).prop_map(|(peer, n, lost)| Step::Over(peer, n, lost)),
            1 => peer.prop_map(Step::Forget),
            1 => (1u64..2_000).prop_map(Step::Pass),
        ]
    }

    /// The version and time of the last missed write, by replica and key.
    type Model = BTreeMap<(PeerIx, Vec<u8>), (u64, Moment)>;

    fn give_up(model: &mut Model, dropped: DroppedHints) {
        for (whose, partition) in dropped {
            let is_it = |(peer, key): &&(PeerIx, Vec<u8>)| *peer == whose && Partition::of(key) == partition;
            let oldest = model.keys().filter(is_it).min_by_key(|key| model[*key].1);
            let oldest = oldest.expect("one that was noted").clone();
            model.remove(&oldest);
        }
    }

    proptest! {
        /// Every hint is pending, delivered or reported as dropped, and memory stays bounded.
        #[test]
        fn hints_match_model(
            room in 1usize..30,
            steps in prop::collection::vec(step(), 1..200),
        ) {
            let mut hints = Hints::new(room * ONE, 7);
            let mut model = Model::new();
            let mut pages = BTreeMap::<PeerIx, Page>::new();
            let mut now = Moment::ZERO;
            for step in steps {
                match step {
                    Step::Note(peer, key, time) => {
                        let peer = PeerIx(peer);
                        let key = vec![key];
                        give_up(&mut model, hints.expire(peer, now));
                        prop_assert!(
                            model.iter().all(|((known, _), (_, at))| *known != peer || *at + HINT_AGE_MAX >= now)
                        );
                        let noted = model.entry((peer, key.clone())).or_default();
                        *noted = (noted.0.max(time), now);
                        give_up(&mut model, hints.store(peer, &key, version(time), now));
                    }
                    Step::Page(peer, max) => {
                        let Some(page) = hints.page(PeerIx(peer), max) else { continue };
                        prop_assert!(!page.hints.is_empty() && page.hints.len() <= max);
                        for hint in &page.hints {
                            let missed = model.get(&(PeerIx(peer), hint.key.to_vec())).expect("it was noted");
                            prop_assert_eq!(hint.version, version(missed.0));
                        }
                        prop_assert!(pages.insert(PeerIx(peer), page).is_none(), "one page at a time");
                    }
                    Step::Over(peer, arrived, refused) => {
                        let Some(Page { number, hints: sent }) = pages.remove(&PeerIx(peer)) else { continue };
                        let (arrived, rest) = sent.split_at(arrived.min(sent.len()));
                        let refused = &rest[..refused.min(rest.len())];
                        for hint in arrived.iter().chain(refused) {
                            let key = (PeerIx(peer), hint.key.to_vec());
                            if model.get(&key).is_some_and(|missed| version(missed.0) == hint.version) {
                                model.remove(&key);
                            }
                        }
                        hints.finish_page(PeerIx(peer), number, arrived, refused);
                    }
                    Step::Forget(peer) => {
                        pages.remove(&PeerIx(peer));
                        model.retain(|(known, _), _| *known != PeerIx(peer));
                        hints.forget(PeerIx(peer));
                    }
                    Step::Pass(time) => now += seconds(time),
                }
                prop_assert_eq!(hints.pending(), model.len());
                prop_assert_eq!(hints.bytes(), hints.pending() * ONE);
                prop_assert!(hints.bytes() <= room * ONE);
                let count = |counter| hints.counters().count(counter) as usize;
                let gone = count(Counter::HintsHandedOver) + count(Counter::HintsDropped);
                prop_assert_eq!(count(Counter::HintsStored), hints.pending() + gone);
            }
        }
    }
}
