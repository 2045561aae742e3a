//! Tests that replay reproduces a store, from the full log or from a concurrent snapshot and the log after it.

use std::collections::BTreeMap;

use super::super::journal::PAGE_BYTES;
use super::*;
use crate::protocol::journal::Change;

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
    Give(u8),
    /// Advances the GC watermark to this many milliseconds ago.
    Settle(u8, u64),
    Guard(u8, u64),
    Unsettle(u8),
    Outlive(u8),
    Turn,
    Wait(u64),
    /// Drains the journal into the log.
    Take,
    /// Writes the next snapshot page.
    Portray,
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
        1 => key.clone().prop_map(Event::Give),
        2 => (key.clone(), 0u64..300).prop_map(|(k, age)| Event::Settle(k, age)),
        1 => (key.clone(), 0u64..300).prop_map(|(k, age)| Event::Guard(k, age)),
        1 => key.clone().prop_map(Event::Unsettle),
        1 => key.prop_map(Event::Outlive),
        2 => Just(Event::Turn),
        3 => (0u64..80).prop_map(Event::Wait),
        6 => Just(Event::Take),
        6 => Just(Event::Portray),
    ]
}

fn name(key: u8) -> String {
    // Some share a partition.
    format!("{{{}}}{key}", key % 4)
}

/// A store with its log and snapshot.
struct Kept {
    store: Store,
    now: UnixMs,
    log: Vec<u8>,
    /// The log offset at which the snapshot started.
    since: usize,
    picture: Vec<u8>,
    next: Option<(Partition, u64)>,
    complete: bool,
    /// The highest GC watermark that each partition has had.
    settled: BTreeMap<Partition, Version>,
}

impl Kept {
    fn happen(&mut self, event: &Event) {
        let (store, now) = (&mut self.store, self.now);
        let partition = |key: u8| Partition::of(name(key).as_bytes());
        let at = |age: u64| Version { time: (now - age) << 16, origin: 3 };
        match *event {
            Event::Set(key, len, ttl) => {
                let expiry = ttl.map_or(Expiry::Clear, |ttl| Expiry::Until(Deadline::At((now + ttl) as i64)));
                run(store, &op(&name(key), set(expiry, When::Always, SetAnswer::Done), &"v".repeat(len)), now);
            }
            Event::Delete(key) => drop(run(store, &op(&name(key), Act::Delete, ""), now)),
            Event::Append(key) => drop(run(store, &op(&name(key), Act::Append, "+"), now)),
            Event::Persist(key) => drop(run(store, &op(&name(key), Act::Persist, ""), now)),
            Event::Merge(key, age, live) => {
                let value = Body::Live { value: "theirs".into(), deadline: Some(now + 50), marks: Marks::of(2) };
                let entry = Entry { version: at(age), body: if live { value } else { Body::Tombstone } };
                store.apply(name(key).as_bytes(), &entry, now);
            }
            Event::Flush(key) => drop(store.flush(partition(key), now)),
            Event::Give(key) => store.drop_partition(partition(key)),
            Event::Settle(key, age) => {
                store.settle(partition(key), at(age), now);
                let settled = self.settled.entry(partition(key)).or_default();
                *settled = store.settled(partition(key)).max(*settled);
            }
            Event::Guard(key, age) => store.guard(partition(key), at(age)),
            Event::Unsettle(key) => store.unsettle(partition(key)),
            Event::Outlive(key) => {
                let version = store.version(name(key).as_bytes());
                store.outlive(name(key).as_bytes(), version);
            }
            Event::Turn => drop(store.turn(now)),
            Event::Wait(ms) => self.now += ms,
            Event::Take => self.take(),
            Event::Portray => self.portray(),
        }
    }

    fn take(&mut self) {
        self.log.extend(self.store.take_journal());
    }

    fn portray(&mut self) {
        if self.complete {
            return;
        }
        self.take();
        let from = *self.next.get_or_insert_with(|| {
            self.since = self.log.len();
            self.store.first_place()
        });
        // Prefill the page, so that it ends in the middle of a partition.
        let mut page = vec![0; PAGE_BYTES - 300];
        self.next = self.store.portray(from, &mut page);
        self.picture.extend_from_slice(&page[PAGE_BYTES - 300..]);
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
                    && (!replicated || settled || entry.version <= store.settled(partition))
            };
            let past = store.table(partition).settled;
            let past = (past.up_to, past.guard, past.evicted, store.floor(partition));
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
    fn replay_reproduces_store(
        events in prop::collection::vec(event(), 1..120),
        replicated: bool,
        evicts in prop::option::of(prop_oneof![2_000usize..6_000, 40_000usize..110_000]),
    ) {
        let budget = evicts.unwrap_or(0);
        let mut store = store_of(1, budget, true);
        store.set_replicated(replicated);
        store.keep_journal();
        let (log, picture) = (Vec::new(), Vec::new());
        let mut kept = Kept { store, now: T0, log, since: 0, picture, next: None, complete: false, settled: BTreeMap::new() };
        for event in &events {
            kept.happen(event);
        }
        kept.take();
        let expected = kept.seen(&kept.store, replicated);
        let from_log = replayed(0, &[&kept.log], kept.now);
        prop_assert_eq!(&kept.seen(&from_log, replicated), &expected);
        if kept.complete {
            let from_picture = replayed(0, &[&kept.picture, &kept.log[kept.since..]], kept.now);
            prop_assert_eq!(&kept.seen(&from_picture, replicated), &expected);
        }
    }
}

#[test]
fn evictions_after_replay_are_logged() {
    let mut large = store_of(1, 0, true);
    large.keep_journal();
    (0..100).for_each(|n| drop(put(&mut large, &format!("k{n}"), &"v".repeat(500), T0)));
    let log = large.take_journal();
    let mut small = replayed(20_000, &[&log], T0);
    small.keep_journal();
    for _ in 0..100 {
        small.turn(T0);
    }
    let gone = small.take_journal();
    assert!(small.len() < 50 && !gone.is_empty());
    let again = replayed(0, &[&log, &gone], T0);
    assert_eq!(again.len(), small.len());
}

#[test]
fn replayed_tombstones_do_not_evict_live_keys() {
    const BUDGET: usize = 100_000;
    let mut store = store_of(1, BUDGET, true);
    store.set_replicated(true);
    store.keep_journal();
    (0..300).for_each(|n| drop(put(&mut store, &format!("lasting{n}"), &"v".repeat(100), T0)));
    let mut log = store.take_journal();
    for n in 0..5_000 {
        let name = format!("lock{n}");
        put(&mut store, &name, "v", T0);
        run(&mut store, &op(&name, Act::Delete, ""), T0);
        store.settle_all(T0);
        store.turn(T0);
        log.extend(store.take_journal());
    }
    assert!(store.len() == 300 && store.memory_bytes() < BUDGET, "{} bytes", store.memory_bytes());
    let mut read = replayed(BUDGET, &[&log], T0);
    read.keep_journal();
    for _ in 0..100 {
        read.turn(T0);
    }
    assert_eq!(read.len(), 300);
}

#[test]
fn large_value_is_logged_once_per_batch() {
    let mut store = store_of(1, 0, true);
    store.keep_journal();
    for at in (0..100).chain([1 << 22]).chain(100..200) {
        run(&mut store, &op("bits", Act::SetBit { at, on: true }, ""), T0);
    }
    run(&mut store, &op("bits", Act::Expire { at: Deadline::In(1_000), when: ExpireWhen::default() }, ""), T0);
    let log = store.take_journal();
    let large = (1 << 22) / 8;
    assert!((large..large + 10_000).contains(&log.len()), "{} bytes", log.len());
    assert_eq!(replayed(0, &[&log], T0).peek(b"bits"), store.peek(b"bits"));
    assert!(store.take_journal().is_empty());
}
