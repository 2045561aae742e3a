//! The stored format of a sorted set, and access by member, rank and score.
//!
//! A small set uses only [`SMALL`], which maps members to scores in rank order. A large set has that map in [`LARGE`],
//! and its order in [`BY_SCORE`]. A score in the map is a big-endian `f64` without its trailing zero bytes. NaN and
//! negative zero are never stored.

use std::ops::Range;

use smallvec::SmallVec;

use crate::protocol::collection::dict::{Dict, LARGE, SMALL, hashed};
use crate::protocol::collection::pair::{Pair, prefix};
use crate::protocol::collection::{Collection, CollectionRef, CollectionType, Editor, SECTIONS_MAX, Section};

/// Holds the [`order_key`] of each member, sorted. Values are empty.
const BY_SCORE: usize = 2;
const SMALL_LEN_MAX: usize = 128;
const SMALL_MEMBER_BYTES_MAX: usize = 64;
const SIGN: u64 = 1 << 63;

/// A score and its member. Tuples compare in rank order.
pub(super) type Scored<'a> = (f64, &'a [u8]);

fn score_bits(score: f64) -> u64 {
    if score == 0.0 { 0 } else { score.to_bits() }
}

fn encode_score(score: f64) -> SmallVec<[u8; 8]> {
    let bits = score_bits(score);
    SmallVec::from_buf_and_len(bits.to_be_bytes(), 8 - bits.trailing_zeros() as usize / 8)
}

#[inline]
pub(super) fn decode_score(bytes: &[u8]) -> f64 {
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

fn decode_order_key(key: &[u8]) -> Scored<'_> {
    let bits = prefix(key);
    (f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN }), key.get(8..).unwrap_or_default())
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

    pub(super) fn len(self) -> usize {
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

    /// The number of members that precede `target`, which need not be present.
    pub(super) fn rank(self, target: Scored<'_>) -> usize {
        if self.is_large {
            self.section.search(&order_key(target)).0
        } else {
            self.iter().take_while(|scored| *scored < target).count()
        }
    }
}

pub(super) fn score(set: CollectionRef<'_>, member: &[u8]) -> Option<f64> {
    Dict::of(set).get(member).map(decode_score)
}

/// The result of looking up a member, which is valid until the set changes.
pub(super) struct Entry<'a> {
    member: &'a [u8],
    pub(super) score: Option<f64>,
    is_large: bool,
    /// The position in [`SMALL`] or [`LARGE`].
    index: usize,
}

impl<'a> Entry<'a> {
    pub(super) fn find(set: CollectionRef<'_>, member: &'a [u8]) -> Self {
        let large = set.section(LARGE);
        let (index, value) = if large.is_empty() {
            Dict::of(set).find_small(member).map_or((0, None), |(index, pair)| (index, Some(pair.value)))
        } else {
            large.search(&hashed(member))
        };
        Self { member, score: value.map(decode_score), is_large: !large.is_empty(), index }
    }

    pub(super) fn put(self, set: &mut Editor<'_>, score: f64) {
        let Self { member, index, .. } = self;
        let value = encode_score(score);
        if self.is_large {
            if let Some(old) = self.score {
                set.delete(BY_SCORE, &order_key((old, member)));
                set.replace(LARGE, index, &hashed(member), &value);
            } else {
                set.insert(LARGE, index, &hashed(member), &value);
            }
            set.put(BY_SCORE, &order_key((score, member)), b"");
            return;
        }
        self.remove(set);
        let ranking = Ranking::of(set.view());
        if ranking.len() < SMALL_LEN_MAX && member.len() <= SMALL_MEMBER_BYTES_MAX {
            let rank = ranking.rank((score, member));
            set.insert(SMALL, rank, member, &value);
        } else {
            let small = set.view().to_collection();
            set.remove(SMALL, 0..usize::MAX);
            Ranking::of(small.view()).iter().chain([(score, member)]).for_each(|scored| add_large(set, scored));
        }
    }

    /// Returns true if the member was present.
    pub(super) fn remove(self, set: &mut Editor<'_>) -> bool {
        let Some(score) = self.score else { return false };
        set.remove(if self.is_large { LARGE } else { SMALL }, self.index..self.index + 1);
        if self.is_large {
            set.delete(BY_SCORE, &order_key((score, self.member)));
        }
        true
    }
}

fn add_large(set: &mut Editor<'_>, (score, member): Scored<'_>) {
    set.put(LARGE, &hashed(member), &encode_score(score));
    set.put(BY_SCORE, &order_key((score, member)), b"");
}

pub(super) fn remove_ranks(set: &mut Editor<'_>, ranks: Range<usize>) {
    let ranking = Ranking::of(set.view());
    if !ranking.is_large {
        return set.remove(SMALL, ranks);
    }
    if ranks.len() == ranking.len() {
        set.remove(LARGE, ranks.clone());
    } else {
        let keys: SmallVec<[_; 1]> = ranking.range(ranks.clone()).map(|(_, member)| hashed(member)).collect();
        for key in &keys {
            set.delete(LARGE, key);
        }
    }
    set.remove(BY_SCORE, ranks);
}

/// Builds a set from distinct members in rank order.
pub(super) fn build(members: &[Scored<'_>]) -> Collection {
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
    let (ranking, dict) = (Ranking::of(set), Dict::of(set));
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
    let mut expected: Vec<_> =
        Ranking::of(set).iter().map(|(score, member)| (hashed(member), encode_score(score))).collect();
    expected.sort_unstable();
    expected.dedup_by(|a, b| a.0 == b.0);
    set.section(LARGE).iter().eq(expected.iter().map(|(key, value)| Pair { key, value }))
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
            let (mut set, mut model) = (build(&[]), BTreeMap::new());
            for _ in 0..3_000 {
                let member = rng.random_range(0..members).to_string();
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
