//! Tests of the operations that make up transactions and multi-key commands.

use super::*;
use crate::base::full_value::FullValue;
use crate::base::op::BitOp;
use crate::base::watch::WatchedVersion;

fn look(store: &mut Store, now: UnixMs) -> WatchedVersion {
    let (text, reported) = run(store, &op("k", OpKind::Look, ""), now);
    assert!(reported.is_none());
    WatchedVersion::from_text(text.trim_matches('"').as_bytes()).expect("valid watch reply")
}

fn is_unchanged(store: &mut Store, since: WatchedVersion, now: UnixMs) -> bool {
    let (reply, reported) = run(store, &op("k", OpKind::Unchanged { since }, ""), now);
    assert!(reported.is_none());
    // A failed check skips all remaining operations.
    assert_eq!(store.take_skip() == usize::MAX, reply == "0");
    assert_eq!(store.take_skip(), 0, "the skip count is reset");
    reply == "1"
}

#[test]
fn a_key_has_changed_when_anything_was_written_to_it() {
    let until = Expiry::Until(ExpiryTime::In(1_000));
    for (act, value, changes) in [
        (OpKind::Get, "", false),
        (OpKind::Touch, "", false),
        (OpKind::Persist, "", false),
        (set(Expiry::Clear, When::Absent, SetReply::Flag), "w", false),
        (OpKind::SetRange { offset: 9 }, "", false),
        // The same value is a change, as in Redis.
        (plain_set(), "v", true),
        (OpKind::Append, "", true),
        (OpKind::GetEx { expiry: until }, "", true),
        (OpKind::Delete, "", true),
    ] {
        let mut store = store();
        put(&mut store, "k", "v", T0);
        let since = look(&mut store, T0);
        assert!(since.live && is_unchanged(&mut store, since, T0));
        run(&mut store, &op("k", act, value), T0);
        assert_eq!(is_unchanged(&mut store, since, T0), !changes, "{act:?}");
    }
}

#[test]
fn watch_detects_creation_even_after_delete() {
    for (replicated, flushed) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut store = store_of(1, 0, true);
        store.set_replicated(replicated);
        let since = look(&mut store, T0);
        put(&mut store, "k", "v", T0);
        if flushed {
            store.flush(Partition::of(b"k"), T0);
        } else {
            run(&mut store, &op("k", OpKind::Delete, ""), T0);
        }
        assert!(!is_unchanged(&mut store, since, T0), "{replicated} {flushed}");
        let since = look(&mut store, T0);
        store.flush(Partition::of(b"k"), T0);
        assert!(is_unchanged(&mut store, since, T0), "{replicated} {flushed}");
        // A write with an expiry time in the past still counts as a change.
        let over = set(Expiry::Until(ExpiryTime::At(1)), When::Always, SetReply::Done);
        run(&mut store, &op("k", over, "v"), T0);
        assert!(!is_unchanged(&mut store, since, T0), "{replicated} {flushed}");
    }
    let mut store = store();
    let since = look(&mut store, T0);
    run(&mut store, &op("k", OpKind::Delete, ""), T0);
    run(&mut store, &op("k", OpKind::Get, ""), T0);
    assert!(!since.live && is_unchanged(&mut store, since, T0));
    put(&mut store, "k", "v", T0);
    assert!(!is_unchanged(&mut store, since, T0));
    run(&mut store, &op("k", OpKind::Delete, ""), T0);
    assert!(!is_unchanged(&mut store, since, T0));
    let deleted = look(&mut store, T0);
    assert!(is_unchanged(&mut store, deleted, T0));
}

#[test]
fn expiry_is_a_change_only_if_watched_while_live() {
    for replicated in [true, false] {
        let mut store = store_of(1, 0, true);
        store.set_replicated(replicated);
        let until = set(Expiry::Until(ExpiryTime::In(100)), When::Always, SetReply::Done);
        run(&mut store, &op("k", until, "v"), T0);
        let before = look(&mut store, T0);
        assert!(is_unchanged(&mut store, before, T0 + 99));
        let after = look(&mut store, T0 + 100);
        assert!(!after.live && is_unchanged(&mut store, after, T0 + 200));
        assert!(!is_unchanged(&mut store, before, T0 + 200));
        put(&mut store, "k", "w", T0 + 300);
        assert!(!is_unchanged(&mut store, after, T0 + 300));
    }
}

#[test]
fn failed_condition_sets_skip_count() {
    let mut store = store();
    let absent = op("k", OpKind::Absent { skip: 3 }, "");
    assert_eq!((run(&mut store, &absent, T0).0.as_str(), store.take_skip()), ("1", 0));
    put(&mut store, "k", "v", T0);
    assert_eq!((run(&mut store, &absent, T0).0.as_str(), store.take_skip()), ("0", 3));
}

/// Executes a step and returns its reply and the number of operations to skip.
fn step(store: &mut Store, key: &str, act: OpKind) -> (String, usize) {
    let (reply, _) = run(store, &op(key, act, ""), T0);
    (reply, store.take_skip())
}

#[test]
fn copy_preserves_expiry_and_flags() {
    let mut store = store();
    let until = Expiry::Until(ExpiryTime::In(5_000));
    let act = OpKind::Set { expiry: until, when: When::Always, answer: SetReply::Done, flags: 7 };
    run(&mut store, &op("from", act, "value"), T0);
    put(&mut store, "to", "other", T0);
    assert_eq!(step(&mut store, "from", OpKind::Load { skip: 2 }), ("1".into(), 0));
    assert_eq!(step(&mut store, "to", OpKind::Unload { skip: 0 }), ("5".into(), 0));
    let of = |key: &str| store.peek_owned(key.as_bytes()).expect("it is there").body;
    assert_eq!(of("to"), of("from"));
    assert_eq!(of("to"), Body::Live { value: "value".into(), deadline: Some(T0 + 5_000), marks: ItemMetadata::of(7) });
    assert_eq!(step(&mut store, "to", OpKind::Unload { skip: 0 }), ("nil".into(), 0), "no value is loaded");
    assert_eq!(step(&mut store, "none", OpKind::Load { skip: 2 }), ("0".into(), 2));
    check_accounts(&mut store);
}

#[test]
fn a_large_value_is_shared_by_its_copies() {
    let mut store = store();
    let large = "x".repeat(LARGE_VALUE_BYTES);
    put(&mut store, "from", &large, T0);
    step(&mut store, "from", OpKind::Load { skip: 0 });
    step(&mut store, "to", OpKind::Unload { skip: 0 });
    let value = |key: &str| match store.peek_owned(key.as_bytes()).expect("it is there").body {
        Body::Live { value, .. } => value,
        Body::Tombstone => panic!("deleted"),
    };
    assert_eq!(value("from").as_ptr(), value("to").as_ptr());
}

#[test]
fn out_of_memory_copy_preserves_source() {
    let mut store = store_of(1, 40_000, false);
    put(&mut store, "from", &"x".repeat(25_000), T0);
    assert_eq!(step(&mut store, "from", OpKind::Load { skip: 2 }).0, "1");
    let (reply, skip) = step(&mut store, "to", OpKind::Unload { skip: 1 });
    assert!(reply.starts_with("-OOM") && skip == 1, "{reply} {skip}");
    assert_eq!(get(&mut store, "from", T0).len(), 25_002);
}

#[test]
fn bitop_combines_values_and_deletes_empty_result() {
    let mut store = store();
    put(&mut store, "a", "\x0f\x3c", T0);
    put(&mut store, "b", "\x3c", T0);
    run(&mut store, &op("to", set(Expiry::Until(ExpiryTime::In(9_000)), When::Always, SetReply::Done), "old"), T0);
    for (key, act, reply) in [
        ("a", OpKind::Fold(BitOp::And), "2"),
        ("b", OpKind::Fold(BitOp::And), "2"),
        ("to", OpKind::Unload { skip: 0 }, "2"),
        ("to", OpKind::Get, "\"\x0c\0\""),
        ("to", OpKind::Ttl { ms: true, absolute: false }, "-1"),
        ("none", OpKind::Fold(BitOp::Or), "0"),
        ("to", OpKind::Unload { skip: 0 }, "0"),
        ("to", OpKind::Exists, "0"),
        ("none", OpKind::Fold(BitOp::Not), "0"),
        ("to", OpKind::Unload { skip: 0 }, "0"),
    ] {
        assert_eq!(step(&mut store, key, act).0, reply, "{key} {act:?}");
    }
    // A value loaded by another command is not a `BITOP` operand.
    step(&mut store, "a", OpKind::Load { skip: 0 });
    assert_eq!(step(&mut store, "b", OpKind::Fold(BitOp::Or)).0, "1");
    store.clear_register();
    assert_eq!(step(&mut store, "to", OpKind::Unload { skip: 0 }).0, "nil");
}

#[test]
fn whole_value_includes_metadata() {
    let mut store = store();
    let until = Expiry::Until(ExpiryTime::In(5_000));
    let act = OpKind::Set { expiry: until, when: When::Always, answer: SetReply::Done, flags: 7 };
    run(&mut store, &op("k", act, "value"), T0);
    let seen = look(&mut store, T0);
    let (text, _) = run(&mut store, &op("k", OpKind::Whole, ""), T0);
    let whole = FullValue::from_bytes(&Bytes::from(text.trim_matches('"').to_owned())).expect("it reads back");
    assert_eq!(whole, FullValue { seen, deadline: Some(T0 + 5_000), flags: 7, value: "value".into() });
    assert_eq!(run(&mut store, &op("none", OpKind::Whole, ""), T0).0, "nil");
}
