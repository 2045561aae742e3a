//! Tests that deltas reproduce a store on a replica and in a replay, with concurrent snapshots and offloading.

mod observers;
mod strong;

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::commands::request::Request;
use crate::commands::{self, Context, Parsed};
use crate::protocol::journal::Change;
use crate::storage::persistence::snapshot::PAGE_BYTES;
use crate::storage::table::{PackedRef, collection_of};

const KEYS: [&str; 6] = ["{a}s", "{b}s", "{a}l", "{b}l", "{a}h", "{b}h"];

type Content = (Version, Option<UnixMs>, Vec<u8>);
type ColdValues = BTreeMap<(Bytes, Version), Bytes>;

fn logged_store() -> Store {
    let mut store = store_with(1, 1, Eviction::Disk);
    store.set_replicated(true);
    store.policy.has_string_deltas = true;
    store.enable_journal();
    store
}

fn parse(command: &str, now: UnixMs) -> Op {
    let mut args = command.split(' ').map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect();
    let context = Context { now, value_bytes_max: 1 << 20 };
    let Ok((_, Parsed::Request(Request::One(op)))) = commands::parse(&mut args, &context) else { panic!("{command}") };
    op
}

/// Runs a command on one key, and returns the entry to replicate.
fn call(store: &mut Store, command: &str, now: UnixMs) -> Option<Entry> {
    let (reply, entry) = run(store, &parse(command, now), now);
    assert!(!reply.starts_with('-'), "{reply}");
    entry
}

fn random_command(rng: &mut SmallRng, key: &str) -> String {
    let number = rng.random_range(1..300u32);
    let len = [1, 40, 900, 50_000][rng.random_range(0..4usize)];
    let text = (number % 10).to_string().repeat(len);
    match (rng.random_range(0..24u32), &key[3..]) {
        (0, _) => format!("DEL {key}"),
        (1 | 2, _) => format!("PEXPIRE {key} {number}"),
        (3..=5, _) => format!("PERSIST {key}"),
        (6..=9, "s") => format!("SETBIT {key} {} 1", number * 50),
        (10..=14, "s") => format!("SETRANGE {key} {number} {text}"),
        (_, "s") => format!("APPEND {key} {text}"),
        (6..=9, "l") => format!("LPOP {key} 2"),
        (_, "l") => format!("RPUSH {key} {text} {text}"),
        (6..=9, _) => format!("HDEL {key} {}", number % 8),
        _ => format!("HSET {key} {} {text}", number % 8),
    }
}

fn offload(store: &mut Store, cold: &mut ColdValues) {
    cold.extend(store.offload(true).into_iter().map(|value| ((value.key, value.version), value.value)));
    store.cold.is_full = false;
}

fn load(store: &mut Store, cold: &ColdValues, key: &[u8]) {
    if let Some(version) = store.is_cold(key) {
        assert!(store.load_value(key, version, &cold[&(Bytes::copy_from_slice(key), version)]));
    }
}

fn content(entry: PackedRef<'_>) -> Content {
    (entry.version(), entry.deadline(), collection_of(entry).map_or_else(|| entry.value().to_vec(), |it| it.encode()))
}

/// The version, expiry time and content of each live key.
fn contents(store: &mut Store, cold: &ColdValues, now: UnixMs) -> [Option<Content>; 6] {
    check_accounts(store);
    KEYS.map(|key| {
        load(store, cold, key.as_bytes());
        store.stored(key.as_bytes()).filter(|entry| !entry.expired(now)).map(content)
    })
}

/// Without `cold`, offloaded values are missing.
fn replayed(mut changes: &[u8], cold: Option<&ColdValues>, now: UnixMs) -> Store {
    let mut store = store_of(2, 0, true);
    store.begin_replay();
    while !changes.is_empty() {
        let change = Change::take(&mut changes).unwrap();
        if let (Some((key, _)), Some(cold)) = (store.cold_base(&change), cold) {
            load(&mut store, cold, key);
        }
        store.replay(&change, now);
    }
    store.enable_journal();
    store
}

/// Encodes about `bytes` of a snapshot.
fn page(store: &mut Store, cursor: &mut SnapshotCursor, bytes: usize) -> Vec<u8> {
    let mut page = vec![0; PAGE_BYTES - bytes];
    store.continue_snapshot(cursor, &mut page);
    page.split_off(PAGE_BYTES - bytes)
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn replay_of_a_log_and_a_concurrent_snapshot_reproduces_the_store() {
    for seed in 0..60 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut store = logged_store();
        let mut cold = ColdValues::new();
        let mut now = T0;
        let mut log = Vec::new();
        let mut snapshot = Vec::new();
        let mut since = 0;
        let mut cursor = SnapshotCursor::default();
        for step in 0..100 {
            for _ in 0..rng.random_range(1..4u32) {
                let key = KEYS[rng.random_range(0..KEYS.len())];
                now += rng.random_range(0..6u64);
                load(&mut store, &cold, key.as_bytes());
                call(&mut store, &random_command(&mut rng, key), now);
                if rng.random_ratio(1, 20) {
                    store.data.defer(key.as_bytes(), store.version(key.as_bytes()));
                }
            }
            log.extend(store.take_journal());
            if step == 50 {
                since = log.len();
                cursor = store.begin_snapshot(1);
            }
            snapshot.extend(page(&mut store, &mut cursor, if step < 70 { 100 } else { PAGE_BYTES }));
            if rng.random_ratio(1, 10) {
                store.tick(now);
                offload(&mut store, &mut cold);
            }
            cold.retain(|(key, version), _| store.needs_cold_value(key, *version));
        }
        assert!(cursor.is_done());
        snapshot.extend_from_slice(&log[since..]);
        let expected = contents(&mut store, &cold, now);
        for changes in [log, snapshot] {
            assert!(contents(&mut replayed(&changes, Some(&cold), now), &cold, now) == expected, "seed {seed}");
        }
        store.release_cold_bases(2);
        assert_eq!(store.cold_bases(), 0);
    }
}

#[test]
fn a_small_change_to_a_large_string_is_a_small_delta_that_applies_in_place() {
    let mut primary = logged_store();
    let mut replica = store_of(2, 0, true);
    replica.apply(b"k", &call(&mut primary, "SETRANGE k 500000 x", T0).unwrap(), T0);
    replica.apply(b"k", &call(&mut primary, "APPEND k x", T0).unwrap(), T0);
    primary.take_journal();
    let address = |store: &Store| match store.peek(b"k").unwrap().body {
        BodyRef::Live { value, .. } => value.as_ptr(),
        BodyRef::Tombstone => unreachable!(),
    };
    let before = [address(&primary), address(&replica)];
    let bitfield = "BITFIELD k SET u9 3 7 INCRBY u8 3000000 1";
    for command in
        ["SETBIT k 9 1", bitfield, "SETRANGE k 7 abc", "APPEND k z", "EXPIRE k 9", "PERSIST k", "GETEX k EX 5"]
    {
        assert_eq!(replica.apply(b"k", &call(&mut primary, command, T0).unwrap(), T0), Applied::Newer);
        assert!(primary.take_journal().len() < 100 && primary.peek(b"k") == replica.peek(b"k"), "{command}");
        assert_eq!([address(&primary), address(&replica)], before, "{command}");
    }
    check_accounts(&mut replica);
}

#[test]
fn the_delta_of_a_new_string_omits_its_padding_and_replaces_any_value() {
    let mut primary = logged_store();
    let mut replica = store_of(2, 0, true);
    call(&mut replica, "RPUSH k stale", T0);
    let entry = call(&mut primary, "SETBIT k 4000000 1", T0 + 1).unwrap();
    assert_eq!(replica.apply(b"k", &entry, T0 + 1), Applied::Newer);
    let log = primary.take_journal();
    assert!(log.len() < 100 && entry.as_ref().value_len() < 100);
    assert!(primary.peek(b"k") == replica.peek(b"k"));
    assert!(primary.peek(b"k") == replayed(&log, None, T0 + 1).peek(b"k"));
}

#[test]
fn a_value_that_cannot_be_rebuilt_counts_as_evicted() {
    let mut store = logged_store();
    call(&mut store, &format!("RPUSH k{}", " element".repeat(30_000)), T0);
    let whole = store.take_journal();
    let mut cursor = store.begin_snapshot(1);
    let incomplete = page(&mut store, &mut cursor, 1_000);
    let mut cold = ColdValues::new();
    offload(&mut store, &mut cold);
    cursor = store.begin_snapshot(2);
    let offloaded = page(&mut store, &mut cursor, 1_000);
    load(&mut store, &cold, b"k");
    let [first, second] = [(); 2].map(|()| call(&mut store, "LPOP k", T0).map(|_| store.take_journal()).unwrap());
    for start in [whole, [incomplete, first.clone()].concat(), [offloaded, first].concat()] {
        let recovered = replayed(&[start, second.clone()].concat(), None, T0);
        assert!(recovered.is_empty());
        assert_eq!(recovered.table(Partition::of(b"k")).gc.evicted, store.version(b"k"));
    }
}

#[test]
fn a_collection_survives_defragmentation_and_is_packed_again_when_it_shrinks() {
    let mut store = store();
    let cold = ColdValues::new();
    call(&mut store, "RPUSH {a}l element", T0);
    let small = store.memory_bytes();
    call(&mut store, &format!("RPUSH {{a}}l{}", " element".repeat(10_000)), T0);
    let before = contents(&mut store, &cold, T0);
    let mut pass = DefragPass::default();
    while pass.step(&mut store) == DefragStep::Pending {}
    assert!(contents(&mut store, &cold, T0) == before);
    call(&mut store, "LTRIM {a}l 0 0", T0);
    assert_eq!(store.memory_bytes(), small);
}
