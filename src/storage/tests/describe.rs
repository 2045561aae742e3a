//! Checks `OBJECT`, `MEMORY USAGE`, `DUMP` and `RESTORE` against redis-server 7.0.

use super::acts::check;
use super::*;
use crate::base::op::Aspect;
use crate::protocol::dump;

fn describe(aspect: Aspect) -> OpKind {
    OpKind::Describe { aspect }
}

#[test]
fn objects_are_described_as_in_redis() {
    check(&[
        (describe(Aspect::Encoding), "", "nil"),
        (describe(Aspect::Frequency), "", "nil"),
        (describe(Aspect::MemoryBytes), "", "nil"),
        (describe(Aspect::Dump), "", "nil"),
        (plain_set(), "12", "+OK"),
        (describe(Aspect::Encoding), "", "\"int\""),
        (describe(Aspect::References), "", "1"),
        (
            describe(Aspect::Frequency),
            "",
            "-ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching \
             between policies at runtime LRU and LFU data will take some time to adjust.",
        ),
        (plain_set(), "x", "+OK"),
        (describe(Aspect::Encoding), "", "\"embstr\""),
    ]);
}

#[test]
fn a_key_is_idle_since_its_last_change() {
    let mut store = store();
    put(&mut store, "k", "v", T0);
    get(&mut store, "k", T0 + 5_000);
    assert_eq!(run(&mut store, &op("k", describe(Aspect::IdleSeconds), ""), T0 + 9_999).0, "9");
    run(&mut store, &op("k", OpKind::Append, "w"), T0 + 10_000);
    assert_eq!(run(&mut store, &op("k", describe(Aspect::IdleSeconds), ""), T0 + 10_500).0, "0");
}

#[test]
fn reads_and_writes_raise_the_frequency_under_lfu() {
    let mut store = store_with(1, 0, Eviction::Lfu);
    for key in ["cold", "read"].into_iter().chain(["written"; 101]) {
        put(&mut store, key, "v", T0);
    }
    for _ in 0..1_000 {
        get(&mut store, "read", T0);
    }
    for (key, expected) in [("cold", "5"), ("cold", "5"), ("written", "9"), ("read", "19")] {
        assert_eq!(run(&mut store, &op(key, describe(Aspect::Frequency), ""), T0).0, expected, "{key}");
    }
}

#[test]
fn memory_usage_matches_accounting() {
    let mut store = store();
    let mut reported = 0;
    for (n, len) in [1, 60, 700, LARGE_VALUE_BYTES, 3 * LARGE_VALUE_BYTES].into_iter().enumerate() {
        let key = format!("{{tag}}{n}");
        put(&mut store, &key, &"x".repeat(len), T0);
        reported += run(&mut store, &op(&key, describe(Aspect::MemoryBytes), ""), T0).0.parse::<usize>().unwrap();
    }
    // Five of the eight slots of a line.
    assert_eq!(store.memory_bytes(), reported + 3 * 8);
}

#[test]
fn dump_includes_flags_and_restore_needs_absent_key() {
    let mut store = store();
    let flagged = OpKind::Set { expiry: until(9_000), when: When::Always, answer: SetReply::Done, flags: 7 };
    run(&mut store, &op("k", flagged, "value"), T0);
    struct Payload(Bytes);
    impl ReplySink for Payload {
        fn reply(&mut self, reply: ReplyRef<'_>) {
            let ReplyRef::Bulk(bytes) = reply else { panic!("{reply:?}") };
            self.0 = Bytes::copy_from_slice(bytes);
        }
    }
    let mut payload = Payload(Bytes::new());
    store.execute(&op("k", describe(Aspect::Dump), ""), T0, &mut payload, &mut |_, _| panic!("no change"));
    assert_eq!(dump::unpack(&payload.0), Some((Bytes::from_static(b"value"), 7)));
    let restored = set(Expiry::Clear, When::Absent, SetReply::Restored);
    assert_eq!(run(&mut store, &op("k", restored, "new"), T0).0, "-BUSYKEY Target key name already exists.");
    assert_eq!(run(&mut store, &op("l", restored, "new"), T0).0, "+OK");
    assert_eq!(get(&mut store, "k", T0) + &get(&mut store, "l", T0), "\"value\"\"new\"");
}

fn until(ms: i64) -> Expiry {
    Expiry::Until(ExpiryTime::In(ms))
}
