//! Checks the names and order of keyspace events against redis-server 7.0.

use super::*;
use crate::base::item::{ItemOpKind, ItemOptions, Mode};
use crate::base::notify::Classes;
use crate::base::op::RenameStep;

fn noticing(replicated: bool) -> Store {
    let mut store = store_of(1, 0, true);
    store.set_replicated(replicated);
    store.set_event_classes(Classes::parse(b"KEAmn").unwrap());
    store
}

/// Drains the pending events, formatted as `event key`.
fn reported(store: &mut Store) -> String {
    let notices = store.take_events();
    let each = notices.iter().map(|n| format!("{} {}", n.event, String::from_utf8_lossy(&n.key)));
    each.collect::<Vec<_>>().join(", ")
}

#[test]
fn events_match_redis() {
    let soon = Expiry::Until(ExpiryTime::In(1_000));
    let past = Expiry::Until(ExpiryTime::At(1));
    let expire = |at| OpKind::Expire { at, when: ExpireWhen::default() };
    let with = |expiry, answer| set(expiry, When::Always, answer);
    let clear = Expiry::Clear;
    for (act, value, absent, present) in [
        (OpKind::Get, "", "keymiss k", ""),
        (OpKind::Look, "", "", ""),
        (plain_set(), "v", "new k, set k", "set k"),
        (with(soon, SetReply::Done), "v", "new k, set k, expire k", "set k, expire k"),
        (with(Expiry::Keep, SetReply::Done), "v", "new k, set k", "set k"),
        (with(clear, SetReply::Old), "v", "keymiss k, new k, set k", "set k"),
        (with(past, SetReply::Done), "v", "new k, set k, expire k, expired k", "set k, expire k, expired k"),
        (set(clear, When::Absent, SetReply::Flag), "v", "new k, set k", ""),
        (set(clear, When::Present, SetReply::Done), "v", "", "set k"),
        (with(clear, SetReply::Restored), "v", "new k, restore k", "new k, restore k"),
        (with(past, SetReply::Restored), "v", "", "del k"),
        (with(clear, SetReply::Copied), "v", "new k, copy_to k", "new k, copy_to k"),
        (with(clear, SetReply::Moved), "v", "new k, rename_to k", "new k, rename_to k"),
        (OpKind::GetDel, "", "keymiss k", "del k"),
        (OpKind::GetEx { expiry: Expiry::Keep }, "", "keymiss k", ""),
        (OpKind::GetEx { expiry: soon }, "", "keymiss k", "expire k"),
        (OpKind::GetEx { expiry: past }, "", "keymiss k", "del k"),
        (OpKind::Delete, "", "", "del k"),
        (OpKind::Renaming(RenameStep::Depart), "", "", "rename_from k"),
        (OpKind::Append, "x", "new k, append k", "append k"),
        (OpKind::SetRange { offset: 2 }, "x", "new k, setrange k", "setrange k"),
        (OpKind::SetRange { offset: 2 }, "", "", ""),
        (OpKind::Incr { by: 1 }, "", "new k, incrby k", "incrby k"),
        (OpKind::IncrFloat, "1", "new k, incrbyfloat k", "incrbyfloat k"),
        (OpKind::SetBit { at: 0, on: true }, "", "new k, setbit k", "setbit k"),
        (expire(ExpiryTime::In(5)), "", "", "expire k"),
        (expire(ExpiryTime::In(-5)), "", "", "del k"),
        (OpKind::Persist, "", "", ""),
    ] {
        for (replicated, is_there) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut store = noticing(replicated);
            if is_there {
                put(&mut store, "k", "5", T0);
                reported(&mut store);
            }
            run(&mut store, &op("k", act, value), T0);
            let expected = if is_there { present } else { absent };
            assert_eq!(reported(&mut store), expected, "{act:?} {replicated} {is_there}");
        }
    }
}

#[test]
fn multi_key_event_order_matches_redis() {
    let mut store = noticing(true);
    put(&mut store, "from", "v", T0);
    reported(&mut store);
    for (key, act) in [
        ("from", OpKind::Renaming(RenameStep::Load { skip: 2 })),
        ("to", OpKind::Renaming(RenameStep::Unload { skip: 1 })),
        ("from", OpKind::Renaming(RenameStep::Delete)),
    ] {
        run(&mut store, &op(key, act, ""), T0);
    }
    assert_eq!(reported(&mut store), "new to, rename_from from, rename_to to");
    for (key, act) in [("to", OpKind::Load { skip: 1 }), ("copy", OpKind::Unload { skip: 0 })] {
        run(&mut store, &op(key, act, ""), T0);
    }
    assert_eq!(reported(&mut store), "new copy, copy_to copy");
    for (key, act) in [("copy", OpKind::Fold(crate::base::op::BitOp::Or)), ("sum", OpKind::Unload { skip: 0 })] {
        run(&mut store, &op(key, act, ""), T0);
    }
    assert_eq!(reported(&mut store), "new sum, set sum");
    for (key, act) in [("none", OpKind::Fold(crate::base::op::BitOp::Or)), ("sum", OpKind::Unload { skip: 0 })] {
        run(&mut store, &op(key, act, ""), T0);
    }
    assert_eq!(reported(&mut store), "keymiss none, del sum");
}

#[test]
fn expiry_is_reported_once() {
    for finds in [OpKind::Get, plain_set(), OpKind::Delete] {
        for replicated in [false, true] {
            let mut store = noticing(replicated);
            run(&mut store, &op("k", set(Expiry::Until(ExpiryTime::In(5)), When::Always, SetReply::Done), "v"), T0);
            reported(&mut store);
            run(&mut store, &op("k", finds, "w"), T0 + 6);
            let events = reported(&mut store);
            assert!(events.starts_with("expired k"), "{finds:?}: {events}");
            store.tick(T0 + 5_000);
            assert_eq!(reported(&mut store), "", "{finds:?}");
        }
    }
    let mut store = noticing(true);
    run(&mut store, &op("k", set(Expiry::Until(ExpiryTime::In(5)), When::Always, SetReply::Done), "v"), T0);
    reported(&mut store);
    store.tick(T0 + 5_000);
    assert_eq!(reported(&mut store), "expired k", "active expiry");
}

#[test]
fn memcached_operations_emit_redis_events() {
    let terms = |terms: ItemOptions, data: &str| {
        let mut value = data.as_bytes().to_vec();
        terms.append_to(&mut value);
        value
    };
    let of = |mode| ItemOptions { mode, ..ItemOptions::default() };
    let until = ItemOptions { expiry: Expiry::Until(ExpiryTime::In(1_000)), ..ItemOptions::default() };
    for (act, value, absent, present) in [
        (ItemOpKind::Read, Vec::new(), "keymiss k", ""),
        (ItemOpKind::Store, terms(of(Mode::Set), "5"), "new k, set k", "set k"),
        (ItemOpKind::Store, terms(of(Mode::Add), "5"), "new k, set k", ""),
        (ItemOpKind::Store, terms(of(Mode::Append), "5"), "", "append k"),
        (ItemOpKind::Put, terms(until, "5"), "new k, set k, expire k", "set k, expire k"),
        (ItemOpKind::Touch, terms(until, ""), "", "expire k"),
        (ItemOpKind::Count, terms(ItemOptions { delta: 1, ..ItemOptions::default() }, ""), "", "incrby k"),
        (ItemOpKind::Remove, terms(ItemOptions::default(), ""), "", "del k"),
    ] {
        for is_there in [false, true] {
            let mut store = noticing(true);
            if is_there {
                put(&mut store, "k", "5", T0);
                reported(&mut store);
            }
            let act = OpKind::Item(act);
            run(&mut store, &Op { key: "k".into(), act, value: value.clone().into() }, T0);
            assert_eq!(reported(&mut store), if is_there { present } else { absent }, "{act:?} {is_there}");
        }
    }
}

#[test]
fn evictions_emit_events_but_merges_and_errors_do_not() {
    let mut store = noticing(true);
    let entry = put(&mut store_of(2, 0, true), "k", "v", T0);
    store.apply(b"k", &entry, T0);
    run(&mut store, &op("k", OpKind::Incr { by: 1 }, ""), T0);
    assert_eq!(reported(&mut store), "");
    let mut small = store_of(1, 100_000, true);
    small.set_event_classes(Classes::parse(b"Ke").unwrap());
    for n in 0..2_000 {
        put(&mut small, &format!("key {n}"), &"x".repeat(100), T0);
    }
    let evicted = small.counters().count(Counter::Evicted) as usize;
    let notices = small.take_events();
    assert!(evicted > 0 && notices.len() == evicted && notices.iter().all(|notice| notice.event == "evicted"));
}
