//! How the bytes of an entry are to be read: as a string, a collection, or one of the forms that replication uses.
//!
//! The encoding travels in [`ItemMetadata`] as a reserved CAS unique, so string entries are no larger for it, and code
//! that only moves entries need not know about it.

use std::num::NonZeroU64;

use super::entry::{BodyRef, EntryRef};
use super::metadata::ItemMetadata;

/// The upper 56 bits of the reserved CAS uniques. Generated ones are below 2^63, and clients may not set these.
const RESERVED: u64 = 0xf5c0_11ec_7105_a700;

pub(crate) fn is_reserved_cas(cas: u64) -> bool {
    cas & !0xff == RESERVED
}

/// The type of a collection. The discriminants are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum CollectionType {
    Hash = 0,
    List = 1,
    Set = 2,
    SortedSet = 3,
    Stream = 4,
    Array = 5,
    Json = 6,
    Bloom = 7,
}

impl CollectionType {
    pub(crate) const ALL: [Self; 8] =
        [Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream, Self::Array, Self::Json, Self::Bloom];

    /// The reply of `TYPE`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
            Self::Array => "array",
            Self::Json => "ReJSON-RL",
            Self::Bloom => "MBbloom--",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    String,
    /// A whole collection (`types::collection`).
    Collection(CollectionType),
    /// A change to an earlier version (`protocol::delta`). Never stored in a table.
    Delta,
    /// Stands for a value that is too large to send with its version. A replica that lacks it must fetch it.
    Reference,
    /// The concurrent values of a causal key (`protocol::causal::set`).
    Siblings,
}

impl Encoding {
    pub(super) fn code(self) -> u8 {
        match self {
            Self::String => 0,
            Self::Delta => 1,
            Self::Reference => 2,
            Self::Siblings => 8,
            Self::Collection(kind) => 16 + kind as u8,
        }
    }

    pub(super) fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(Self::Delta),
            2 => Some(Self::Reference),
            8 => Some(Self::Siblings),
            _ => CollectionType::ALL.get(usize::from(code.checked_sub(16)?)).copied().map(Self::Collection),
        }
    }

    /// The metadata of an entry with this encoding.
    pub(crate) fn metadata(self) -> ItemMetadata {
        let cas = NonZeroU64::new(RESERVED | u64::from(self.code())).filter(|_| self != Self::String);
        ItemMetadata { cas, ..ItemMetadata::default() }
    }
}

impl ItemMetadata {
    #[inline]
    pub(crate) fn encoding(self) -> Encoding {
        let reserved = self.cas.filter(|cas| is_reserved_cas(cas.get()));
        reserved.and_then(|cas| Encoding::from_code(cas.get() as u8)).unwrap_or(Encoding::String)
    }
}

impl EntryRef<'_> {
    pub(crate) fn value_len(&self) -> usize {
        if let BodyRef::Live { value, .. } = self.body { value.len() } else { 0 }
    }

    /// The entry without its value. A tombstone is unchanged, and so is a sibling set, which must be joined.
    pub(crate) fn to_reference(self) -> Self {
        if self.encoding() == Some(Encoding::Siblings) {
            return self;
        }
        let BodyRef::Live { deadline, .. } = self.body else { return self };
        Self { body: BodyRef::Live { value: &[], deadline, marks: Encoding::Reference.metadata() }, ..self }
    }

    /// Returns `None` for a tombstone.
    #[inline]
    pub(crate) fn encoding(&self) -> Option<Encoding> {
        match self.body {
            BodyRef::Live { marks, .. } => Some(marks.encoding()),
            BodyRef::Tombstone => None,
        }
    }
}
