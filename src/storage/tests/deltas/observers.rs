//! Tests that the write path keeps its observers current, whatever the cause of a change, and undoes without copies.

use std::sync::{Arc, Mutex};

use super::*;
use crate::base::arena::Arena;
use crate::commands::eval::{Invocation, Script, sha1_hex};
use crate::jobs::job::{self, Job};
use crate::protocol::record::encode;
use crate::storage::observers::Keys;

type Values = BTreeMap<Vec<u8>, (usize, Content)>;

/// An index that copies the values of users' keys, and collects the causes that it has seen.
#[derive(Clone, Default)]
struct Mirror(Arc<Mutex<(Values, BTreeSet<Cause>)>>);

impl Index for Mirror {
    fn remove(&mut self, cause: Cause, table: usize, old: PackedRef<'_>) {
        let (values, causes) = &mut *self.0.lock().unwrap();
        assert!(values.remove(old.key()) == Some((table, content(old))), "{cause:?} shows the old value");
        causes.insert(cause);
    }

    fn insert(&mut self, cause: Cause, table: usize, new: PackedRef<'_>) {
        let (values, causes) = &mut *self.0.lock().unwrap();
        assert!(values.insert(new.key().to_vec(), (table, content(new))).is_none(), "{cause:?} removes first");
        causes.insert(cause);
    }

    fn clear(&mut self, table: usize, keys: Keys) {
        assert_eq!(keys, Keys::Users);
        self.0.lock().unwrap().0.retain(|_, (of, _)| *of != table);
    }
}

fn values(store: &Store) -> Values {
    let tables = store.data.tables.iter().enumerate().filter(|(_, table)| !table.is_empty());
    let entries = tables.flat_map(|(n, table)| table.segments().iter().flat_map(|it| it.iter()).map(move |it| (n, it)));
    entries.map(|(n, entry)| (entry.key().to_vec(), (n, content(entry)))).collect()
}

/// Runs commands under a savepoint, with an inner one halfway, and undoes them.
fn run_and_undo(store: &mut Store, rng: &mut SmallRng, now: UnixMs, depth: u32) {
    let live = |store: &Store| {
        let mut values = values(store);
        values.retain(|_, (_, (_, deadline, _))| deadline.is_none_or(|at| at > now));
        values
    };
    let before = live(store);
    let savepoint = store.savepoint();
    for n in 0..6 {
        let key = KEYS[rng.random_range(0..KEYS.len())];
        run(store, &parse(&random_command(rng, key), now), now);
        if n == 2 && depth > 0 {
            run_and_undo(store, rng, now, depth - 1);
        }
    }
    store.data.roll_back(savepoint);
    assert!(live(store) == before);
}

fn change(store: &mut Store, other: &mut Store, cold: &mut ColdValues, rng: &mut SmallRng, now: UnixMs) {
    let key = KEYS[rng.random_range(0..KEYS.len())];
    let command = random_command(rng, key);
    let partition = Partition::of(key.as_bytes());
    for key in &KEYS {
        load(store, cold, key.as_bytes());
    }
    match rng.random_range(0..40u32) {
        0..=15 => _ = run(store, &parse(&command, now), now),
        16..=21 => {
            let entry = call(other, &command, now);
            if entry.is_some_and(|entry| store.merge(key.as_bytes(), &entry, true, now).is_none())
                && let Some(value) = &other.snapshot_value(key.as_bytes())
            {
                store.install(key.as_bytes(), value, now);
            }
        }
        22..=24 => {
            other.take_journal();
            call(other, &command, now);
            let journal = other.take_journal();
            let mut rest = &journal[..];
            for change in std::iter::from_fn(|| Change::take(&mut rest)) {
                store.replay(&change, now);
            }
        }
        25..=27 => run_and_undo(store, rng, now, 1),
        28..=31 => {
            let job = Job::new("route".into(), "1".into(), now + rng.random_range(0..100), None);
            let key = job::key("jobs", &format!("{key}{}", rng.random_range(0..3)));
            store.put_system(&key, &encode(&job), Some(now + 100), now);
        }
        32 => _ = store.flush(partition, now),
        33 => _ = store.flush_database(0, partition, now),
        34 => _ = store.apply_flush(partition, Version::earliest_at(now - 100), now),
        35 if rng.random_bool(0.3) => store.drop_partition(partition),
        35 | 36 => store.advance_watermark(partition, Version::earliest_at(now - 50), now),
        37 => {
            store.take_journal();
            offload(store, cold);
        }
        _ => _ = store.tick(now),
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn observers_match_the_data_after_every_cause() {
    let mut seen = BTreeSet::new();
    for seed in 0..24 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut now = T0;
        let mut cold = ColdValues::new();
        let mut store = logged_store();
        let mut other = store_of(2, 0, true);
        let mirror = Mirror::default();
        other.set_replicated(true);
        other.enable_journal();
        store.set_budget(200_000, if seed % 2 == 0 { Eviction::Lru } else { Eviction::Disk });
        store.set_replicated(seed % 3 > 0);
        store.set_eviction_tombstones(seed % 3 > 1);
        store.data.mirror = Some(Box::new(mirror.clone()));
        for key in &KEYS {
            store.partition_digest(Partition::of(key.as_bytes()));
        }
        for step in 0..400 {
            now += if rng.random_bool(0.01) { 6_000 } else { rng.random_range(0..20) };
            change(&mut store, &mut other, &mut cold, &mut rng, now);
            assert!(mirror.0.lock().unwrap().0 == values(&store), "seed {seed}, step {step}");
            check_accounts(&mut store);
        }
        seen.append(&mut mirror.0.lock().unwrap().1);
    }
    assert_eq!(format!("{seen:?}"), "{Command, Replica, Replay, Undo, Expiry, Eviction, Flush, Representation}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_search_index_matches_the_data_after_every_cause() {
    const COMMANDS: [&str; 2] = ["PREFIX 2 {a} {b} SCHEMA 0 TEXT 1 TAG 2 TEXT", "3 TAG 4 TEXT"];
    let mut verified = 0;
    for seed in 0..24 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut now = T0;
        let mut cold = ColdValues::new();
        let mut store = logged_store();
        let mut other = store_of(2, 0, true);
        other.set_replicated(true);
        other.enable_journal();
        store.set_budget(400_000, if seed % 2 == 0 { Eviction::Lru } else { Eviction::Disk });
        store.set_replicated(seed % 3 > 0);
        for step in 0..400 {
            now += if rng.random_bool(0.01) { 6_000 } else { rng.random_range(0..20) };
            change(&mut store, &mut other, &mut cold, &mut rng, now);
            // Every 100 steps, the index is created again. In between it is altered.
            search::define(&mut store, step / 100, &COMMANDS[..=(step % 100 / 50) as usize]);
            if rng.random_bool(0.5) {
                while store.maintain_indexes(now) {}
                verified += store.verify_indexes();
            }
            check_accounts(&mut store);
        }
    }
    assert!(verified > 4_000);
}

fn script(source: &str) -> Op {
    let sha = sha1_hex(source.as_bytes());
    let source = Bytes::copy_from_slice(source.as_bytes());
    let script = Script { sha, source, function: None, declares_writes: None };
    Invocation { writes: true, ..Invocation::new(&script, &[]) }.to_op(&[b"bits"], &mut Arena::default())
}

#[test]
fn a_script_changes_a_large_string_in_place() {
    for is_logged in [false, true] {
        let mut store = if is_logged { logged_store() } else { store_of(1, 0, true) };
        store.set_budget(0, Eviction::Lru);
        put(&mut store, "bits", &"\0".repeat(1 << 20), T0);
        store.take_journal();
        let address = |store: &Store| store.stored(b"bits").unwrap().value().as_ptr();
        let before = address(&store);
        let source = "for n = 0, 999 do redis.call('SETBIT', 'bits', n, 1) end return 1";
        let savepoint = store.savepoint();
        let mut replies = Replies::default();
        store.execute(&script(source), T0, &mut replies, &mut |_, _| {});
        assert_eq!(run(&mut store, &parse("BITCOUNT bits", T0), T0).0, "1000", "{:?}", replies.0);
        assert!(address(&store) == before && store.data.undo_bytes() < 200_000);
        store.data.roll_back(savepoint);
        assert_eq!(run(&mut store, &parse("BITCOUNT bits", T0), T0).0, "0");
        assert_eq!(address(&store), before);
    }
}

#[test]
fn a_small_string_is_saved_once_beside_a_patched_one() {
    let mut store = store();
    put(&mut store, "large", &"x".repeat(LARGE_VALUE_BYTES), T0);
    put(&mut store, "small", &"x".repeat(10_000), T0);
    let savepoint = store.savepoint();
    for key in ["large", "small"].repeat(10) {
        call(&mut store, &format!("APPEND {key} x"), T0);
    }
    assert!(store.data.undo_bytes() < 20_000);
    store.data.roll_back(savepoint);
    assert_eq!([store.value_bytes(b"large"), store.value_bytes(b"small")], [LARGE_VALUE_BYTES, 10_000]);
}

#[test]
fn a_string_replaces_a_hash_whose_fields_have_expired() {
    let mut store = store();
    call(&mut store, "HSETEX key PX 5 FIELDS 1 field value", T0);
    call(&mut store, "APPEND key text", T0 + 10);
    assert_eq!(get(&mut store, "key", T0 + 10), "\"text\"");
}
