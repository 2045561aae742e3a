//! The siblings of one key with their dotted version vector, and the contexts that clients carry. See ADR 0032.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::base::encoding::Encoding;
use crate::base::entry::{Body, BodyRef, Entry, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::metadata::ItemMetadata;
use crate::protocol::record::{decode, encode};

const CONTEXT_BYTES_MAX: usize = 16 * 1024;

/// A set of writes: all up to `floor`, and those of each origin up to a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionVector {
    pub(crate) floor: Version,
    times: BTreeMap<u32, u64>,
}

impl VersionVector {
    pub(crate) fn latest(&self) -> impl Iterator<Item = Version> {
        self.times.iter().map(|(&origin, &time)| Version { time, origin })
    }

    fn contains(&self, dot: Version) -> bool {
        dot <= self.floor || self.times.get(&dot.origin).is_some_and(|time| dot.time <= *time)
    }

    pub(crate) fn includes(&self, other: &Self) -> bool {
        other.floor <= self.floor && other.latest().all(|dot| self.contains(dot))
    }

    pub(crate) fn add(&mut self, dot: Version) {
        if !self.contains(dot) {
            self.times.insert(dot.origin, dot.time);
        }
    }

    pub(crate) fn raise_floor(&mut self, floor: Version) {
        self.floor = self.floor.max(floor);
        self.times.retain(|&origin, &mut time| Version { time, origin } > floor);
    }
}

/// What a client has seen of one key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) seen: VersionVector,
    /// The siblings in `seen` that the client has not read.
    pub(crate) unread: Vec<Version>,
}

impl Context {
    pub(crate) fn covers(&self, dot: Version) -> bool {
        self.seen.contains(dot) && !self.unread.contains(&dot)
    }

    pub(crate) fn to_text(&self, key: &[u8]) -> String {
        let body = encode(self);
        URL_SAFE_NO_PAD.encode([&checksum(key, &body)[..], &body].concat())
    }

    pub(crate) fn parse(text: &str, key: &[u8]) -> Option<Self> {
        let bytes = (text.len() <= CONTEXT_BYTES_MAX).then(|| URL_SAFE_NO_PAD.decode(text))?.ok()?;
        let (sum, body) = bytes.split_first_chunk()?;
        (*sum == checksum(key, body)).then(|| decode(body))?
    }
}

/// The first byte is zero, so that a context never starts with `-` like a command-line option.
fn checksum(key: &[u8], body: &[u8]) -> [u8; 8] {
    (xxh3_64_with_seed(body, xxh3_64(key)) >> 8).to_be_bytes()
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Item {
    pub(crate) value: Bytes,
    pub(crate) deadline: Option<UnixMs>,
    pub(crate) marks: ItemMetadata,
}

/// The state of a causal key. A write that is in `seen` but not in `siblings` has been replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SiblingSet {
    pub(crate) seen: VersionVector,
    pub(crate) siblings: BTreeMap<Version, Item>,
}

impl SiblingSet {
    pub(crate) fn of(entry: EntryRef<'_>) -> Option<Self> {
        let BodyRef::Live { value, marks, .. } = entry.body else { return None };
        (marks.encoding() == Encoding::Siblings).then(|| decode::<(UnixMs, Self)>(value))?.map(|(_, set)| set)
    }

    /// When the last sibling of an encoded set expires: 0 if it has none, `UnixMs::MAX` if never.
    pub(crate) fn last_expiry(encoded: &[u8]) -> UnixMs {
        decode(encoded).unwrap_or(UnixMs::MAX)
    }

    /// The entry itself never expires, because a tombstone would override concurrent writes.
    pub(crate) fn to_entry(&self, version: Version) -> Entry {
        let last_expiry = self.siblings.values().map(|item| item.deadline.unwrap_or(UnixMs::MAX)).max().unwrap_or(0);
        let value = encode(&(last_expiry, self)).into();
        Entry { version, body: Body::Live { value, deadline: None, marks: Encoding::Siblings.metadata() } }
    }

    fn join(&self, other: &Self) -> Self {
        let mut joined = self.clone();
        joined.siblings.retain(|dot, _| other.siblings.contains_key(dot) || !other.seen.contains(*dot));
        let unseen = other.siblings.iter().filter(|(dot, _)| !self.seen.contains(**dot));
        joined.siblings.extend(unseen.map(|(dot, item)| (*dot, item.clone())));
        joined.seen.raise_floor(other.seen.floor);
        for dot in other.seen.latest() {
            joined.seen.add(dot);
        }
        joined
    }
}

/// Joins two entries if both are sibling sets. A result that differs from the newer entry gets a higher version, which
/// is derived from its content so that replicas agree on it.
pub(crate) fn join_entries(a: EntryRef<'_>, b: EntryRef<'_>) -> Option<Entry> {
    let (older, newer) = if a.version < b.version { (a, b) } else { (b, a) };
    let set = SiblingSet::of(newer)?;
    let joined = set.join(&SiblingSet::of(older)?);
    if joined == set {
        return Some(newer.to_entry());
    }
    // 31 bits, because the highest origin denotes a horizon.
    let origin = (xxh3_64(&encode(&joined)) >> 33) as u32;
    Some(joined.to_entry(Version { time: newer.version.time.saturating_add(1), origin }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_is_commutative_associative_and_idempotent() {
        for seed in 0..100 {
            let mut replicas: [SiblingSet; 3] = Default::default();
            for time in 1..40u64 {
                let pick = |n: u8| xxh3_64_with_seed(&[time as u8, n], seed) as usize % 3;
                let at = pick(0);
                let dot = Version { time, origin: pick(0) as u32 };
                replicas[at] = replicas[at].join(&replicas[pick(1)]);
                replicas[at].siblings.retain(|old, _| pick(2 + old.time as u8) > 0);
                replicas[at].seen.add(dot);
                replicas[at]
                    .siblings
                    .insert(dot, Item { value: Bytes::new(), deadline: None, marks: ItemMetadata::of(0) });
                let [a, b, c] = &replicas;
                assert_eq!(a.join(b), b.join(a), "seed {seed}");
                assert_eq!(a.join(b).join(c), a.join(&b.join(c)), "seed {seed}");
                assert_eq!(a.join(b).join(b), a.join(b), "seed {seed}");
                assert!(a.join(b).join(c).siblings.contains_key(&dot), "seed {seed}");
            }
        }
    }
}
