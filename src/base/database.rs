//! Numbered databases. A key of database 0 is stored as it is; other keys follow a reserved prefix and their number.

use bytes::Bytes;

/// The number of databases.
pub const DATABASES: u8 = 16;
const PREFIX: [u8; 8] = *b"\xff\xf5TRL\0\xc0d";
/// The bytes that a stored key may have in addition to the user's key.
pub(crate) const PREFIX_BYTES: usize = PREFIX.len() + 1;
pub(crate) const RESERVED_KEY: &str = "ERR the key starts with a prefix that is reserved for internal use";
/// The start of the error of a 0.2.0 node whose cluster has only database 0.
pub(crate) const DISABLED: &str = "ERR databases 1 to 15 are disabled until every member supports them";

/// The stored form of a user's key.
pub fn stored_key(database: u8, key: &[u8]) -> Bytes {
    if database == 0 { Bytes::copy_from_slice(key) } else { with_prefix(database, key) }
}

/// Adds the prefix even for database 0.
pub(crate) fn with_prefix(database: u8, key: &[u8]) -> Bytes {
    [&PREFIX[..], &[database], key].concat().into()
}

/// The database and the user's key of a stored key.
#[inline]
pub fn split(stored: &[u8]) -> (u8, &[u8]) {
    match stored.strip_prefix(&PREFIX) {
        Some([database @ 0..DATABASES, key @ ..]) => (*database, key),
        _ => (0, stored),
    }
}

/// Returns true if the key has the prefix, so that a user may not name it.
#[inline]
pub fn is_reserved(key: &[u8]) -> bool {
    split(key).1.len() < key.len()
}

/// The size of a database, or of a part of one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct KeyCount {
    pub(crate) keys: usize,
    /// Keys with an expiry time.
    pub(crate) expiring: usize,
    /// Hashes with expiring fields. See `ShardStatistics` for its place on the wire.
    #[serde(skip)]
    pub(crate) with_expiring_fields: usize,
}

impl std::iter::Sum for KeyCount {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |a, b| Self {
            keys: a.keys + b.keys,
            expiring: a.expiring + b.expiring,
            with_expiring_fields: a.with_expiring_fields + b.with_expiring_fields,
        })
    }
}
