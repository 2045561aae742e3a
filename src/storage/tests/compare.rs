//! Tests that replica comparison finds exactly the divergent keys, uses little traffic and tolerates interruption.

use super::*;
use crate::base::test_cases::cases;
use crate::protocol::native::{SUM_BYTES, Scope, divergent_indices};
use crate::storage::table::stable_hash;

/// The result and cost of a comparison.
#[derive(Debug, Default)]
struct Comparison {
    /// Estimated bytes exchanged.
    bytes: usize,
    /// Number of requests.
    requests: usize,
    /// Keys that differed.
    differing: Vec<Differing>,
}

fn scope(salt: u32) -> Scope {
    Scope { salt, above: Version::ZERO }
}

/// Runs one request and returns the divergent keys that it finds.
fn step(
    a: &mut Store,
    b: &mut Store,
    p: Partition,
    scope: Scope,
    job: Job,
    walk: &mut Walk,
    comparison: &mut Comparison,
) -> Vec<Differing> {
    comparison.requests += 1;
    match job {
        Job::Sums(ranges) => {
            let ours = a.range_digests(p, scope, &ranges, T0);
            let theirs = b.range_digests(p, scope, &ranges, T0);
            let (compared, apart) = divergent_indices(&ours.sums, &theirs.sums);
            comparison.bytes += ours.sums.len() + 2 * ranges.count() + 2 * apart.len();
            let each = ours.entries * SUM_BYTES / ours.sums.len();
            walk.compared(&ranges, compared, &apart, each).unwrap();
            vec![]
        }
        Job::List(ranges, from) => {
            let page = a.fingerprints(p, scope, &ranges, from, T0);
            let found = b.unmatched(p, scope, &ranges, (from, page.end), &page.prints, T0);
            let named = found.entries.iter().map(|(key, _)| key.len() + 14).sum::<usize>();
            comparison.bytes += page.prints.len() + 2 * ranges.count() + 2 * found.lacking.len() + named;
            assert!(page.entries.len() <= SYNC_ENTRIES_PER_FRAME && found.entries.len() <= SYNC_ENTRIES_PER_FRAME);
            let end = found.end;
            let differing = pair(&page, found);
            walk.listed(ranges, from, end).unwrap();
            differing
        }
    }
}

/// Compares and repairs two replicas, up to a limit on requests.
fn compare(a: &mut Store, b: &mut Store, p: Partition, scope: Scope, requests_max: usize) -> Comparison {
    let mut comparison = Comparison::default();
    let mut walk = Walk::new(scope);
    while let Some(job) = walk.next_job().filter(|_| comparison.requests < requests_max) {
        let differing = step(a, b, p, scope, job, &mut walk, &mut comparison);
        for Differing { key, ours, theirs } in &differing {
            assert_eq!((a.peek(key).map(|e| e.version), b.peek(key).map(|e| e.version)), (*ours, *theirs));
            let (from, to) = if ours > theirs { (&mut *a, &mut *b) } else { (&mut *b, &mut *a) };
            let entry = from.peek_owned(key).unwrap();
            assert_eq!(to.apply(key, &entry, T0), Applied::Newer);
        }
        comparison.differing.extend(differing);
    }
    comparison
}

fn version(time: u64) -> Version {
    Version { time: (T0 << 16) + time, origin: 1 }
}

fn value(time: u64) -> Entry {
    Entry {
        version: version(time),
        body: Body::Live { value: vec![b'v'; 10].into(), deadline: None, marks: ItemMetadata::default() },
    }
}

fn key(n: u32) -> String {
    format!("{{t}}{n}")
}

/// Two replicas with the same `count` keys of one partition.
fn equals(count: u32) -> (Store, Store, Partition) {
    let mut a = store();
    let mut b = store_of(2, 0, true);
    b.set_replicated(true);
    for store in [&mut a, &mut b] {
        for n in 0..count {
            store.apply(key(n).as_bytes(), &value(1), T0);
        }
    }
    (a, b, Partition::of(b"t"))
}

fn assert_equal(a: &mut Store, b: &mut Store, p: Partition) {
    assert_eq!(a.partition_digest(p), b.partition_digest(p));
    assert_eq!(compare(a, b, p, scope(9), 10).bytes, 16 * (SUM_BYTES + 2), "equal replicas need one request");
}

#[derive(Clone, Debug)]
struct Change {
    on_a: bool,
    key: u32,
    time: u64,
    deletes: bool,
}

fn changes(keys: u32) -> impl Strategy<Value = Vec<Change>> {
    let one = (any::<bool>(), 0..keys, 2..9u64, any::<bool>());
    let one =
        one.prop_map(|(on_a, key, time, deletes)| Change { on_a, key, time: time * 2 + u64::from(on_a), deletes });
    prop::collection::vec(one, 0..80)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(128)))]

    /// Keys may exist on one replica or both, and either replica may be empty.
    #[test]
    fn replicas_converge_despite_interruptions(
        (count_a, count_b) in (0..600u32, 0..600u32),
        changes in changes(800),
        interrupted_after in prop::collection::vec(0..20usize, 0..4),
        salt: u32,
    ) {
        let mut a = store();
        let mut b = store_of(2, 0, true);
        b.set_replicated(true);
        for (store, count) in [(&mut a, count_a), (&mut b, count_b)] {
            for n in 0..count {
                store.apply(key(n).as_bytes(), &value(1), T0);
            }
        }
        for Change { on_a, key: n, time, deletes } in &changes {
            let entry = if *deletes { Entry { body: Body::Tombstone, ..value(*time) } } else { value(*time) };
            if *on_a { &mut a } else { &mut b }.apply(key(*n).as_bytes(), &entry, T0);
        }
        let p = Partition::of(b"t");
        let versions = |store: &Store| (0..800).map(|n| store.version(key(n).as_bytes())).collect::<Vec<_>>();
        let before_a = versions(&a);
        let before_b = versions(&b);
        let truth = before_a.iter().zip(&before_b).map(|(a, b)| *a.max(b)).collect::<Vec<_>>();
        let mut found = 0;
        for requests in interrupted_after {
            found += compare(&mut a, &mut b, p, scope(salt), requests).differing.len();
        }
        found += compare(&mut a, &mut b, p, scope(salt.wrapping_add(1)), usize::MAX).differing.len();
        prop_assert_eq!(found, before_a.iter().zip(&before_b).filter(|(a, b)| a != b).count(), "each once");
        prop_assert_eq!(versions(&a), truth.clone());
        prop_assert_eq!(versions(&b), truth);
        assert_equal(&mut a, &mut b, p);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn traffic_is_proportional_to_difference() {
    for count in [1_000, 100_000] {
        let (mut a, mut b, p) = equals(count);
        for differing in [1u32, 10, 100] {
            for n in 0..differing {
                b.apply(key(n * (count / differing)).as_bytes(), &value(u64::from(differing) + 1), T0);
            }
            let comparison = compare(&mut a, &mut b, p, scope(differing), usize::MAX);
            assert_eq!(comparison.differing.len(), differing as usize);
            let bytes_max = 16 * (SUM_BYTES + 2) + 450 * differing as usize;
            assert!(comparison.bytes < bytes_max, "{count} keys, {differing} differ: {} bytes", comparison.bytes);
            assert_equal(&mut a, &mut b, p);
        }
    }
}

#[test]
fn empty_replica_receives_each_key_once() {
    for empty_asks in [true, false] {
        let (full, mut empty, p) = equals(9_000);
        empty.drop_partition(p);
        let (mut a, mut b) = if empty_asks { (empty, full) } else { (full, empty) };
        let comparison = compare(&mut a, &mut b, p, scope(1), usize::MAX);
        assert_eq!(comparison.differing.len(), 9_000);
        assert_eq!((a.len_of(p), b.len_of(p)), (9_000, 9_000));
        assert_equal(&mut a, &mut b, p);
    }
}

#[test]
fn hashes_depend_on_salt() {
    let (mut a, _, p) = equals(1);
    let ranges = Ranges::new(0, vec![0]).unwrap();
    let sums = |store: &mut Store, salt| store.range_digests(p, scope(salt), &ranges, T0).sums;
    let prints = |store: &Store, salt| store.fingerprints(p, scope(salt), &ranges, 0, T0).prints;
    assert_ne!(sums(&mut a, 1), sums(&mut a, 2));
    assert_ne!(prints(&a, 1), prints(&a, 2));
    assert_eq!((sums(&mut a, 1).len(), prints(&a, 1).len()), (SUM_BYTES, SUM_BYTES));
}

#[test]
fn evicted_keys_are_not_repaired() {
    let (mut a, mut b, p) = equals(2_000);
    let newest = version(1);
    for store in [&mut a, &mut b] {
        store.advance_watermark(p, newest, T0);
        assert!(!store.is_unsettled(p));
    }
    // The replicas evict different keys, then one key is rewritten.
    for n in 0..500 {
        for (store, n) in [(&mut a, n), (&mut b, n + 700)] {
            let version = store.version(key(n).as_bytes());
            store.purge_stale(key(n).as_bytes(), version);
        }
    }
    b.apply(key(3).as_bytes(), &value(5), T0);
    assert!(b.is_unsettled(p) && a.partition_digest(p) != b.partition_digest(p));
    let recent = Scope { salt: 1, above: newest };
    let comparison = compare(&mut a, &mut b, p, recent, usize::MAX);
    let found = Differing { key: key(3).into(), ours: None, theirs: Some(version(5)) };
    assert_eq!((comparison.differing, a.len_of(p)), (vec![found], 1_501));
    assert!(comparison.bytes < 60, "{}", comparison.bytes);
    assert_eq!(compare(&mut a, &mut b, p, recent, usize::MAX).bytes, SUM_BYTES + 2);
}

#[test]
fn tombstones_below_watermark_are_ignored() {
    let (mut a, mut b, p) = equals(100);
    let tombstone = Entry { body: Body::Tombstone, ..value(3) };
    a.apply(key(1).as_bytes(), &tombstone, T0);
    b.apply(key(1).as_bytes(), &tombstone, T0);
    // Both replicas may collect the tombstone, but only one does.
    for store in [&mut a, &mut b] {
        store.advance_watermark(p, version(3), T0);
    }
    a.tick(T0);
    assert_eq!((a.tombstones(), b.tombstones()), (0, 1));
    assert_eq!(compare(&mut a, &mut b, p, scope(1), usize::MAX).differing, []);
}

#[test]
fn queries_are_bounded_and_resumable() {
    let (mut a, _, p) = equals(40_000);
    let quarter = Ranges::new(8, (0..64).collect()).unwrap();
    let all = Ranges::new(8, (0..256).collect()).unwrap();
    let summed =
        |store: &mut Store, ranges: &Ranges| store.range_digests(p, scope(1), ranges, T0).sums.len() / SUM_BYTES;
    let first = summed(&mut a, &all);
    assert!(first > 0 && first < 128, "{first}");
    assert_eq!(summed(&mut a, &all.after(first).unwrap()), first.min(256 - first), "segments are of equal size here");
    // Sparse ranges list few keys but scan many segments.
    let sparse = Ranges::new(20, (0..256).map(|n| n << 12).collect()).unwrap();
    let page = a.fingerprints(p, scope(1), &sparse, 0, T0);
    assert!(page.end.is_some() && page.entries.len() < 64);
    let found = a.unmatched(p, scope(1), &sparse, (0, None), &[], T0);
    assert_eq!(found.end, page.end);
    let pages = std::iter::successors(Some(a.fingerprints(p, scope(1), &quarter, 0, T0)), |page| {
        page.end.map(|from| a.fingerprints(p, scope(1), &quarter, from, T0))
    });
    let listed: Vec<Bytes> = pages.flat_map(|page| page.entries).map(|(key, _)| key).collect();
    let expected = (0..40_000).map(key).filter(|key| stable_hash(key.as_bytes()) >> 62 == 0).count();
    assert_eq!(listed.len(), expected);
    assert!(listed.is_sorted_by_key(|key| stable_hash(key)));
}
