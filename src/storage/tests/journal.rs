//! Tests that replay reproduces a store, from the full log or from a concurrent snapshot and the log after it.

use std::collections::BTreeMap;

use super::*;
use crate::protocol::journal::Change;
use crate::storage::persistence::snapshot::PAGE_BYTES;

const KEYS: u8 = 12;

/// An operation on the store under test.
#[derive(Clone, Debug)]
enum Event {
    Set(u8, usize, Option<u64>),
    Delete(u8),
    Append(u8),
    Persist(u8),
    /// Merges a replicated entry of the given age in milliseconds.
    Merge(u8, u64, bool),
    Flush(u8),
    DropPartition(u8),
    /// Advances the GC watermark to this many milliseconds ago.
    AdvanceWatermark(u8, u64),
    Fence(u8, u64),
    ResetWatermark(u8),
    Purge(u8),
    Tick,
    Wait(u64),
    /// Drains the journal into the log.
    Take,
    /// Writes the next snapshot page.
    Snapshot,
}

fn event() -> impl Strategy<Value = Event> {
    let key = 0..KEYS;
    let length = prop_oneof![9 => 0usize..400, 1 => Just(LARGE_VALUE_BYTES)];
    prop_oneof![
        6 => (key.clone(), length, prop::option::of(1u64..200)).prop_map(|(k, len, ttl)| Event::Set(k, len, ttl)),
        3 => key.clone().prop_map(Event::Delete),
        2 => key.clone().prop_map(Event::Append),
        1 => key.clone().prop_map(Event::Persist),
        4 => (key.clone(), 0u64..300, any::<bool>()).prop_map(|(k, age, live)| Event::Merge(k, age, live)),
        1 => key.clone().prop_map(Event::Flush),
        1 => key.clone().prop_map(Event::DropPartition),
        2 => (key.clone(), 0u64..300).prop_map(|(k, age)| Event::AdvanceWatermark(k, age)),
        1 => (key.clone(), 0u64..300).prop_map(|(k, age)| Event::Fence(k, age)),
        1 => key.clone().prop_map(Event::ResetWatermark),
        1 => key.prop_map(Event::Purge),
        2 => Just(Event::Tick),
        3 => (0u64..80).prop_map(Event::Wait),
        6 => Just(Event::Take),
        6 => Just(Event::Snapshot),
    ]
}

fn name(key: u8) -> String {
    // Some share a partition.
    format!("{{{}}}{key}", key % 4)
}

/// A store with its log and snapshot.
struct LoggedStore {
    store: Store,
    now: UnixMs,
    log: Vec<u8>,
    /// The log offset at which the snapshot started.
    since: usize,
    snapshot: Vec<u8>,
    next: Option<(Partition, u64)>,
    complete: bool,
    /// The highest GC watermark or horizon that each partition has had.
    settled: BTreeMap<Partition, Version>,
}

impl LoggedStore {
    fn apply(&mut self, event: &Event) {
        let store = &mut self.store;
        let now = self.now;
        let partition = |key: u8| Partition::of(name(key).as_bytes());
        let at = |age: u64| Version { time: (now - age) << 16, origin: 3 };
        match *event {
            Event::Set(key, len, ttl) => {
                let expiry = ttl.map_or(Expiry::Clear, |ttl| Expiry::Until(ExpiryTime::At((now + ttl) as i64)));
                run(store, &op(&name(key), set(expiry, When::Always, SetReply::Done), &"v".repeat(len)), now);
            }
            Event::Delete(key) => drop(run(store, &op(&name(key), OpKind::Delete, ""), now)),
            Event::Append(key) => drop(run(store, &op(&name(key), OpKind::Append, "+"), now)),
            Event::Persist(key) => drop(run(store, &op(&name(key), OpKind::Persist, ""), now)),
            Event::Merge(key, age, live) => {
                let value = Body::Live { value: "theirs".into(), deadline: Some(now + 50), marks: ItemMetadata::of(2) };
                let entry = Entry { version: at(age), body: if live { value } else { Body::Tombstone } };
                store.apply(name(key).as_bytes(), &entry, now);
            }
            Event::Flush(key) => drop(store.flush(partition(key), now)),
            Event::DropPartition(key) => store.drop_partition(partition(key)),
            Event::AdvanceWatermark(key, age) => store.advance_watermark(partition(key), at(age), now),
            Event::Fence(key, age) => store.raise_write_fence(partition(key), at(age)),
            Event::ResetWatermark(key) => store.reset_watermark(partition(key)),
            Event::Purge(key) => {
                let version = store.version(name(key).as_bytes());
                store.purge_stale(name(key).as_bytes(), version);
            }
            Event::Tick => drop(store.tick(now)),
            Event::Wait(ms) => self.now += ms,
            Event::Take => self.take(),
            Event::Snapshot => self.snapshot_page(),
        }
        for partition in (0..KEYS).map(partition) {
            let gc = self.store.table(partition).gc;
            let settled = self.settled.entry(partition).or_default();
            *settled = gc.up_to.max(gc.evicted).max(*settled);
        }
    }

    fn take(&mut self) {
        self.log.extend(self.store.take_journal());
    }

    fn snapshot_page(&mut self) {
        if self.complete {
            return;
        }
        self.take();
        let from = *self.next.get_or_insert_with(|| {
            self.since = self.log.len();
            self.store.snapshot_start()
        });
        // Prefill the page, so that it ends in the middle of a partition.
        let mut page = vec![0; PAGE_BYTES - 300];
        self.next = self.store.snapshot_page(from, &mut page);
        self.snapshot.extend_from_slice(&page[PAGE_BYTES - 300..]);
        self.complete = self.next.is_none();
    }

    /// A store's observable state. Ignores collectable tombstones, since collection is not logged.
    fn seen(&self, store: &Store, replicated: bool) -> Vec<String> {
        let now = self.now;
        let key = |key: u8| {
            let name = name(key);
            let partition = Partition::of(name.as_bytes());
            let entry = store.peek(name.as_bytes()).map(|entry| entry.as_of(now));
            let dead = |entry: &EntryRef<'_>| {
                let settled = self.settled.get(&partition).is_some_and(|settled| entry.version <= *settled);
                entry.body == BodyRef::Tombstone
                    && (!replicated || settled || entry.version <= store.gc_watermark(partition))
            };
            let past = store.table(partition).gc;
            let past = (past.up_to, past.write_fence, past.evicted, store.flush_version(partition));
            format!("{name}: {:?} {past:?}", entry.filter(|entry| !dead(entry)).map(abridged))
        };
        (0..KEYS).map(key).collect()
    }
}

/// Abbreviates an entry's value to its length and last 20 bytes.
fn abridged(entry: EntryRef<'_>) -> (usize, EntryRef<'_>) {
    let BodyRef::Live { value, deadline, marks } = entry.body else { return (0, entry) };
    let end = &value[value.len().saturating_sub(20)..];
    (value.len(), EntryRef { body: BodyRef::Live { value: end, deadline, marks }, ..entry })
}

fn replayed(budget: usize, changes: &[&[u8]], now: UnixMs) -> Store {
    let mut store = store_of(2, budget, true);
    store.begin_replay();
    for mut rest in changes.iter().copied() {
        while !rest.is_empty() {
            let change = Change::take(&mut rest).expect("valid journal record");
            store.replay(&change, now);
        }
    }
    check_accounts(&mut store);
    store
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]

    #[test]
    #[cfg_attr(unoptimized, ignore = "slow")]
    fn replay_reproduces_store(
        events in prop::collection::vec(event(), 1..120),
        replicated: bool,
        evicts in prop::option::of(prop_oneof![2_000usize..6_000, 40_000usize..110_000]),
    ) {
        let budget = evicts.unwrap_or(0);
        let mut store = store_of(1, budget, true);
        store.set_replicated(replicated);
        store.enable_journal();
        let log = Vec::new();
        let snapshot = Vec::new();
        let mut logged = LoggedStore {
            store,
            now: T0,
            log,
            since: 0,
            snapshot,
            next: None,
            complete: false,
            settled: BTreeMap::new(),
        };
        for event in &events {
            logged.apply(event);
        }
        logged.take();
        let expected = logged.seen(&logged.store, replicated);
        let from_log = replayed(0, &[&logged.log], logged.now);
        prop_assert_eq!(&logged.seen(&from_log, replicated), &expected);
        if logged.complete {
            let from_snapshot = replayed(0, &[&logged.snapshot, &logged.log[logged.since..]], logged.now);
            prop_assert_eq!(&logged.seen(&from_snapshot, replicated), &expected);
        }
    }
}

#[test]
fn evictions_after_replay_are_logged() {
    let mut large = store_of(1, 0, true);
    large.enable_journal();
    for n in 0..100 {
        put(&mut large, &format!("k{n}"), &"v".repeat(500), T0);
    }
    let log = large.take_journal();
    let mut small = replayed(20_000, &[&log], T0);
    small.enable_journal();
    for _ in 0..100 {
        small.tick(T0);
    }
    let gone = small.take_journal();
    assert!(small.len() < 50 && !gone.is_empty());
    let again = replayed(0, &[&log, &gone], T0);
    assert_eq!(again.len(), small.len());
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn replayed_tombstones_do_not_evict_live_keys() {
    const BUDGET: usize = 100_000;
    let mut store = store_of(1, BUDGET, true);
    store.set_replicated(true);
    store.enable_journal();
    for n in 0..300 {
        put(&mut store, &format!("lasting{n}"), &"v".repeat(100), T0);
    }
    let mut log = store.take_journal();
    for n in 0..5_000 {
        let name = format!("lock{n}");
        put(&mut store, &name, "v", T0);
        run(&mut store, &op(&name, OpKind::Delete, ""), T0);
        store.advance_all_watermarks(T0);
        store.tick(T0);
        log.extend(store.take_journal());
    }
    assert!(store.len() == 300 && store.memory_bytes() < BUDGET, "{} bytes", store.memory_bytes());
    let mut read = replayed(BUDGET, &[&log], T0);
    read.enable_journal();
    for _ in 0..100 {
        read.tick(T0);
    }
    assert_eq!(read.len(), 300);
}

#[test]
fn large_value_is_logged_once_per_batch() {
    let mut store = store_of(1, 0, true);
    store.enable_journal();
    for at in (0..100).chain([1 << 22]).chain(100..200) {
        run(&mut store, &op("bits", OpKind::SetBit { at, on: true }, ""), T0);
    }
    run(&mut store, &op("bits", OpKind::Expire { at: ExpiryTime::In(1_000), when: ExpireWhen::default() }, ""), T0);
    let log = store.take_journal();
    let large = (1 << 22) / 8;
    assert!((large..large + 10_000).contains(&log.len()), "{} bytes", log.len());
    assert_eq!(replayed(0, &[&log], T0).peek(b"bits"), store.peek(b"bits"));
    assert!(store.take_journal().is_empty());
}
