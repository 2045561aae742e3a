//! The layout of an array, which maps sparse indices to values.
//!
//! | Section | Key | Value |
//! | --- | --- | --- |
//! | 0 | index | element |
//! | 1, unless the cursor is 0 | cursor: the index of the next insertion | empty |
//!
//! Numbers are eight big-endian bytes, so section 0 is sorted by key. An array without elements has no cursor.

use std::ops::Range;

use super::collection::pair::prefix;
use super::collection::{CollectionRef, Editor, SECTIONS_MAX};

const ELEMENTS: usize = 0;
const CURSOR: usize = 1;

/// The highest index. A cursor above it has no index left.
pub(crate) const INDEX_MAX: u64 = u64::MAX - 1;

/// Read access to an array.
#[derive(Clone, Copy)]
pub(crate) struct Array<'a>(pub(crate) CollectionRef<'a>);

impl<'a> Array<'a> {
    /// The number of elements.
    pub(crate) fn count(self) -> usize {
        self.0.section(ELEMENTS).len()
    }

    /// The highest index that has an element, plus 1.
    pub(crate) fn len(self) -> u64 {
        self.0.section(ELEMENTS).last().map_or(0, |pair| prefix(pair.key) + 1)
    }

    pub(crate) fn cursor(self) -> u64 {
        self.0.section(CURSOR).get(0).map_or(0, |pair| prefix(pair.key))
    }

    pub(crate) fn get(self, index: u64) -> Option<&'a [u8]> {
        self.0.section(ELEMENTS).value_of(&index.to_be_bytes())
    }

    /// The positions in the section of the elements between two indices, which are inclusive and in either order.
    pub(crate) fn positions(self, start: u64, end: u64) -> Range<usize> {
        let below = |index: u64| self.0.section(ELEMENTS).search(&index.to_be_bytes()).0;
        below(start.min(end))..below(start.max(end) + 1)
    }

    /// The elements from `start` to `end` inclusive, with their indices. They descend if `start` is the higher one.
    pub(crate) fn scan(self, start: u64, end: u64) -> impl Iterator<Item = (u64, &'a [u8])> {
        let mut pairs = self.0.section(ELEMENTS).range(self.positions(start, end));
        std::iter::from_fn(move || {
            let pair = if start <= end { pairs.next() } else { pairs.next_back() }?;
            Some((prefix(pair.key), pair.value))
        })
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = (u64, &'a [u8])> {
        self.scan(0, INDEX_MAX)
    }
}

/// Parses a decimal index.
pub(crate) fn parse_index(text: &[u8]) -> Option<u64> {
    parse_cursor(text).filter(|index| *index <= INDEX_MAX)
}

/// Like Redis, accepts leading spaces, zeros and a plus sign.
pub(crate) fn parse_cursor(text: &[u8]) -> Option<u64> {
    str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}

/// Returns true if the index had no element.
pub(crate) fn set(array: &mut Editor<'_>, index: u64, value: &[u8]) -> bool {
    array.put(ELEMENTS, &index.to_be_bytes(), value)
}

/// The array must have an element, or get one in the same command.
pub(crate) fn set_cursor(array: &mut Editor<'_>, cursor: u64) {
    match cursor {
        0 => array.remove(CURSOR, 0..1),
        _ => array.replace(CURSOR, 0, &cursor.to_be_bytes(), b""),
    }
}

/// Removes the elements between two indices, as in [`Array::positions`], and returns their number.
pub(crate) fn remove(array: &mut Editor<'_>, start: u64, end: u64) -> usize {
    let positions = Array(array.view()).positions(start, end);
    array.remove(ELEMENTS, positions.clone());
    if array.section(ELEMENTS).is_empty() {
        set_cursor(array, 0);
    }
    positions.len()
}

/// Checks an array from an untrusted source.
pub(crate) fn is_valid(array: CollectionRef<'_>) -> bool {
    let mut next = 0;
    for pair in array.section(ELEMENTS).iter() {
        if pair.key.len() != size_of::<u64>() || !(next..=INDEX_MAX).contains(&prefix(pair.key)) {
            return false;
        }
        next = prefix(pair.key) + 1;
    }
    let cursor = array.section(CURSOR);
    next > 0
        && cursor.len() == usize::from(Array(array).cursor() > 0)
        && cursor.get(0).is_none_or(|pair| pair.key.len() == size_of::<u64>() && pair.value.is_empty())
        && (CURSOR + 1..SECTIONS_MAX).all(|number| array.section(number).is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::collection::{Collection, CollectionType};

    #[test]
    fn only_ascending_indices_and_one_cursor_are_valid() {
        let is_valid = |pairs: &[(usize, u64)]| {
            let mut array = Collection::new(CollectionType::Array);
            for (section, key) in pairs {
                array.edit(None).push(*section, &key.to_be_bytes(), b"");
            }
            is_valid(array.view())
        };
        assert!(is_valid(&[(0, 0), (0, INDEX_MAX), (1, u64::MAX)]));
        for last in [(0, 4), (0, 5), (0, u64::MAX), (1, 0), (2, 1)] {
            assert!(!is_valid(&[(0, 5), last]), "{last:?}");
        }
        assert!(!is_valid(&[(1, 1)]) && !is_valid(&[(0, 0), (1, 1), (1, 2)]));
    }
}
