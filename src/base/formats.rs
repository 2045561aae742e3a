//! The set of storage formats that data needs. A release refuses the formats that came after it.

use std::sync::atomic::{AtomicU8, Ordering};

use super::encoding::{CollectionType, Encoding};

/// Formats 2 and 3, which every release reads, are not members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Formats(u8);

impl Formats {
    pub(crate) const NONE: Self = Self(0);
    /// Anything but strings in database 0: collections, deltas, siblings, system keys and keyspaces.
    pub(crate) const V4: Self = Self(1);
    /// A data directory in strong mode.
    pub(crate) const V5: Self = Self(2);
    /// Arrays, JSON and Bloom filters. Includes [`Self::V4`].
    pub(crate) const V6: Self = Self(4 | 1);
    /// Log records that describe a large change by its operation: copies, swaps and bits. Includes [`Self::V6`].
    pub(crate) const V7: Self = Self(8 | 4 | 1);
    pub(crate) const ALL: Self = Self(u8::MAX);

    /// The formats that a stored value or a record needs.
    #[inline]
    pub(crate) fn of(encoding: Encoding) -> Self {
        use CollectionType::*;
        match encoding {
            Encoding::String => Self::NONE,
            Encoding::Collection(Array | Json | Bloom) => Self::V6,
            Encoding::Collection(List | Hash | Set | SortedSet | Stream) => Self::V4,
            Encoding::Delta | Encoding::Reference | Encoding::Siblings => Self::V4,
        }
    }

    pub(crate) fn of_type(kind: CollectionType) -> Self {
        Self::of(Encoding::Collection(kind))
    }

    pub(crate) fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    #[inline]
    pub(crate) fn insert(&mut self, other: Self) {
        self.0 |= other.0;
    }

    /// The same set with or without [`Self::V5`], the only format that a directory can give up.
    pub(crate) fn in_strong_mode(self, is_strong: bool) -> Self {
        Self(if is_strong { self.0 | Self::V5.0 } else { self.0 & !Self::V5.0 })
    }

    /// The formats that a file header with this number declares.
    pub(crate) fn of_number(number: u32) -> Self {
        match number {
            ..=3 => Self::NONE,
            4 => Self::V4,
            5 => Self::V4.in_strong_mode(true),
            6 => Self::V6,
            _ => Self::V7,
        }
    }

    /// The number in the header of a file that needs these formats.
    pub(crate) fn number(self) -> u32 {
        [(Self::V7, 7), (Self::V6, 6), (Self::V5, 5), (Self::V4, 4)]
            .into_iter()
            .find(|(it, _)| self.contains(*it))
            .map_or(3, |it| it.1)
    }
}

/// A set that several threads add to.
#[derive(Debug, Default)]
pub(crate) struct SharedFormats(AtomicU8);

impl SharedFormats {
    pub(crate) fn get(&self) -> Formats {
        Formats(self.0.load(Ordering::Relaxed))
    }

    #[inline]
    pub(crate) fn insert(&self, formats: Formats) {
        // Reading first keeps the cache line shared.
        if !self.get().contains(formats) {
            self.0.fetch_or(formats.0, Ordering::Relaxed);
        }
    }

    pub(crate) fn set_strong_mode(&self, is_strong: bool) {
        if is_strong { self.insert(Formats::V5) } else { _ = self.0.fetch_and(!Formats::V5.0, Ordering::Relaxed) }
    }
}
