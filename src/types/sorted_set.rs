//! The stored format of a sorted set, and access by member, rank and score.
//!
//! A small set uses only [`SMALL`], which maps members to scores in rank order. A large set has that map in [`LARGE`],
//! and its order in [`BY_SCORE`]. A score in the map is a big-endian `f64` without its trailing zero bytes. NaN and
//! negative zero are never stored.
//!
//! A long member is stored only in [`BY_SCORE`]. In [`LARGE`], its key has a digest in place of the member, and its
//! value is all eight bytes of the score followed by a prefix of the member, with which [`scan`] finds it.

use std::ops::Range;

use ring::digest::{SHA256, digest};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::collection::dict::{Dict, LARGE, SMALL};
use super::collection::pair::{Pair, prefix};
use super::collection::{Collection, CollectionRef, CollectionType, Editor, Position, SECTIONS_MAX, Section};

/// Holds the [`order_key`] of each member, sorted. Values are empty.
pub(crate) const BY_SCORE: usize = 2;
const SMALL_LEN_MAX: usize = 128;
const SMALL_MEMBER_BYTES_MAX: usize = 64;
/// A member above this length is long.
const SHORT_BYTES_MAX: usize = 40;
const DIGEST_BYTES: usize = 20;
const SCORE_BYTES: usize = 8;
const SIGN: u64 = 1 << 63;

/// A score and its member. Tuples compare in rank order.
pub(crate) type Scored<'a> = (f64, &'a [u8]);

fn score_bits(score: f64) -> u64 {
    if score == 0.0 { 0 } else { score.to_bits() }
}

fn encode_score(score: f64) -> SmallVec<[u8; 8]> {
    let bits = score_bits(score);
    SmallVec::from_buf_and_len(bits.to_be_bytes(), 8 - bits.trailing_zeros() as usize / 8)
}

#[inline]
fn decode_score(bytes: &[u8]) -> f64 {
    f64::from_bits(prefix(bytes))
}

/// Maps scores to integers with the same order.
fn ordinal(score: f64) -> u64 {
    if score < 0.0 { !score_bits(score) } else { score_bits(score) | SIGN }
}

/// The score's big-endian [`ordinal`], then the member.
fn order_key((score, member): Scored<'_>) -> SmallVec<[u8; 64]> {
    let mut key = SmallVec::from_slice(&ordinal(score).to_be_bytes());
    key.extend_from_slice(member);
    key
}

pub(crate) fn decode_order_key(key: &[u8]) -> Scored<'_> {
    let bits = prefix(key);
    (f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN }), key.get(8..).unwrap_or_default())
}

fn is_long(member: &[u8]) -> bool {
    member.len() > SHORT_BYTES_MAX
}

/// The start of a [`map_key`], which is also the scan cursor. The lowest bit tells a digest from a member.
pub(crate) fn map_hash(member: &[u8]) -> [u8; 4] {
    (((xxh3_64(member) as u32) << 1) | u32::from(is_long(member))).to_be_bytes()
}

/// The key of a member in [`LARGE`].
#[inline]
fn map_key(member: &[u8]) -> SmallVec<[u8; 64]> {
    let mut key = SmallVec::from_slice(&map_hash(member));
    if is_long(member) {
        key.extend_from_slice(&digest(&SHA256, member).as_ref()[..DIGEST_BYTES]);
    } else {
        key.extend_from_slice(member);
    }
    key
}

/// The value of a member in [`LARGE`]. `prefix_len` applies to long members.
fn map_value((score, member): Scored<'_>, prefix_len: usize) -> SmallVec<[u8; 8]> {
    let mut value = encode_score(score);
    if is_long(member) {
        value.resize(SCORE_BYTES, 0);
        value.extend_from_slice(&member[..prefix_len.clamp(1, member.len())]);
    }
    value
}

/// The members of a sorted set in rank order.
#[derive(Clone, Copy)]
pub(crate) struct Ranking<'a> {
    section: Section<'a>,
    is_large: bool,
}

impl<'a> Ranking<'a> {
    pub(crate) fn of(set: CollectionRef<'a>) -> Self {
        let large = set.section(BY_SCORE);
        Self { section: if large.is_empty() { set.section(SMALL) } else { large }, is_large: !large.is_empty() }
    }

    pub(crate) fn len(self) -> usize {
        self.section.len()
    }

    pub(crate) fn range(self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = Scored<'a>> {
        self.section.range(ranks).map(move |pair| {
            if self.is_large { decode_order_key(pair.key) } else { (decode_score(pair.value), pair.key) }
        })
    }

    pub(crate) fn iter(self) -> impl DoubleEndedIterator<Item = Scored<'a>> {
        self.range(0..self.len())
    }

    /// The length of the shortest prefix that tells a new member from those with the same score.
    fn unique_prefix_len(self, (score, member): Scored<'_>, rank: usize) -> usize {
        let ties = self.range(rank.saturating_sub(1)..rank + 1).filter(|(other, _)| *other == score);
        let shared = ties.map(|(_, other)| other.iter().zip(member).take_while(|(a, b)| a == b).count());
        shared.max().unwrap_or(0) + 1
    }

    /// Finds the long member of a pair of [`LARGE`]. Only members that were added later can share its prefix.
    fn long_member(self, pair: Pair<'_>) -> Option<Scored<'a>> {
        let start = self.rank((decode_score(pair.value), pair.value.get(SCORE_BYTES..)?));
        self.range(start..self.len())
            .find(|(_, member)| pair.key.starts_with(&map_hash(member)) && *map_key(member) == *pair.key)
    }

    /// The number of members that precede `target`, which need not be present.
    pub(crate) fn rank(self, target: Scored<'_>) -> usize {
        if self.is_large {
            self.section.search(&order_key(target)).0
        } else {
            self.iter().take_while(|scored| *scored < target).count()
        }
    }
}

pub(crate) fn score(set: CollectionRef<'_>, member: &[u8]) -> Option<f64> {
    Entry::find(set, member).score
}

/// Returns about `count` members from `cursor`, and the next cursor or 0.
pub(crate) fn scan(set: CollectionRef<'_>, cursor: u64, count: usize) -> (Vec<Scored<'_>>, u64) {
    let dict = Dict::of(set);
    let ranking = Ranking::of(set);
    let (pairs, cursor) = dict.scan_with_hashes(cursor, count);
    let members = pairs.into_iter().filter_map(|pair| match pair.value.len() {
        ..=SCORE_BYTES => Some((decode_score(pair.value), dict.without_hash(pair).key)),
        _ => ranking.long_member(pair),
    });
    (members.collect(), cursor)
}

/// The result of looking up a member, which is valid until the set changes.
pub(crate) struct Entry<'a> {
    member: &'a [u8],
    pub(crate) score: Option<f64>,
    is_large: bool,
    /// The position in [`SMALL`] or [`LARGE`].
    at: Position,
}

impl<'a> Entry<'a> {
    pub(crate) fn find(set: CollectionRef<'_>, member: &'a [u8]) -> Self {
        let large = set.section(LARGE);
        let (at, value) = if large.is_empty() {
            Dict::of(set).find_small(member).map_or((0.into(), None), |(index, pair)| (index.into(), Some(pair.value)))
        } else {
            large.locate(&map_key(member))
        };
        Self { member, score: value.map(decode_score), is_large: !large.is_empty(), at }
    }

    pub(crate) fn put(self, set: &mut Editor<'_>, score: f64) {
        let Self { member, at, .. } = self;
        if self.is_large {
            if let Some(old) = self.score {
                set.delete(BY_SCORE, &order_key((old, member)));
            }
            let key = map_key(member);
            let value = add_to_order(set, (score, member));
            return match self.score {
                Some(_) => set.replace(LARGE, at, &key, &value),
                None => set.insert(LARGE, at, &key, &value),
            };
        }

        self.remove(set);
        let ranking = Ranking::of(set.view());
        if ranking.len() < SMALL_LEN_MAX && member.len() <= SMALL_MEMBER_BYTES_MAX {
            let rank = ranking.rank((score, member));
            set.insert(SMALL, rank, member, &encode_score(score));
        } else {
            let small = set.view().to_collection();
            set.remove(SMALL, 0..usize::MAX);
            for scored in Ranking::of(small.view()).iter() {
                add_large(set, scored);
            }
            add_large(set, (score, member));
        }
    }

    /// Returns true if the member was present.
    pub(crate) fn remove(self, set: &mut Editor<'_>) -> bool {
        let Some(score) = self.score else { return false };
        set.remove(if self.is_large { LARGE } else { SMALL }, self.at.index..self.at.index + 1);
        if self.is_large {
            set.delete(BY_SCORE, &order_key((score, self.member)));
        }
        true
    }
}

/// Adds a new member to [`BY_SCORE`], and returns its [`map_value`].
fn add_to_order(set: &mut Editor<'_>, scored: Scored<'_>) -> SmallVec<[u8; 8]> {
    let key = order_key(scored);
    let ranking = Ranking { section: set.section(BY_SCORE), is_large: true };
    let at = ranking.section.locate(&key).0;
    let prefix_len = if is_long(scored.1) { ranking.unique_prefix_len(scored, at.index) } else { 0 };
    set.insert(BY_SCORE, at, &key, b"");
    map_value(scored, prefix_len)
}

fn add_large(set: &mut Editor<'_>, scored: Scored<'_>) {
    let value = add_to_order(set, scored);
    set.put(LARGE, &map_key(scored.1), &value);
}

pub(crate) fn remove_ranks(set: &mut Editor<'_>, ranks: Range<usize>) {
    let ranking = Ranking::of(set.view());
    if !ranking.is_large {
        return set.remove(SMALL, ranks);
    }
    if ranks.len() == ranking.len() {
        set.remove(LARGE, ranks.clone());
    } else {
        let keys: SmallVec<[_; 1]> = ranking.range(ranks.clone()).map(|(_, member)| map_key(member)).collect();
        for key in &keys {
            set.delete(LARGE, key);
        }
    }
    set.remove(BY_SCORE, ranks);
}

/// Builds a set from distinct members in rank order.
pub(crate) fn build(members: &[Scored<'_>]) -> Collection {
    let mut collection = Collection::new(CollectionType::SortedSet);
    let is_small =
        members.len() <= SMALL_LEN_MAX && members.iter().all(|(_, member)| member.len() <= SMALL_MEMBER_BYTES_MAX);
    for &(score, member) in members {
        let set = &mut collection.edit(None);
        if is_small {
            set.push(SMALL, member, &encode_score(score));
        } else {
            add_large(set, (score, member));
        }
    }
    collection
}

/// Checks a sorted set from an untrusted source.
pub(crate) fn is_valid(set: CollectionRef<'_>) -> bool {
    let ranking = Ranking::of(set);
    let dict = Dict::of(set);
    let used: &[usize] = if ranking.is_large { &[LARGE, BY_SCORE] } else { &[SMALL] };
    (0..SECTIONS_MAX).all(|number| set.section(number).len() == if used.contains(&number) { ranking.len() } else { 0 })
        && ranking.iter().is_sorted_by(|a, b| a < b)
        && ranking.iter().all(|(score, _)| !score.is_nan())
        && if ranking.is_large {
            sections_agree(set)
        } else {
            ranking.len() <= SMALL_LEN_MAX
                && ranking.iter().all(|(score, member)| dict.get(member) == Some(&encode_score(score)[..]))
        }
}

/// Sorts instead of searching, because a search in a collection that is still encoded takes linear time.
fn sections_agree(set: CollectionRef<'_>) -> bool {
    let mut expected: Vec<_> = Ranking::of(set).iter().map(|scored| (map_key(scored.1), scored)).collect();
    expected.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    expected.dedup_by(|a, b| a.0 == b.0);
    set.section(LARGE).len() == expected.len()
        && set.section(LARGE).iter().zip(expected).all(|(pair, (key, scored))| {
            *pair.key == *key && *pair.value == *map_value(scored, pair.value.len().saturating_sub(SCORE_BYTES))
        })
        && set
            .section(BY_SCORE)
            .iter()
            .all(|pair| pair.value.is_empty() && *order_key(decode_order_key(pair.key)) == *pair.key)
}

pub(crate) fn encoding_name(set: CollectionRef<'_>) -> &'static str {
    if Ranking::of(set).is_large { "skiplist" } else { "listpack" }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn random_edits_match_a_model() {
        for members in [10_u64, 200, 1_000] {
            let mut rng = SmallRng::seed_from_u64(members);
            let mut set = build(&[]);
            let mut model = BTreeMap::new();
            for _ in 0..3_000 {
                let number = rng.random_range(0..members);
                let member = if number % 2 == 0 { number.to_string() } else { format!("{number:x^60}") };
                let entry = Entry::find(set.view(), member.as_bytes());
                assert_eq!(entry.score, model.remove(&member));
                if rng.random_bool(0.3) {
                    entry.remove(&mut set.edit(None));
                } else {
                    let score = f64::from(rng.random_range(-20_i32..20)) / -3.0;
                    entry.put(&mut set.edit(None), score);
                    model.insert(member, score);
                }
            }
            assert!(is_valid(set.view()));
            assert_eq!(Ranking::of(set.view()).len(), model.len());
            let scanned = scan(set.view(), 0, usize::MAX)
                .0
                .into_iter()
                .map(|(score, member)| (String::from_utf8(member.to_vec()).unwrap(), score));
            assert_eq!(scanned.collect::<BTreeMap<_, _>>(), model);

            // Repeat a member with another score.
            let member = model.keys().next().unwrap().as_bytes();
            if Ranking::of(set.view()).is_large {
                set.edit(None).replace(BY_SCORE, 0, &order_key((-99.0, member)), b"");
            } else {
                set.edit(None).push(SMALL, member, &encode_score(99.0));
            }
            assert!(!is_valid(set.view()));
        }
    }
}
