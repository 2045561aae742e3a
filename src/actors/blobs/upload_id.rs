//! Upload IDs, which identify the upload's owner. Any node can therefore check ownership, and the stored records keep
//! the format that earlier releases read.
//!
//! An ID has six bytes of time, so that later uploads get higher IDs, six unique bytes, and four bytes of a hash of
//! those and the owner's name. The hash needs no secret: an ID with another hash names another upload.

use super::{Hash, UploadId};
use crate::base::hlc::UnixMs;

/// A bit of the first byte, which the time leaves clear. Release 0.2.0 does not set it, and its uploads have no owner.
const HAS_OWNER: u8 = 0x80;
const UNIQUE_AT: usize = 6;
const OWNER_AT: usize = 12;

pub(super) fn new(now: UnixMs, unique: &Hash, owner: &str) -> UploadId {
    let mut id = UploadId::default();
    id.0[..UNIQUE_AT].copy_from_slice(&now.to_be_bytes()[8 - UNIQUE_AT..]);
    id.0[UNIQUE_AT..OWNER_AT].copy_from_slice(&unique.0[UNIQUE_AT..OWNER_AT]);
    id.0[0] |= HAS_OWNER;
    with_owner(id, owner)
}

pub(super) fn is_accessible_to(id: UploadId, user: &str) -> bool {
    id.0[0] & HAS_OWNER == 0 || id == with_owner(id, user)
}

fn with_owner(mut id: UploadId, owner: &str) -> UploadId {
    let hash = Hash::of(&[&id.0[..OWNER_AT], owner.as_bytes()].concat());
    id.0[OWNER_AT..].copy_from_slice(&hash.0[OWNER_AT..size_of::<UploadId>()]);
    id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_upload_of_an_earlier_release_is_accessible_to_all() {
        let id = new(1_798_300_000_000, &Hash::of(b""), "ada");
        assert!(is_accessible_to(id, "ada") && !is_accessible_to(id, "bob"));
        let earlier = "01a2b3c4d5e6ffeeddccbbaa99887766".parse().unwrap();
        assert!(is_accessible_to(earlier, "bob") && earlier < id);
    }
}
