//! Lets replicas tell an evicted key from a missed one when only keys with a TTL are evicted.

use super::native::{Key, decode_payload, encode_payload};
use crate::base::entry::{Body, Entry};
use crate::base::hlc::Version;
use crate::base::metadata::ItemMetadata;

/// Starts a request for the retention of keys, which travels in `Ask::Chunk`. No key has this length.
const PREFIX: &[u8] = b"\xff\xff\xff\xff\x7f";

/// Whether a replica may evict its entry for a key. The number is sent in `Answer::Counts`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retention {
    /// The replica has a value with a TTL, or has none and evicts any key.
    Evictable = 0,
    /// The replica has a value without a TTL.
    HasNoTtl = 1,
    /// The replica has no value, and would not evict one without a TTL.
    WouldKeep = 2,
}

impl Retention {
    pub(crate) fn from_number(number: u64) -> Option<Self> {
        [Self::Evictable, Self::HasNoTtl, Self::WouldKeep].into_iter().find(|known| *known as u64 == number)
    }

    /// Returns true if no eviction explains a difference from the peer, for a replica that keeps keys without a TTL.
    pub(crate) fn must_match(self, theirs: Self) -> bool {
        theirs == Self::HasNoTtl || (self, theirs) == (Self::HasNoTtl, Self::WouldKeep)
    }
}

pub(crate) fn encode_request(keys: &[Key<'_>]) -> Vec<u8> {
    [PREFIX, &encode_payload(&keys)].concat()
}

/// Returns `None` for any other payload.
pub(crate) fn decode_request(payload: &[u8]) -> Option<Vec<Key<'_>>> {
    decode_payload(payload.strip_prefix(PREFIX)?).ok()
}

/// The reply to a quorum read of an absent key, from a replica whose `horizon` applies only to values with a TTL. Any
/// value below `floor` is deleted. The reply has the form of a value, with a version that no write has.
pub(crate) fn encode_horizon(horizon: Version, floor: Version) -> Entry {
    let body = Body::Live { value: encode_payload(&floor).into(), deadline: None, marks: ItemMetadata::default() };
    Entry { version: horizon.to_horizon(), body }
}

/// Returns the horizon and the floor of a result of [`encode_horizon`].
pub(crate) fn decode_horizon(entry: &Entry) -> Option<(Version, Version)> {
    match &entry.body {
        Body::Live { value, .. } if entry.version.is_horizon() => Some((entry.version, decode_payload(value).ok()?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::chunk::ChunkRequest;

    #[test]
    fn a_request_has_fixed_bytes_and_is_no_chunk_request() {
        let request = encode_request(&[Key(b"k")]);
        assert_eq!(request, [0xff, 0xff, 0xff, 0xff, 0x7f, 1, 1, b'k']);
        assert_eq!(decode_request(&request), Some(vec![Key(b"k")]));
        assert!(decode_payload::<ChunkRequest<'_>>(&request).is_err());
    }
}
