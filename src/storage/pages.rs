//! Partition-wide reads: scans, key listing, random keys and digests.

use bytes::Bytes;

use super::observers::PartitionDigest;
use super::store::Store;
use super::table::{PackedRef, Segment, Table, WalkCursor, first_hash_at, position_of, stable_hash};
use crate::base::hlc::UnixMs;
use crate::base::slot::Partition;
use crate::base::{database, glob};
use crate::protocol::key_query::{Action, KeyQuery};

/// A page of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPage {
    /// The matching keys.
    pub keys: Vec<Bytes>,
    /// Where the next page starts, below 2^48; `None` when this was the last.
    pub next: Option<u64>,
    /// Number of keys examined, matching or not.
    pub looked: usize,
}

/// Minimum keys examined per page, since every page costs a full segment scan.
const SCAN_KEYS_MIN: usize = 128;

/// The work of one [`Store::walk`], in keys. It takes a few milliseconds.
const WALK_KEYS: usize = 16 * 1024;
/// A key adds one unit of work per this many bytes of its name.
const BYTES_PER_KEY: usize = 64;

fn selects(query: KeyQuery<'_>, entry: PackedRef<'_>) -> bool {
    let (database, key) = database::split(entry.key());
    let has_type = match query.action {
        Action::ListType(name) => name == entry.collection_type().map_or("string", |kind| kind.name()),
        _ => true,
    };
    database == query.database && has_type && (query.glob == b"*" || glob::matches(query.glob, key))
}

impl Store {
    /// Examines about `count` keys from `position` (initially 0) and returns those matching `pattern`. A full scan
    /// returns every key that exists throughout it.
    pub fn scan(
        &self,
        partition: Partition,
        position: u64,
        count: usize,
        pattern: Option<&[u8]>,
        now: UnixMs,
    ) -> KeyPage {
        let query = KeyQuery::decode(pattern.unwrap_or(b"*"));
        if self.count_in(query.database, partition).keys == 0 {
            return KeyPage { keys: Vec::new(), next: None, looked: 0 };
        }
        let page = self.table(partition).page_of(
            first_hash_at(position),
            u64::MAX,
            count.max(SCAN_KEYS_MIN),
            Segment::iter_own,
        );
        let live = page.held.iter().filter(|held| held.live && held.packed.is_visible(now));
        let keys = live.filter(|held| selects(query, held.packed)).map(|held| held.packed.key());
        let keys = keys.filter(|key| !self.is_stale_copy(key)).map(Bytes::copy_from_slice).collect();
        KeyPage { keys, next: page.next.map(position_of), looked: page.held.len() }
    }

    /// Appends every key of a partition that matches.
    pub fn keys(&self, partition: Partition, pattern: &[u8], now: UnixMs, out: &mut Vec<Bytes>) {
        let query = KeyQuery::decode(pattern);
        for segment in self.table(partition).segments().iter().filter(|s| s.count(query.database).keys > 0) {
            let live = segment.iter().filter(|live| live.is_visible(now) && selects(query, *live));
            out.extend(live.map(PackedRef::key).map(Bytes::copy_from_slice));
        }
    }

    /// Visits some segments of the selected partitions, with their values and tombstones. Returns where to continue.
    pub(super) fn walk<'s>(
        &'s self,
        among: impl Fn(Partition) -> bool,
        (first, first_hash): WalkCursor,
        mut visit: impl FnMut(PackedRef<'s>, bool),
    ) -> Option<WalkCursor> {
        let mut work = 0;
        for partition in self.partitions().filter(|partition| *partition >= first && among(*partition)) {
            let from = if partition == first { first_hash } else { 0 };
            for (segment, lowest, _) in self.table(partition).segments_from(from) {
                if work >= WALK_KEYS {
                    return Some((partition, lowest));
                }
                // A flush may have joined the segments since the previous step.
                let is_new = |entry: PackedRef<'_>| lowest >= from || stable_hash(entry.key()) >= from;
                for (entry, is_live) in segment.iter_own().filter(|(entry, _)| is_new(*entry)) {
                    work += 1 + entry.key().len() / BYTES_PER_KEY;
                    visit(entry, is_live);
                }
            }
        }
        None
    }

    /// Like [`Self::keys`], for one step of a walk through several partitions.
    pub(crate) fn keys_from(
        &self,
        among: impl Fn(Partition) -> bool,
        pattern: &[u8],
        from: WalkCursor,
        now: UnixMs,
    ) -> (Vec<Bytes>, Option<WalkCursor>) {
        let query = KeyQuery::decode(pattern);
        let mut keys = Vec::new();
        let among = |partition| among(partition) && self.count_in(query.database, partition).keys > 0;
        let next = self.walk(among, from, |entry, is_live| {
            if is_live && entry.is_visible(now) && selects(query, entry) && !self.is_stale_copy(entry.key()) {
                keys.push(Bytes::copy_from_slice(entry.key()));
            }
        });
        (keys, next)
    }

    /// Picks a live key, about uniformly, from the partitions selected by `among`. `draw` is a random number.
    pub fn random_key(&self, among: impl Fn(Partition) -> bool, draw: u64, now: UnixMs) -> Option<Bytes> {
        self.random_key_in(0, among, draw, now)
    }

    pub(crate) fn random_key_in(
        &self,
        database: u8,
        among: impl Fn(Partition) -> bool,
        draw: u64,
        now: UnixMs,
    ) -> Option<Bytes> {
        let len = |segment: &Segment| segment.count(database).keys;
        let tables = self.partitions().filter(|p| among(*p)).map(|p| self.table(p));
        let segments: Vec<&Segment> = tables.flat_map(Table::segments).filter(|s| len(s) > 0).collect();
        let live: usize = segments.iter().map(|segment| len(segment)).sum();
        let mut nth = (draw % (live as u64).max(1)) as usize;
        let start = segments.iter().position(|segment| {
            let here = nth < len(segment);
            nth -= if here { 0 } else { len(segment) };
            here
        })?;
        // Skip expired keys, wrapping around once.
        let around = segments[start..].iter().chain(&segments[..=start]);
        let entries =
            around.flat_map(|segment| segment.iter()).filter(|live| database::split(live.key()).0 == database);
        let mut keys = entries.skip(nth).filter(|live| live.is_visible(now));
        keys.next().map(|live| Bytes::copy_from_slice(live.key()))
    }

    /// Returns a partition's digest. It is built on first use and then maintained incrementally.
    pub fn partition_digest(&mut self, partition: Partition) -> PartitionDigest {
        let table = self.index(partition);
        self.data.digests.of_all(&self.data.tables, table).root(self.data.tables[table].flush_version)
    }
}
