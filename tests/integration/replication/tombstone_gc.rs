//! Property tests of tombstone collection under lost, delayed and duplicated messages. Replicas must converge on the
//! last write, and deleted keys must not reappear. The stores, digest walk and watermark rules are real; repair
//! sessions are modelled.

use std::collections::BTreeMap;

use proptest::prelude::*;
use trellis::base::entry::{Body, Entry};
use trellis::base::eviction::Eviction;
use trellis::base::hlc::{Hlc, Version};
use trellis::base::op::{Expiry, ExpiryTime, Op, OpKind, SetReply, When};
use trellis::base::reply::{ReplyRef, ReplySink};
use trellis::base::slot::Partition;
use trellis::cluster::watermark::{self, Difference, RepairRules, Watermarks};
use trellis::protocol::native::{Scope, divergent_indices};
use trellis::storage::{Differing, Job, Store, StoreConfig, Walk, pair};

const T0: u64 = 1_700_000_000_000;
const KEYS: [&str; 4] = ["{t}a", "{t}b", "{t}c", "{t}d"];
const REPLICAS: usize = 3;

/// Discards replies.
struct NullSink;

impl ReplySink for NullSink {
    fn reply(&mut self, _: ReplyRef<'_>) {}
}

struct Replica {
    store: Store,
    /// For each peer, whether it has or is being sent all of this replica's writes.
    in_sync: [bool; REPLICAS],
}

/// A write in flight.
struct InFlightWrite {
    from: usize,
    to: usize,
    key: &'static str,
    entry: Entry,
}

struct World {
    now: u64,
    /// Memory limit per store in bytes; 0 is unlimited.
    budget: usize,
    replicas: Vec<Replica>,
    in_flight: Vec<InFlightWrite>,
    /// All past writes, for replay as delayed duplicates.
    past: Vec<(&'static str, Entry)>,
    /// An isolated replica that the others have forgotten.
    away: Option<usize>,
    /// The last write to each key.
    truth: BTreeMap<&'static str, Entry>,
}

fn partition() -> Partition {
    Partition::of(KEYS[0].as_bytes())
}

/// Bytes of a value, in stores that have room for two or three.
const LARGE: usize = 16 << 10;

fn store(origin: u32, budget: usize) -> Store {
    let config = StoreConfig {
        shard: 0,
        shards: 1,
        memory_bytes_max: budget,
        eviction: if budget > 0 { Eviction::Lru } else { Eviction::Refuse },
        value_bytes_max: 1 << 20,
        hash_seed: u64::from(origin),
    };
    // Real origins are hashes, so they are not adjacent.
    let mut store = Store::new(config, Hlc::new(origin * 16, 500));
    store.set_eviction_tombstones(true);
    store.set_replicated(true);
    store
}

impl World {
    fn new(evicts: bool) -> Self {
        let budget = if evicts { store(1, 0).memory_bytes() + 3 * LARGE } else { 0 };
        let replica = |n| Replica { store: store(n, budget), in_sync: [true; REPLICAS] };
        let replicas = (1..=REPLICAS as u32).map(replica).collect();
        Self { now: T0, budget, replicas, in_flight: Vec::new(), past: Vec::new(), away: None, truth: BTreeMap::new() }
    }

    fn write(&mut self, by: usize, key: &'static str, act: OpKind) {
        if self.away == Some(by) {
            return;
        }
        let width = if self.budget > 0 { LARGE } else { 0 };
        let value = format!("{:width$}", self.past.len()).into();
        let op = Op { key: key.into(), act, value };
        let mut written = None;
        let mut note = |_: &[u8], entry: trellis::base::entry::EntryRef<'_>| written = Some(entry.to_entry());
        self.replicas[by].store.execute(&op, self.now, &mut NullSink, &mut note);
        let Some(entry) = written else { return };
        for to in (0..REPLICAS).filter(|to| *to != by && self.away != Some(*to)) {
            self.in_flight.push(InFlightWrite { from: by, to, key, entry: entry.clone() });
        }
        let newest = self.truth.entry(key).or_insert_with(|| entry.clone());
        if entry.version > newest.version {
            *newest = entry.clone();
        }
        self.past.push((key, entry));
    }

    fn deliver(&mut self, n: usize) {
        if !self.in_flight.is_empty() {
            let delivery = self.in_flight.remove(n % self.in_flight.len());
            self.replicas[delivery.to].store.apply(delivery.key.as_bytes(), &delivery.entry, self.now);
        }
    }

    fn lose(&mut self, n: usize) {
        if !self.in_flight.is_empty() {
            let delivery = self.in_flight.remove(n % self.in_flight.len());
            self.replicas[delivery.from].in_sync[delivery.to] = false;
        }
    }

    /// Delivers a duplicate of an old write.
    fn duplicate(&mut self, n: usize, to: usize) {
        if !self.past.is_empty() && self.away != Some(to) {
            let (key, entry) = &self.past[n % self.past.len()];
            self.replicas[to].store.apply(key.as_bytes(), entry, self.now);
        }
    }

    /// Returns true if the other replicas have all of replica `n`'s writes.
    fn is_dispensable(&self, n: usize) -> bool {
        self.away.is_none() && self.in_flight.is_empty() && self.replicas[n].in_sync == [true; REPLICAS]
    }

    /// Isolates a replica until the others forget it.
    fn leave(&mut self, n: usize) {
        self.away = Some(n);
        for replica in &mut self.replicas {
            replica.in_sync = [false; REPLICAS];
        }
    }

    fn come_back(&mut self) {
        if let Some(n) = self.away.take() {
            self.replicas[n].store.mark_stale(partition(), self.now);
            for replica in &mut self.replicas {
                replica.in_sync = [false; REPLICAS];
            }
            for other in (0..REPLICAS).filter(|other| *other != n) {
                self.compare(n, other);
            }
        }
    }

    /// Restarts a replica as a new incarnation, dropping its data and in-flight writes.
    fn restart(&mut self, n: usize) {
        self.in_flight.retain(|delivery| delivery.from != n && delivery.to != n);
        self.replicas[n].store = store(self.past.len() as u32 + 100 + n as u32, self.budget);
        for replica in &mut self.replicas {
            replica.in_sync = [false; REPLICAS];
        }
        // The replica counts only after repair.
        for other in (0..REPLICAS).filter(|other| *other != n) {
            self.compare(n, other);
        }
    }

    /// Finds the differences between two replicas, as a repair session does.
    fn differing(&mut self, me: usize, peer: usize, above: Version) -> Vec<Differing> {
        let scope = Scope { salt: self.past.len() as u32, above };
        let (mut walk, mut found, now) = (Walk::new(scope), Vec::new(), self.now);
        let [mine, its] = self.replicas.get_disjoint_mut([me, peer]).expect("two replicas");
        while let Some(job) = walk.next_job() {
            match job {
                Job::Sums(ranges) => {
                    let ours = mine.store.range_digests(partition(), scope, &ranges, now);
                    let theirs = its.store.range_digests(partition(), scope, &ranges, now);
                    let (compared, apart) = divergent_indices(&ours.sums, &theirs.sums);
                    // Force the walk to full depth even with few entries.
                    let each = if ranges.depth() < 12 { 9 } else { 0 };
                    walk.compared(&ranges, compared, &apart, each).expect("the walk advances");
                }
                Job::List(ranges, from) => {
                    let page = mine.store.fingerprints(partition(), scope, &ranges, from, now);
                    let within = (from, page.end);
                    let its = its.store.unmatched(partition(), scope, &ranges, within, &page.prints, now);
                    let end = its.end;
                    found.extend(pair(&page, its));
                    walk.listed(ranges, from, end).expect("the walk advances");
                }
            }
        }
        found
    }

    /// Models a repair session. Returns the number of entries transferred.
    fn compare(&mut self, me: usize, peer: usize) -> usize {
        if [Some(me), Some(peer)].contains(&self.away) {
            return 0;
        }
        let mut transferred = 0;
        let evicted = [me, peer].map(|n| self.replicas[n].store.evicted(partition()));
        let standing = Watermarks {
            ours: self.replicas[me].store.gc_watermark(partition()),
            theirs: self.replicas[peer].store.gc_watermark(partition()),
            evicts: self.budget > 0,
            evicted: evicted.into(),
        };
        if standing.theirs > standing.ours {
            self.replicas[me].store.raise_write_fence(partition(), standing.theirs);
        }
        let rules = RepairRules { standing, peer_is_witness: true, backfills: false };
        let differing = self.differing(me, peer, rules.compared_above());
        for Differing { key, ours, theirs } in differing.clone() {
            match rules.difference(ours, theirs) {
                _ if rules.discards(ours, theirs) => self.replicas[me].store.discard(&key, ours.unwrap_or_default()),
                Difference::Wanted => {
                    let Some(entry) = self.replicas[peer].store.peek_owned(&key) else { continue };
                    transferred += 1;
                    let store = &mut self.replicas[me].store;
                    if standing.vouched(entry.version) {
                        store.restore(&key, &entry, self.now);
                    } else {
                        store.apply(&key, &entry, self.now);
                    }
                }
                Difference::Offered => {
                    let Some(entry) = self.replicas[me].store.peek_owned(&key) else { continue };
                    transferred += 1;
                    self.replicas[peer].store.apply(&key, &entry, self.now);
                }
                Difference::Dead => self.replicas[me].store.purge_stale(&key, ours.unwrap_or_default()),
                Difference::Left => {}
            }
        }
        for Differing { key, theirs, .. } in differing {
            if let Some(stale) = theirs.filter(|theirs| self.replicas[me].store.supersedes(&key, *theirs)) {
                let store = &mut self.replicas[peer].store;
                if standing.evicts { store.discard(&key, stale) } else { store.purge_stale(&key, stale) }
            }
        }
        if standing.theirs > standing.ours {
            self.replicas[me].store.advance_watermark(partition(), standing.theirs, self.now);
        }
        self.replicas[me].in_sync[peer] = true;
        transferred
    }

    /// Repairs every pair of replicas. Returns the number of entries transferred.
    fn compare_all(&mut self) -> usize {
        [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)].map(|(me, peer)| self.compare(me, peer)).iter().sum()
    }

    fn apply_event(&mut self, event: Event) {
        let set = |expiry| OpKind::Set { expiry, when: When::Always, answer: SetReply::Done, flags: 0 };
        match event {
            Event::Set(by, key) => self.write(by, KEYS[key], set(Expiry::Clear)),
            Event::SetFor(by, key, ms) => self.write(by, KEYS[key], set(Expiry::Until(ExpiryTime::In(ms)))),
            Event::Delete(by, key) => self.write(by, KEYS[key], OpKind::Delete),
            Event::Deliver(n) => self.deliver(n),
            Event::Lose(n) => self.lose(n),
            Event::Double(n, to) => self.duplicate(n, to),
            Event::Compare(me, peer) if me != peer => {
                self.compare(me, peer);
            }
            Event::Compare(..) => {}
            Event::Settle(hear) => self.settle(hear),
            Event::Restart(n) if self.is_dispensable(n) => self.restart(n),
            Event::Leave(n) if self.is_dispensable(n) => self.leave(n),
            Event::Restart(_) | Event::Leave(_) => {}
            Event::ComeBack => self.come_back(),
            Event::Turn(n) => {
                self.replicas[n].store.tick(self.now);
            }
            Event::Overflow(n) if self.away.is_none() => self.overflow(n),
            Event::Overflow(_) => {}
            Event::Pass(ms) => self.now += ms,
        }
    }

    /// The tombstones of a replica exceed their bound.
    fn overflow(&mut self, n: usize) {
        if self.budget > 0 {
            let store = &mut self.replicas[n].store;
            for filler in 0..8 {
                let tombstone = Entry { version: store.next_stamp(self.now), body: Body::Tombstone };
                store.apply(format!("{{t}}{filler:2000}").as_bytes(), &tombstone, self.now);
            }
            store.tick(self.now);
            return;
        }
        // It collects with one peer. A write that only the third replica has was not acknowledged by a quorum and may
        // be lost, so the model leaves that case out.
        self.compare(n, (n + 1) % REPLICAS);
        let (up_to, store) = (watermark::quorum_up_to(self.now), &self.replicas[n].store);
        let has = |key: &str, version| version <= store.version(key.as_bytes()).max(store.gc_watermark(partition()));
        if self.truth.iter().all(|(key, entry)| entry.version > up_to || has(key, entry.version)) {
            self.replicas[n].store.advance_watermark(partition(), up_to, self.now);
            self.replicas[n].in_sync[(n + 2) % REPLICAS] = false;
        }
    }

    /// Reconnects all replicas and delivers all writes in flight.
    fn quiesce(&mut self) {
        self.come_back();
        while !self.in_flight.is_empty() {
            self.deliver(0);
        }
    }

    /// Advances the GC watermark on the replicas selected by `hear`, if all are in sync and no write is in flight.
    fn settle(&mut self, hear: [bool; REPLICAS]) {
        let up_to = watermark::up_to(self.now);
        let here: Vec<usize> = (0..REPLICAS).filter(|n| self.away != Some(*n)).collect();
        let is_in_sync = |n: &usize| here.iter().all(|peer| peer == n || self.replicas[*n].in_sync[*peer]);
        let proven = self.in_flight.is_empty() && here.iter().all(is_in_sync);
        for n in here {
            let (replica, hears) = (&mut self.replicas[n], hear[n]);
            assert!(replica.store.stamps_above(up_to, self.now));
            if proven && hears {
                replica.store.advance_watermark(partition(), up_to, self.now);
            }
        }
    }

    fn shown(&self, n: usize) -> BTreeMap<&'static str, Entry> {
        let read = |key: &'static str| Some((key, self.replicas[n].store.peek_owned(key.as_bytes())?));
        let is_live = |entry: &Entry| match &entry.body {
            Body::Live { deadline, .. } => deadline.is_none_or(|deadline| deadline > self.now),
            Body::Tombstone => false,
        };
        KEYS.into_iter().filter_map(read).filter(|(_, entry)| is_live(entry)).collect()
    }
}

#[derive(Clone, Debug)]
enum Event {
    Set(usize, usize),
    SetFor(usize, usize, i64),
    Delete(usize, usize),
    Deliver(usize),
    Lose(usize),
    Double(usize, usize),
    Compare(usize, usize),
    Settle([bool; REPLICAS]),
    Restart(usize),
    Leave(usize),
    ComeBack,
    Turn(usize),
    Pass(u64),
    Overflow(usize),
}

fn event() -> impl Strategy<Value = Event> {
    let (replica, key) = (0..REPLICAS, 0..KEYS.len());
    prop_oneof![
        4 => (replica.clone(), key.clone()).prop_map(|(by, key)| Event::Set(by, key)),
        2 => (replica.clone(), key.clone(), 1..30_000i64).prop_map(|(by, key, ms)| Event::SetFor(by, key, ms)),
        4 => (replica.clone(), key).prop_map(|(by, key)| Event::Delete(by, key)),
        12 => any::<usize>().prop_map(Event::Deliver),
        3 => any::<usize>().prop_map(Event::Lose),
        6 => (any::<usize>(), replica.clone()).prop_map(|(n, to)| Event::Double(n, to)),
        6 => (replica.clone(), replica.clone()).prop_map(|(me, peer)| Event::Compare(me, peer)),
        6 => any::<[bool; REPLICAS]>().prop_map(Event::Settle),
        1 => replica.clone().prop_map(Event::Restart),
        1 => replica.clone().prop_map(Event::Leave),
        1 => Just(Event::ComeBack),
        2 => replica.clone().prop_map(Event::Overflow),
        6 => replica.prop_map(Event::Turn),
        4 => (1..15_000u64).prop_map(Event::Pass),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]
    #[test]
    #[cfg_attr(unoptimized, ignore = "slow")]
    fn replicas_converge_on_the_last_write_despite_tombstone_collection(
        events in prop::collection::vec(event(), 1..80),
    ) {
        let mut world = World::new(false);
        for event in events {
            world.apply_event(event);
        }
        world.quiesce();
        for _ in 0..3 {
            world.compare_all();
        }
        let is_live = |entry: &Entry| matches!(&entry.body, Body::Live { deadline, .. } if deadline.is_none_or(|at| at > world.now));
        let truth: BTreeMap<_, _> =
            world.truth.iter().filter(|(_, e)| is_live(e)).map(|(k, e)| (*k, e.clone())).collect();
        for n in 0..REPLICAS {
            prop_assert_eq!(&world.shown(n), &truth, "replica {}", n);
        }
        // No tombstones remain once the watermark has passed every write.
        world.now += 60_000;
        world.settle([true; REPLICAS]);
        for replica in &mut world.replicas {
            replica.store.tick(world.now);
            replica.store.tick(world.now + 1_000);
            prop_assert_eq!(replica.store.tombstones(), 0);
        }
    }

    /// A full cache may miss, but must not return stale values.
    #[test]
    #[cfg_attr(unoptimized, ignore = "slow")]
    fn evicting_replicas_converge_without_stale_values(
        events in prop::collection::vec(event(), 1..80),
    ) {
        let mut world = World::new(true);
        for event in events {
            world.apply_event(event);
        }
        world.quiesce();
        let rounds = (0..10).find(|_| world.compare_all() == 0);
        prop_assert!(rounds.is_some(), "repair and eviction do not converge");
        for (key, newest) in &world.truth {
            let shown: Vec<_> = (0..REPLICAS).filter_map(|n| world.shown(n).remove(key)).collect();
            prop_assert!(newest.body != Body::Tombstone || shown.is_empty(), "{} is back", key);
            prop_assert!(shown.iter().all(|entry| entry.version == newest.version), "{} is stale", key);
        }
    }
}
