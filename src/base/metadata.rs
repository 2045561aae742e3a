//! Memcached item metadata: client flags, recache state and an explicit CAS unique.

use std::num::NonZeroU64;

use serde::de::{Deserialize, Deserializer, Error};
use serde::ser::{Serialize, Serializer};

use super::encoding::Encoding;

/// Memcached metadata stored with a value. Other protocols write the default.
///
/// Encoded as one integer: 32 bits of flags, one bit each for `is_stale`, `is_promised` and the presence of `cas`, then
/// `cas`. An entry that is not a string has only the code of its encoding, in the place of `cas`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ItemMetadata {
    /// Opaque client flags.
    pub flags: u32,
    /// The item is invalidated but still served until a client refreshes it (`md` with `I`).
    pub is_stale: bool,
    /// A client holds the recache token (the `W` and `Z` flags of `mg`).
    pub is_promised: bool,
    /// Overrides the CAS unique derived from the version. Set by a client (`E`), or preserved across a change for which
    /// memcached keeps the CAS.
    pub cas: Option<NonZeroU64>,
}

const STALE: u128 = 1 << 32;
const PROMISED: u128 = 1 << 33;
const OWN_CAS: u128 = 1 << 34;
const CAS_AT: u32 = 35;

impl ItemMetadata {
    /// Creates metadata with only client flags.
    pub fn of(flags: u32) -> Self {
        Self { flags, ..Self::default() }
    }

    fn to_number(self) -> u128 {
        if self.encoding() != Encoding::String {
            return u128::from(self.encoding().code()) << CAS_AT;
        }
        let bit = |is_set, bit| if is_set { bit } else { 0 };
        let cas = self.cas.map_or(0, |cas| OWN_CAS | u128::from(cas.get()) << CAS_AT);
        u128::from(self.flags) | bit(self.is_stale, STALE) | bit(self.is_promised, PROMISED) | cas
    }

    fn from_number(number: u128) -> Option<Self> {
        let cas = if number & OWN_CAS == 0 { None } else { Some(u64::try_from(number >> CAS_AT).ok()?) };
        let metadata = Self {
            flags: number as u32,
            is_stale: number & STALE != 0,
            is_promised: number & PROMISED != 0,
            cas: cas.and_then(NonZeroU64::new),
        };
        let encoding = Encoding::from_code((number >> CAS_AT) as u8).filter(|_| cas.is_none());
        let metadata = encoding.map_or(metadata, Encoding::metadata);
        // Reject non-canonical encodings.
        (metadata.to_number() == number).then_some(metadata)
    }
}

impl Serialize for ItemMetadata {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u128(self.to_number())
    }
}

impl<'de> Deserialize<'de> for ItemMetadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let number = u128::deserialize(deserializer)?;
        Self::from_number(number).ok_or_else(|| D::Error::custom("invalid item metadata"))
    }
}

#[doc(hidden)]
pub use super::deprecated::metadata::*;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn metadata_round_trips_and_plain_flags_encode_as_u32(flags: u32, is_stale: bool, is_promised: bool, cas: u64) {
            let metadata = ItemMetadata { flags, is_stale, is_promised, cas: NonZeroU64::new(cas) };
            prop_assert_eq!(ItemMetadata::from_number(metadata.to_number()), Some(metadata));
            let bytes = postcard::to_allocvec(&metadata).unwrap();
            prop_assert_eq!(postcard::from_bytes::<ItemMetadata>(&bytes).unwrap(), metadata);
            prop_assert_eq!(postcard::to_allocvec(&ItemMetadata::of(flags)).unwrap(), postcard::to_allocvec(&flags).unwrap());
        }

        #[test]
        fn only_canonical_encodings_decode(number: u128) {
            if let Some(metadata) = ItemMetadata::from_number(number) {
                prop_assert_eq!(metadata.to_number(), number);
            }
        }
    }

    #[test]
    fn metadata_is_16_bytes() {
        assert_eq!(size_of::<ItemMetadata>(), 16);
        assert_eq!(ItemMetadata::from_number(OWN_CAS), None);
    }
}
