//! Jobs and hooks in the store: the index against a model, memory, and expiry events on stale replicas.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::jobs::hook;
use crate::jobs::job::{self, Job, State};
use crate::jobs::list::{Filter, Position, Query, Subject};
use crate::jobs::op::SystemOp;
use crate::protocol::hook::{EventKind, Hook};
use crate::protocol::record::encode;
use crate::storage::Role;
use crate::storage::jobs::DuePolicy;

const STATES: [State; 4] = [State::Scheduled, State::Running, State::Done, State::Dead];
const ROUTES: [&str; 2] = ["r", "s"];

type Model = BTreeMap<Bytes, Job>;

struct Capacity(usize);

impl DuePolicy for Capacity {
    fn delay_ms(&self, _: Partition) -> Option<u64> {
        Some(0)
    }

    fn capacity(&self, _: &str) -> usize {
        self.0
    }

    fn skips(&self, key: &[u8]) -> bool {
        key.ends_with(b"7")
    }
}

fn check_listing(store: &Store, model: &Model, filter: Filter, limit: usize) {
    let position = |(key, job): (&Bytes, &Job)| {
        let (collection, id) = job::split_key(key).unwrap();
        let is_selected = filter.matches(job) && filter.collection.as_ref().is_none_or(|wanted| wanted == collection);
        is_selected.then(|| Position { trigger_ms: job.trigger_ms, id: id.into(), collection: collection.into() })
    };
    let mut expected: Vec<_> = model.iter().filter_map(position).collect();
    expected.sort();
    let mut query = Query { subject: Subject::Jobs(filter), after: Position::default(), limit };
    for page in expected.chunks(limit) {
        assert!(store.list_jobs(&query).iter().eq(page), "{query:?}");
        query.after = page.last().unwrap().clone();
    }
    assert!(store.list_jobs(&query).is_empty(), "{query:?}");
}

fn check_due(store: &Store, model: &Model, policy: &Capacity, now: UnixMs) {
    let pending = || model.iter().filter(|(_, job)| job.expires_at().is_none());
    let (selected, next) = store.due_jobs(policy, now);
    assert_eq!(Some(next), pending().map(|(_, job)| job.due_ms).min());
    for route in ROUTES {
        let due = pending().filter(|(key, job)| job.route == route && job.due_ms <= now && !policy.skips(key));
        let mut expected: Vec<_> = due.map(|(_, job)| job.due_ms).collect();
        let found = selected.iter().filter(|(name, _)| name == route).flat_map(|(_, jobs)| jobs);
        let mut found: Vec<_> = found.map(|job| model[&job.key].due_ms).collect();
        expected.sort_unstable();
        expected.truncate(policy.0);
        found.sort_unstable();
        assert_eq!(found, expected);
    }
    let counts = STATES.map(|state| model.values().filter(|job| job.state == state).count() as u64);
    assert_eq!(store.job_stats(|_| true, now).by_state, counts);
}

/// Stores or cancels a job. Most share one partition, so that its segments split.
fn change(store: &mut Store, model: &mut Model, rng: &mut SmallRng, now: UnixMs) {
    let id = format!("{{{}}}{}", if rng.random_bool(0.9) { "t" } else { "u" }, rng.random_range(0..5_000));
    let key = job::key(if rng.random() { "a" } else { "ab" }, &id);
    if rng.random_bool(0.2) {
        put(store, &id, "value", now);
        run(store, &SystemOp::CancelJob.on(key.clone()), now);
        model.remove(&key);
    } else {
        // Times fall between the checks, which come after the sweep's delay.
        let [trigger_ms, due_ms] = [(); 2].map(|()| now + rng.random_range(0..3) * 60_000 + rng.random_range(1..3));
        let job = Job::new(ROUTES[rng.random_range(0..2usize)].into(), "1".into(), trigger_ms, None);
        let job = Job { state: STATES[rng.random_range(0..4usize)], due_ms, ..job };
        store.put_system(&key, &encode(&job), job.expires_at(), now);
        model.insert(key, job);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn index_matches_a_model_through_splits_flushes_and_expiry() {
    for seed in 0..3 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut store = store();
        let mut model = Model::new();
        let mut now = T0;
        let partition = Partition::of(b"t");
        store.partition_digest(partition);
        for round in 0..6 {
            for _ in 0..2_000 {
                change(&mut store, &mut model, &mut rng, now);
            }
            match round % 3 {
                0 => store.advance_watermark(partition, Version::earliest_at(now), now),
                1 => _ = store.flush(partition, now),
                _ => {}
            }
            now += 60_000;
            for _ in 0..20 {
                store.tick(now);
            }
            model.retain(|_, job| job.expires_at().is_none_or(|at| at > now));
            check_accounts(&mut store);
            check_due(&store, &model, &Capacity(rng.random_range(1..600)), now);
            let filter = Filter {
                collection: rng.random_bool(0.5).then(|| "a".into()),
                state: STATES.get(rng.random_range(0..6usize)).copied(),
                from: now - rng.random_range(0..200_000),
                to: rng.random_bool(0.5).then_some(now + 1),
            };
            check_listing(&store, &model, filter, rng.random_range(20..200));
            check_listing(&store, &model, Filter::default(), 1_000);
        }
        assert!(store.table(partition).segments().len() > 1);
        store.flush(partition, now);
        assert_eq!(store.scan(partition, 0, 10, None, now), KeyPage { keys: vec![], next: None, looked: 0 });
        for key in model.into_keys() {
            run(&mut store, &SystemOp::CancelJob.on(key), now);
        }
        assert_eq!(store.data.jobs.bytes(store.index(partition)), 0);
        for partition in store.partitions() {
            store.drop_partition(partition);
        }
        store.memory.free(usize::MAX);
        assert_eq!(store.memory_bytes(), 0);
    }
}

#[test]
fn tombstones_of_jobs_request_a_collection() {
    for evict in [false, true] {
        let mut store = store_of(1, 100_000, evict);
        let partition = Partition::of(b"t");
        store.set_replicated(true);
        let tombstone = Entry { version: Version::earliest_at(T0), body: Body::Tombstone };
        for n in 0..500 {
            store.apply(&job::key("{t}", &n.to_string()), &tombstone, T0);
        }
        assert!(store.needing_gc().eq([partition]));
        store.advance_watermark(partition, Version::earliest_at(T0 + 1).to_horizon(), T0);
        store.tick(T0);
        assert_eq!(store.needing_gc().count(), 0);
        assert!(
            store.supersedes(&job::key("{t}", "1"), tombstone.version) && store.supersedes(b"t", tombstone.version)
        );
    }
}

fn set_hook(store: &mut Store, prefix: &str, now: UnixMs) -> Entry {
    let events = vec![EventKind::Expired];
    let hook = Some(Hook { prefix: prefix.into(), events, route: "r".into(), transient: false, created_ms: now });
    run(store, &SystemOp::SetHook { id: "h".into(), hook }.on(hook::table_key(hook::PRIMARY)), now).1.unwrap()
}

#[test]
fn hooks_of_the_winning_bootstrap_replace_later_ones() {
    let winners = set_hook(&mut store(), "w", T0);
    let mut loser = store();
    set_hook(&mut loser, "l", T0 + 9);
    loser.demote(hook::PRIMARY, T0 + 9);
    assert!(loser.is_observed(b"l"));
    loser.apply(&hook::table_key(hook::PRIMARY), &winners, T0 + 9);
    assert!(loser.is_observed(b"w") && !loser.is_observed(b"l"));
}

/// Lets the key `k` expire on a node that is behind, runs `repair`, and returns the jobs that the node then creates.
fn jobs_after_catching_up(repair: impl FnOnce(&mut Store)) -> Vec<Vec<u8>> {
    let mut store = store();
    let mut jobs = Vec::new();
    set_hook(&mut store, "k", T0);
    run(&mut store, &op("k", set(Expiry::Until(ExpiryTime::In(9)), When::Always, SetReply::Done), "v"), T0);
    store.tick(T0 + 100);
    store.report_expiries(|_| Role::Behind, T0 + 100, &mut |_, _| panic!("the copy may be stale"));
    repair(&mut store);
    store.advance_watermark(Partition::of(b"k"), Version::earliest_at(T0 + 99), T0 + 100);
    for now in [T0 + 10_000, T0 + 20_000] {
        store.tick(now);
        store.report_expiries(|_| Role::Replica, now, &mut |key, _| jobs.push(key.to_vec()));
    }
    assert_eq!(store.tombstones(), 0);
    jobs
}

#[test]
fn returning_replica_reports_only_expiries_that_no_other_has_handled() {
    let jobs = jobs_after_catching_up(|_| {});
    assert_eq!(jobs.len(), 1);
    let tombstone = Entry { version: Version::earliest_at(T0 + 5), body: Body::Tombstone };
    assert!(jobs_after_catching_up(|store| _ = store.apply(&jobs[0], &tombstone, T0)).is_empty(), "delivered");
    assert!(jobs_after_catching_up(|store| _ = store.apply(b"k", &tombstone, T0)).is_empty(), "deleted");
    let adopt = |store: &mut Store| store.raise_write_fence(Partition::of(b"k"), tombstone.version);
    assert!(jobs_after_catching_up(adopt).is_empty(), "the tombstones were collected");
}

#[test]
fn replica_reports_a_value_that_expired_in_transit() {
    let mut replica = store();
    let mut jobs = 0;
    set_hook(&mut replica, "k", T0);
    let write = op("k", set(Expiry::Until(ExpiryTime::In(9)), When::Always, SetReply::Done), "v");
    replica.apply(b"k", &run(&mut store(), &write, T0).1.unwrap(), T0 + 100);
    replica.report_expiries(|_| Role::Coordinator, T0 + 10_000, &mut |_, _| jobs += 1);
    assert_eq!(jobs, 1);
}

#[test]
fn transient_write_that_arrives_after_its_delivery_is_deleted() {
    let mut origin = store();
    let mut replica = store();
    let write = op("t", set(Expiry::Keep, When::Always, SetReply::Done), "v");
    let [delivered, later] = [(); 2].map(|()| run(&mut origin, &write, T0).1.unwrap());
    let tombstone = run(&mut replica, &SystemOp::DeleteTransient(delivered.version).on(write.key), T0 + 9).1.unwrap();
    assert_eq!(replica.apply(b"t", &delivered, T0 + 9), Applied::Stale(tombstone.version));
    assert_eq!(replica.apply(b"t", &later, T0 + 9), Applied::Newer);
}
