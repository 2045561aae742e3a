//! Numbered databases. A key of database 0 is stored as it is; other keys follow a reserved prefix and their number.

use bytes::Bytes;

const PREFIX: [u8; 8] = *b"\xff\xf5TRL\0\xc0d";

/// The stored form of a user's key.
pub(crate) fn stored_key(database: u8, key: &[u8]) -> Bytes {
    if database == 0 { Bytes::copy_from_slice(key) } else { [&PREFIX[..], &[database], key].concat().into() }
}

/// The database and the user's key of a stored key.
#[inline]
pub(crate) fn split(stored: &[u8]) -> (u8, &[u8]) {
    stored.strip_prefix(&PREFIX).and_then(<[u8]>::split_first).map_or((0, stored), |(database, key)| (*database, key))
}
