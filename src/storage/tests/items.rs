//! Checks item operations against memcached 1.6, and that they replicate.

use std::num::NonZeroU64;

use super::*;
use crate::base::item::{ItemOpKind, ItemOptions, ItemOutcome, ItemValue, Mode, Precondition};

/// An owned reply.
#[derive(Clone, Debug, Default, PartialEq)]
struct Seen {
    outcome: Option<ItemOutcome>,
    value: Option<Vec<u8>>,
    cas: u64,
    version: Version,
    marks: ItemMetadata,
    ttl_ms: Option<u64>,
    won: bool,
    was_hit: bool,
    len: u32,
    error: Option<String>,
}

impl ReplySink for Vec<Seen> {
    fn reply(&mut self, reply: ReplyRef<'_>) {
        self.push(match reply {
            ReplyRef::Item(item) => Seen {
                outcome: Some(item.outcome),
                value: item.value.as_ref().map(|value| match value {
                    ItemValue::Copied(bytes) => bytes.to_vec(),
                    ItemValue::Shared(bytes) => bytes.to_vec(),
                }),
                cas: crate::base::item::cas_unique(item.version, item.marks),
                version: item.version,
                marks: item.marks,
                ttl_ms: item.ttl_ms,
                won: item.won,
                was_hit: item.was_hit,
                len: item.len,
                error: None,
            },
            ReplyRef::Null => Seen::default(),
            other => Seen { error: Some(format!("{other:?}")), ..Seen::default() },
        });
    }
}

/// A store and a replica that receives all of its changes.
struct Pair {
    store: Store,
    other: Store,
    now: UnixMs,
}

impl Pair {
    fn new() -> Self {
        let mut other = store_of(2, 0, true);
        other.set_replicated(true);
        Self { store: store(), other, now: T0 }
    }

    fn execute(&mut self, act: ItemOpKind, data: &[u8], options: ItemOptions) -> Seen {
        let mut value = data.to_vec();
        if !data.is_empty() || options != ItemOptions::default() {
            options.append_to(&mut value);
        }
        let op = Op { key: Bytes::from_static(b"k"), act: OpKind::Item(act), value: value.into() };
        let mut seen = Vec::new();
        let mut reported = Vec::new();
        self.store.execute(&op, self.now, &mut seen, &mut |_, entry| reported.push(entry.to_entry()));
        assert!(seen.len() == 1 && reported.len() <= usize::from(act.writes()), "one answer, at most one change");
        if let Some(entry) = reported.pop() {
            self.other.apply(b"k", &entry, self.now);
            let live = |entry: EntryRef<'_>| matches!(entry.body, BodyRef::Live { .. });
            assert_eq!(self.store.peek(b"k").filter(|e| live(*e)), self.other.peek(b"k").filter(|e| live(*e)));
        }
        check_accounts(&mut self.store);
        seen.remove(0)
    }

    fn read(&mut self) -> Seen {
        self.execute(ItemOpKind::Read, b"", ItemOptions::default())
    }

    fn outcome(&mut self, act: ItemOpKind, data: &[u8], options: ItemOptions) -> ItemOutcome {
        self.execute(act, data, options).outcome.expect("an item's answer")
    }
}

fn in_seconds(seconds: i64) -> Expiry {
    Expiry::Until(ExpiryTime::In(seconds * 1_000))
}

fn options() -> ItemOptions {
    ItemOptions::default()
}

#[test]
fn modes_and_conditions_store_as_memcached_does() {
    use ItemOutcome::{Created, Differs, Done, Missing, NotStored};
    let mut pair = Pair::new();
    let store = |mode| ItemOptions { mode, ..options() };
    for mode in [Mode::Replace, Mode::Append, Mode::Prepend] {
        assert_eq!(pair.outcome(ItemOpKind::Store, b"v", store(mode)), NotStored);
    }
    let only = |cas| ItemOptions { only: Some(Precondition::Cas(cas)), ..options() };
    assert_eq!(pair.outcome(ItemOpKind::Store, b"v", only(1)), Missing);
    assert_eq!(pair.outcome(ItemOpKind::Store, b"b", ItemOptions { flags: 7, ..store(Mode::Add) }), Created);
    assert_eq!(pair.outcome(ItemOpKind::Store, b"v", store(Mode::Add)), NotStored);
    assert_eq!(pair.outcome(ItemOpKind::Store, b"c", store(Mode::Append)), Done);
    assert_eq!(pair.outcome(ItemOpKind::Store, b"a", store(Mode::Prepend)), Done);
    let seen = pair.read();
    assert_eq!((seen.value.as_deref(), seen.marks.flags, seen.len), (Some(&b"abc"[..]), 7, 3));
    assert_eq!(pair.outcome(ItemOpKind::Store, b"x", only(seen.cas + 1)), Differs);
    assert_eq!(pair.outcome(ItemOpKind::Store, b"x", only(0)), Differs);
    let stored = pair.execute(ItemOpKind::Store, b"x", only(seen.cas));
    assert!(stored.outcome == Some(Done) && stored.cas != seen.cas && stored.cas == pair.read().cas);
    let version = |version| ItemOptions { only: Some(Precondition::Version(version)), ..options() };
    assert_eq!(pair.outcome(ItemOpKind::Store, b"y", version(seen.version)), Differs);
    assert_eq!(pair.outcome(ItemOpKind::Store, b"y", version(stored.version)), Done);
    assert_eq!(pair.outcome(ItemOpKind::Remove, b"", version(stored.version)), Differs);
    let now = pair.read().version;
    assert_eq!(pair.outcome(ItemOpKind::Remove, b"", version(now)), Done);
    assert_eq!(pair.outcome(ItemOpKind::Remove, b"", version(now)), Missing);
    assert_eq!(pair.read(), Seen::default());
    let vivify = ItemOptions { vivify: Some(in_seconds(9)), ..store(Mode::Append) };
    assert_eq!(pair.outcome(ItemOpKind::Store, b"made", vivify), Created);
    assert_eq!(pair.read().ttl_ms, Some(9_000));
    let short = ItemOptions { bytes_max: 5, ..store(Mode::Append) };
    assert_eq!(pair.outcome(ItemOpKind::Store, b"ab", short), NotStored);
}

#[test]
fn put_answers_the_version_it_wrote_and_takes_a_cas_unique() {
    let mut pair = Pair::new();
    let put = pair.execute(ItemOpKind::Put, b"v", ItemOptions { flags: 1, expiry: in_seconds(5), ..options() });
    let seen = pair.read();
    assert_eq!((put.version, put.cas, seen.ttl_ms), (seen.version, seen.cas, Some(5_000)));
    pair.execute(ItemOpKind::Put, b"v", ItemOptions { cas: NonZeroU64::new(77), ..options() });
    assert_eq!((pair.read().cas, pair.read().ttl_ms), (77, None));
    let older = |cas| ItemOptions { only: Some(Precondition::Cas(cas)), stale: true, ..options() };
    assert_eq!(pair.outcome(ItemOpKind::Store, b"w", older(78)), ItemOutcome::Differs);
    assert_eq!(pair.outcome(ItemOpKind::Store, b"w", older(76)), ItemOutcome::Done);
    assert!(pair.read().marks.is_stale);
    pair.execute(ItemOpKind::Put, b"gone", ItemOptions { expiry: in_seconds(-1), ..options() });
    assert_eq!(pair.read(), Seen::default());
}

#[test]
fn stale_item_has_one_recache_winner_until_set() {
    let mut pair = Pair::new();
    pair.execute(ItemOpKind::Put, b"v", ItemOptions { expiry: in_seconds(100), ..options() });
    let before = pair.read().cas;
    assert_eq!(pair.outcome(ItemOpKind::Remove, b"", ItemOptions { stale: true, ..options() }), ItemOutcome::Done);
    let touch = ItemOptions { expiry: in_seconds(100), ..options() };
    assert!(!pair.execute(ItemOpKind::Touch, b"", touch).won, "a touch does not win the recache token");
    let first = pair.execute(ItemOpKind::Fetch, b"", options());
    assert!(first.won && first.marks.is_stale && !first.marks.is_promised && first.cas != before);
    let second = pair.execute(ItemOpKind::Fetch, b"", options());
    assert!(!second.won && second.marks.is_stale && second.marks.is_promised);
    assert_eq!((second.cas, second.ttl_ms), (first.cas, Some(100_000)), "winning preserves CAS and TTL");
    assert_eq!((first.was_hit, second.was_hit), (true, true));
    // A CAS value from before the invalidation stores a stale item. The current one stores a fresh item.
    let late = ItemOptions { only: Some(Precondition::Cas(before)), stale: true, ..options() };
    assert_eq!(pair.outcome(ItemOpKind::Store, b"late", late), ItemOutcome::Done);
    let seen = pair.read();
    assert!(seen.marks.is_stale && seen.marks.is_promised && seen.ttl_ms == Some(100_000));
    assert_eq!(
        pair.outcome(ItemOpKind::Store, b"w", ItemOptions { only: Some(Precondition::Cas(first.cas)), ..options() }),
        ItemOutcome::Differs
    );
    assert_eq!(
        pair.outcome(ItemOpKind::Store, b"w", ItemOptions { only: Some(Precondition::Cas(seen.cas)), ..options() }),
        ItemOutcome::Done
    );
    assert_eq!(pair.read().marks, ItemMetadata::default());
}

#[test]
fn vivify_and_early_recache_have_one_winner() {
    let mut pair = Pair::new();
    assert_eq!(pair.execute(ItemOpKind::Fetch, b"", options()), Seen::default());
    let vivify = ItemOptions { vivify: Some(in_seconds(30)), ..options() };
    let made = pair.execute(ItemOpKind::Fetch, b"", vivify);
    assert!(made.won && made.outcome == Some(ItemOutcome::Created) && made.value.as_deref() == Some(b""));
    let again = pair.execute(ItemOpKind::Fetch, b"", vivify);
    assert!(!again.won && again.marks.is_promised && again.ttl_ms == Some(30_000));
    pair.execute(ItemOpKind::Put, b"v", ItemOptions { expiry: in_seconds(30), ..options() });
    let recache = |seconds: i64| ItemOptions { recache: Some(ExpiryTime::In(seconds * 1_000)), ..options() };
    assert!(!pair.execute(ItemOpKind::Fetch, b"", recache(30)).won);
    pair.now += 500;
    assert!(!pair.execute(ItemOpKind::Fetch, b"", recache(30)).won, "half a second is a whole one to memcached");
    pair.now += 500;
    assert!(pair.execute(ItemOpKind::Fetch, b"", recache(30)).won);
    assert!(!pair.execute(ItemOpKind::Fetch, b"", recache(60)).won);
}

#[test]
fn a_touch_changes_the_deadline_and_not_the_cas_unique() {
    let mut pair = Pair::new();
    pair.execute(ItemOpKind::Put, b"v", ItemOptions { flags: 3, ..options() });
    let before = pair.read();
    let touched = pair.execute(ItemOpKind::Fetch, b"", ItemOptions { expiry: in_seconds(50), bare: true, ..options() });
    assert_eq!((touched.value, touched.ttl_ms, touched.cas), (None, None, before.cas));
    assert_ne!(touched.version, before.version);
    let after = pair.read();
    assert_eq!((after.ttl_ms, after.cas, after.marks.flags), (Some(50_000), before.cas, 3));
    pair.execute(ItemOpKind::Fetch, b"", ItemOptions { expiry: Expiry::Clear, ..options() });
    assert_eq!(pair.read().ttl_ms, None);
    assert_eq!(pair.execute(ItemOpKind::Fetch, b"", ItemOptions { expiry: in_seconds(-1), ..options() }).len, 1);
    assert_eq!(pair.read(), Seen::default());
}

#[test]
fn counters_count_as_memcached_does() {
    use ItemOutcome::{Created, Differs, Done, Missing, NotNumber};
    let mut pair = Pair::new();
    let by = |delta, down| ItemOptions { delta, down, ..options() };
    assert_eq!(pair.outcome(ItemOpKind::Count, b"", by(1, false)), Missing);
    let made =
        pair.execute(ItemOpKind::Count, b"", ItemOptions { vivify: Some(in_seconds(9)), initial: 100, ..options() });
    assert_eq!((made.outcome, made.value.as_deref()), (Some(Created), Some(&b"100"[..])));
    let down = pair.execute(ItemOpKind::Count, b"", by(1, true));
    assert_eq!((down.value.as_deref(), down.len), (Some(&b"99"[..]), 2));
    let seen = pair.read();
    assert_eq!((seen.value.as_deref(), seen.ttl_ms), (Some(&b"99 "[..]), Some(9_000)), "spaces up to the old length");
    assert_eq!(pair.execute(ItemOpKind::Count, b"", by(500, true)).value.as_deref(), Some(&b"0"[..]));
    assert_eq!(
        pair.execute(ItemOpKind::Count, b"", by(u64::MAX, false)).value.as_deref(),
        Some(u64::MAX.to_string().as_bytes())
    );
    assert_eq!(pair.execute(ItemOpKind::Count, b"", by(2, false)).value.as_deref(), Some(&b"1"[..]), "it wraps");
    assert_eq!(pair.read().len, 20);
    assert_eq!(
        pair.outcome(ItemOpKind::Count, b"", ItemOptions { only: Some(Precondition::Cas(5)), ..options() }),
        Differs
    );
    let same = ItemOptions { only: Some(Precondition::Cas(pair.read().cas)), cas: NonZeroU64::new(5), ..options() };
    assert_eq!(pair.outcome(ItemOpKind::Count, b"", same), Done);
    assert_eq!(pair.read().cas, 5);
    for bad in [&b""[..], b"x", b"1x", b"-1"] {
        pair.execute(ItemOpKind::Put, bad, options());
        assert_eq!(pair.outcome(ItemOpKind::Count, b"", by(1, false)), NotNumber, "{bad:?}");
    }
}

#[test]
fn a_stripped_item_keeps_its_place_and_its_cas_unique() {
    let mut pair = Pair::new();
    pair.execute(ItemOpKind::Put, b"value", ItemOptions { flags: 3, expiry: in_seconds(9), ..options() });
    let before = pair.read().cas;
    assert_eq!(pair.outcome(ItemOpKind::Remove, b"", ItemOptions { strip: true, ..options() }), ItemOutcome::Done);
    let seen = pair.read();
    assert_eq!((seen.len, seen.marks.flags, seen.ttl_ms, seen.cas), (0, 0, None, before));
}

#[test]
fn malformed_operation_is_rejected() {
    let mut store = store();
    let op =
        Op { key: Bytes::from_static(b"k"), act: OpKind::Item(ItemOpKind::Store), value: Bytes::from_static(b"\xff") };
    let mut seen: Vec<Seen> = Vec::new();
    store.execute(&op, T0, &mut seen, &mut |_, _| panic!("nothing changes"));
    assert!(seen[0].error.is_some());
}
