//! An unordered map in sections 0 and 1 of a collection: the fields of a hash, or the members of a set.
//!
//! A small map keeps insertion order, as in Redis. A large one is sorted by a hash that precedes each key, which makes
//! the hash a scan cursor that is valid on every replica and across changes.

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::{CollectionRef, Editor, Pair, Section};

/// At most one of these sections has pairs.
pub(crate) const SMALL: usize = 0;
pub(crate) const LARGE: usize = 1;
/// Limits of a small map: the number of pairs, and the length of each key and value.
const SMALL_LEN_MAX: usize = 128;
const SMALL_BYTES_MAX: usize = 64;
const HASH_BYTES: usize = 4;

#[inline]
pub(crate) fn hash_of(key: &[u8]) -> [u8; HASH_BYTES] {
    (xxh3_64(key) as u32).to_be_bytes()
}

/// The form of `key` in the section [`LARGE`].
#[inline]
pub(crate) fn hashed(key: &[u8]) -> SmallVec<[u8; 64]> {
    let mut hashed = SmallVec::from_slice(&hash_of(key));
    hashed.extend_from_slice(key);
    hashed
}

/// The inverse of [`hashed`].
#[inline]
pub(crate) fn unhashed(key: &[u8]) -> &[u8] {
    key.get(HASH_BYTES..).unwrap_or_default()
}

#[derive(Clone, Copy)]
pub(crate) struct Dict<'a> {
    section: Section<'a>,
    pub(crate) is_large: bool,
}

impl<'a> Dict<'a> {
    #[inline]
    pub(crate) fn of(collection: CollectionRef<'a>) -> Self {
        let large = collection.section(LARGE);
        Self { section: if large.is_empty() { collection.section(SMALL) } else { large }, is_large: !large.is_empty() }
    }

    pub(crate) fn len(self) -> usize {
        self.section.len()
    }

    pub(crate) fn get(self, key: &[u8]) -> Option<&'a [u8]> {
        if self.is_large {
            self.section.value_of(&hashed(key))
        } else {
            self.find_small(key).map(|(_, pair)| pair.value)
        }
    }

    pub(crate) fn find_small(self, key: &[u8]) -> Option<(usize, Pair<'a>)> {
        // Keys tend to differ at the end, and comparing one byte avoids a call.
        self.section.iter().enumerate().find(|(_, pair)| pair.key.last() == key.last() && pair.key == key)
    }

    pub(crate) fn without_hash(self, pair: Pair<'a>) -> Pair<'a> {
        if self.is_large { Pair { key: unhashed(pair.key), ..pair } } else { pair }
    }

    /// The pair at an index of [`Self::iter`].
    pub(crate) fn at(self, index: usize) -> Option<Pair<'a>> {
        self.section.get(index).map(|pair| self.without_hash(pair))
    }

    pub(crate) fn iter(self) -> impl ExactSizeIterator<Item = Pair<'a>> {
        self.section.iter().map(move |pair| self.without_hash(pair))
    }

    /// Returns about `count` pairs from `cursor`, and the next cursor or 0. A small map is returned whole.
    pub(crate) fn scan(self, cursor: u64, count: usize) -> (Vec<Pair<'a>>, u64) {
        let (pairs, cursor) = self.scan_with_hashes(cursor, count);
        (pairs.into_iter().map(|pair| self.without_hash(pair)).collect(), cursor)
    }

    /// Like [`Self::scan`], but returns the keys as they are stored.
    pub(crate) fn scan_with_hashes(self, cursor: u64, count: usize) -> (Vec<Pair<'a>>, u64) {
        if !self.is_large {
            return (self.iter().collect(), 0);
        }
        let start = u32::try_from(cursor).map_or(self.len(), |cursor| self.section.search(&cursor.to_be_bytes()).0);
        let mut pairs = Vec::new();
        let mut last = 0;
        for pair in self.section.range(start..self.len()) {
            let hash = pair.key.first_chunk().map_or(0, |hash| u32::from_be_bytes(*hash));
            if pairs.len() >= count && hash != last {
                return (pairs, hash.into());
            }
            pairs.push(pair);
            last = hash;
        }
        (pairs, 0)
    }
}

/// Sets a key. Returns true if it is new.
pub(crate) fn put(editor: &mut Editor<'_>, key: &[u8], value: &[u8]) -> bool {
    let dict = Dict::of(editor.view());
    if !dict.is_large {
        let is_short = key.len().max(value.len()) <= SMALL_BYTES_MAX;
        match dict.find_small(key) {
            Some((_, old)) if old.value == value => return false,
            Some((index, _)) if is_short => {
                editor.replace(SMALL, index, key, value);
                return false;
            }
            None if is_short && dict.len() < SMALL_LEN_MAX => {
                editor.push(SMALL, key, value);
                return true;
            }
            _ => {}
        }
        let small = editor.view().to_collection();
        editor.remove(SMALL, 0..usize::MAX);
        for pair in small.view().section(SMALL).iter() {
            editor.put(LARGE, &hashed(pair.key), pair.value);
        }
    }
    editor.put(LARGE, &hashed(key), value)
}

/// Removes a key. Returns true if it was present.
pub(crate) fn delete(editor: &mut Editor<'_>, key: &[u8]) -> bool {
    let dict = Dict::of(editor.view());
    if dict.is_large {
        return editor.delete(LARGE, &hashed(key));
    }
    let Some((index, _)) = dict.find_small(key) else { return false };
    editor.remove(SMALL, index..index + 1);
    true
}

/// Returns true if sections 0 and 1 hold a well-formed map that is not empty.
pub(crate) fn is_valid(collection: CollectionRef<'_>) -> bool {
    let dict = Dict::of(collection);
    if dict.is_large {
        collection.section(SMALL).is_empty()
            && dict.section.iter().is_sorted_by(|a, b| a.key < b.key)
            && dict.section.iter().all(|pair| *pair.key == *hashed(dict.without_hash(pair).key))
    } else {
        (1..=SMALL_LEN_MAX).contains(&dict.len())
            && dict.iter().enumerate().all(|(index, pair)| dict.iter().take(index).all(|other| other.key != pair.key))
    }
}
