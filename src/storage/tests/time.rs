//! Tests that expired values are never returned and are removed promptly, in bounded ticks.

use super::*;

fn put_for(store: &mut Store, key: &str, ms: i64, now: UnixMs) {
    let act = set(Expiry::Until(ExpiryTime::In(ms)), When::Always, SetReply::Done);
    run(store, &op(key, act, "v"), now);
}

/// Runs due ticks up to `until`. Returns the longest expiry delay and the most keys expired in one tick.
fn run_ticks(store: &mut Store, from: UnixMs, until: UnixMs) -> (u64, usize) {
    let mut now = from;
    let mut worst = (0, 0);
    loop {
        let tick = store.tick(now);
        worst = (worst.0.max(tick.late_ms_max), worst.1.max(tick.expired));
        match tick.next {
            Some(next) if next <= until => now = next.max(now + 1),
            _ => return worst,
        }
    }
}

#[test]
fn value_expires_exactly_on_time() {
    let mut store = store();
    put_for(&mut store, "k", 100, T0);
    assert_eq!(get(&mut store, "k", T0 + 99), "\"v\"");
    assert_eq!(get(&mut store, "k", T0 + 100), "nil");
    assert_eq!((store.len(), store.with_deadline(), store.tombstones()), (0, 0, 1));
    assert_eq!(store.counters().count(Counter::Expired), 1);
}

#[test]
fn unread_keys_are_swept_within_a_second() {
    let mut store = store();
    for n in 0..20_000 {
        put_for(&mut store, &format!("k{n}"), 1_000 + n % 3_000, T0);
        put(&mut store, &format!("stays{n}"), "v", T0);
    }
    assert_eq!(store.with_deadline(), 20_000);
    let (late_ms, most) = run_ticks(&mut store, T0, T0 + 6_000);
    assert_eq!((store.len(), store.with_deadline()), (20_000, 0));
    assert!(late_ms <= 1_000, "{late_ms}");
    assert!(most <= 500, "{most}");
    assert_eq!(store.tick(T0 + 6_000).next, None);
    check_accounts(&mut store);
}

#[test]
fn mass_expiry_uses_bounded_ticks() {
    let mut store = store_of(1, 0, true);
    for n in 0..100_000 {
        put_for(&mut store, &format!("{{one}}{n}"), 5_000, T0);
    }
    let (late_ms, most) = run_ticks(&mut store, T0, T0 + 8_000);
    assert_eq!((store.len(), store.memory_bytes()), (0, 0));
    assert!(late_ms <= 1_000, "{late_ms}");
    assert!(most <= 500, "{most}");
}

#[test]
fn distant_and_boundary_expiry_times_work() {
    let mut store = store();
    let day_ms = 24 * 3_600_000;
    for (n, ms) in [1, 1 << 31, (1 << 31) - 1, 60 * day_ms, 1 << 32, 1 << 40].into_iter().enumerate() {
        let key = format!("k{n}");
        put_for(&mut store, &key, ms, T0);
        let deadline = T0 + ms as u64;
        assert_eq!(
            run(&mut store, &op(&key, OpKind::Ttl { ms: true, absolute: true }, ""), T0).0,
            deadline.to_string()
        );
        store.tick(deadline - 1);
        assert_eq!(store.len(), 1, "{ms}");
        store.tick(deadline + 1);
        assert_eq!(store.len(), 0, "{ms}");
    }
}
