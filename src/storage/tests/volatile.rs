//! Tests the policies that evict only keys with a TTL.

use super::*;
use crate::base::eviction::Policy;
use crate::protocol::journal::Change;

const NAMES: [&str; 4] = ["volatile-lru", "volatile-lfu", "volatile-ttl", "volatile-random"];
const HOUR_MS: i64 = 3_600_000;
const KEYS: u8 = 12;

fn cache(origin: u32, bytes_max: usize, name: &str) -> Store {
    let mut store = store_of(origin, 0, true);
    store.policy.has_volatile_horizons = true;
    store.set_policy(bytes_max, Policy::named(name).unwrap());
    store
}

fn replica(origin: u32, name: &str) -> Store {
    let mut store = cache(origin, 16 << 10, name);
    store.set_replicated(true);
    store.set_eviction_tombstones(true);
    store
}

fn set_for(ttl_ms: i64) -> OpKind {
    set(Expiry::Until(ExpiryTime::In(ttl_ms)), When::Always, SetReply::Done)
}

fn has_value(store: &Store, key: &str) -> bool {
    store.peek(key.as_bytes()).is_some_and(|entry| entry.body != BodyRef::Tombstone)
}

/// Writes values with a TTL to the partition of `{p}`.
fn churn(store: &mut Store, pages: std::ops::Range<usize>, bytes: usize) {
    for n in pages {
        assert_eq!(run(store, &op(&format!("{{p}}page{n}"), set_for(HOUR_MS), &"x".repeat(bytes)), T0).0, "+OK");
    }
}

#[test]
fn a_fetched_value_without_a_ttl_is_not_superseded_by_evictions() {
    let mut source = replica(1, NAMES[0]);
    let mut returned = replica(2, NAMES[0]);
    run(&mut source, &op("{p}queue", plain_set(), "v"), T0);
    run(&mut source, &op("{p}page", set_for(HOUR_MS), "v"), T0);
    run(&mut source, &op("{p}later", plain_set(), "v"), T0 + 1);
    returned.raise_horizon(crate::base::slot::Partition::of(b"{p}"), source.version(b"{p}later"));
    let is_superseded = |key: &[u8]| returned.supersedes_value(key, &source.peek_owned(key).unwrap());
    assert_eq!([is_superseded(b"{p}queue"), is_superseded(b"{p}page")], [false, true]);
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Set,
    SetWithTtl,
    Expire,
    Persist,
    Delete,
    Churn,
    SwitchPolicy(usize),
}

fn steps() -> impl Strategy<Value = Vec<(Step, u8, bool)>> {
    let writes = vec![Step::Set, Step::SetWithTtl, Step::Expire, Step::Persist, Step::Delete, Step::Churn];
    let step = prop_oneof![9 => prop::sample::select(writes), 1 => (0..NAMES.len()).prop_map(Step::SwitchPolicy)];
    prop::collection::vec((step, 0..KEYS, any::<bool>()), 1..60)
}

/// What a repair session does to the copy in `to`, for the horizon and the entry in `from`.
fn repair(from: &Store, to: &mut Store, key: &[u8], now: UnixMs) {
    if let Some(entry) = from.peek_owned(key) {
        to.apply(key, &entry, now);
    } else if from.supersedes(key, to.version(key)) {
        to.discard(key, to.version(key));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// The replica misses some writes, and both stores evict and trim their tombstones.
    #[test]
    fn keys_without_a_ttl_are_never_lost_and_replaced_values_never_return(steps in steps()) {
        let mut coordinator = replica(1, NAMES[0]);
        let mut other = replica(2, NAMES[0]);
        let mut latest = HashMap::new();
        let mut pages = 0;
        for (now, (step, key, is_delivered)) in (T0..).zip(steps) {
            let key = format!("{{p}}{key}");
            let kind = match step {
                Step::Set => plain_set(),
                Step::SetWithTtl => set_for(HOUR_MS / 2),
                Step::Expire => OpKind::Expire { at: ExpiryTime::In(HOUR_MS / 2), when: ExpireWhen::default() },
                Step::Persist => OpKind::Persist,
                Step::Delete => OpKind::Delete,
                Step::Churn => {
                    churn(if is_delivered { &mut other } else { &mut coordinator }, pages..pages + 100, 500);
                    pages += 100;
                    continue;
                }
                Step::SwitchPolicy(n) => {
                    coordinator.set_policy(coordinator.policy.budget(), Policy::named(NAMES[n]).unwrap());
                    continue;
                }
            };
            let Some(entry) = run(&mut coordinator, &op(&key, kind, &now.to_string()), now).1 else { continue };
            if is_delivered {
                other.apply(key.as_bytes(), &entry, now);
            }
            latest.insert(key, entry);
        }
        for (key, entry) in &latest {
            repair(&other, &mut coordinator, key.as_bytes(), T0 + 100);
            repair(&coordinator, &mut other, key.as_bytes(), T0 + 100);
            for store in [&coordinator, &other] {
                if has_value(store, key) || matches!(entry.body, Body::Live { deadline: None, .. }) {
                    prop_assert_eq!(store.peek_owned(key.as_bytes()), Some(entry.clone()), "{}", key);
                }
            }
        }
        for store in [&mut coordinator, &mut other] {
            check_accounts(store);
            // The tombstone of a delete makes no room for itself.
            prop_assert!(store.memory_bytes() <= store.policy.budget() + 2_048);
        }
    }
}

#[test]
fn writes_are_refused_once_no_key_has_a_ttl() {
    for name in NAMES {
        let mut store = cache(1, 64 << 10, name);
        churn(&mut store, 0..200, 1_000);
        let write = |store: &mut Store, key: &str, kind| run(store, &op(key, kind, &"x".repeat(950)), T0).0;
        let stored = (0..100).take_while(|n| write(&mut store, &format!("{{p}}{n}"), plain_set()) == "+OK").count();
        assert!((55..64).contains(&stored) && store.with_deadline() <= 1, "{name}: {stored}");
        assert!((0..stored).all(|n| has_value(&store, &format!("{{p}}{n}"))), "{name}");
        assert!(write(&mut store, "{p}new", set_for(HOUR_MS)).starts_with("-OOM"), "{name}");
        assert_eq!(write(&mut store, "{p}0", set_for(HOUR_MS)), "+OK", "{name}: the size is the same");
        assert_eq!(write(&mut store, "{p}new", plain_set()), "+OK", "{name}: one key has a TTL again");
        check_accounts(&mut store);
    }
}

#[test]
fn volatile_ttl_evicts_the_keys_that_expire_first() {
    let mut store = cache(1, 256 << 10, "volatile-ttl");
    for n in 0..2_000 {
        let ttl_ms = if n < 100 { 2 * HOUR_MS } else { HOUR_MS + n };
        run(&mut store, &op(&n.to_string(), set_for(ttl_ms), &"x".repeat(500)), T0);
    }
    let kept = |keys: std::ops::Range<u32>| keys.filter(|n| has_value(&store, &n.to_string())).count();
    assert_eq!((kept(0..100), kept(100..1_000), kept(1_950..2_000)), (100, 0, 50));
}

#[test]
fn the_hot_keys_stay_when_one_key_in_a_thousand_has_a_ttl() {
    let mut store = cache(1, 1 << 30, "volatile-lru");
    for n in 0..40_000 {
        put(&mut store, &n.to_string(), "v", T0);
    }
    let page =
        |store: &mut Store, n: usize| run(store, &op(&format!("page{n}"), set_for(HOUR_MS), &"x".repeat(950)), T0).0;
    for n in 0..40 {
        page(&mut store, n);
    }
    store.set_policy(store.memory_bytes(), Policy::named("volatile-lru").unwrap());
    for n in 40..400 {
        assert_ne!(get(&mut store, "page0", T0), "nil", "{n}");
        assert_eq!(page(&mut store, n), "+OK", "{n}");
    }
    assert_eq!(store.len() - store.with_deadline(), 40_000);
    assert!(store.counters().count(Counter::Evicted) > 300);
}

#[test]
fn recovery_over_the_limit_evicts_only_keys_with_a_ttl() {
    let mut before = store_of(1, 0, false);
    before.enable_journal();
    for n in 0..100 {
        put(&mut before, &n.to_string(), &"x".repeat(1_000), T0);
    }
    churn(&mut before, 0..100, 1_000);
    let log = before.take_journal();
    let mut store = cache(2, 64 << 10, "volatile-lru");
    let mut changes = &log[..];
    store.begin_replay();
    while let Some(change) = Change::take(&mut changes) {
        store.replay(&change, T0);
    }
    store.enable_journal();
    for _ in 0..10 {
        store.tick(T0);
    }
    assert_eq!((store.len(), store.with_deadline()), (100, 0));
    assert!(run(&mut store, &op("new", plain_set(), "v"), T0).0.starts_with("-OOM"));
}

#[test]
fn tombstones_are_trimmed_only_if_every_member_knows_volatile_horizons() {
    for is_known in [true, false] {
        let mut store = replica(1, "volatile-lru");
        store.policy.has_volatile_horizons = is_known;
        store.tick(T0);
        churn(&mut store, 0..100, 500);
        assert_eq!(store.horizon(Partition::of(b"{p}")) > Version::ZERO, is_known);
        assert_eq!(store.len() + store.tombstones() < 100, is_known);
    }
}

#[test]
fn demoted_keys_without_a_ttl_are_adopted() {
    let mut store = replica(1, "volatile-lru");
    put(&mut store, "{p}queue", "v", T0);
    churn(&mut store, 0..1, 1);
    store.demote(Partition::of(b"{p}"), T0);
    for (key, is_adopted) in [("{p}queue", true), ("{p}page0", false)] {
        store.adopt_demoted(key.as_bytes(), store.version(key.as_bytes()), T0);
        assert_eq!(has_value(&store, key), is_adopted, "{key}");
    }
}
