//! System keys: the node's own records, stored and replicated beside users' keys.
//!
//! They are never evicted, offloaded, flushed or listed, and only `OpKind::System` can access them. A key consists of
//! [`PREFIX`], its [`Kind`], its slot as two big-endian bytes, and a name.

use bytes::Bytes;

use super::slot::{SLOTS, Slot};

/// Not valid UTF-8, and long enough that no binary key starts with it by chance.
const PREFIX: [u8; 8] = *b"\xff\xf5TRL\0\xc0s";
const NAME_AT: usize = PREFIX.len() + 3;

/// The type of a record. The discriminants are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Job = b'j',
    Route = b'r',
    Hooks = b'h',
    /// The last `FLUSHDB` of a partition. The name is the database.
    Flush = b'f',
    /// A record of a key's history. The name is the key's SHA-256 and a height.
    History = b'c',
    /// A record of a blob, a chunk or an upload.
    Blob = b'b',
    /// The latest catalog of users and function libraries.
    Catalog = b'C',
    /// Only in a Raft log: a `SWAPDB` of a partition.
    Swap = b'w',
    /// Only in backups: the definition of the named keyspace.
    Keyspace = b'k',
    /// Only in backups: entries of the named keyspace. The slot is the shard.
    Shard = b's',
    /// Only in backups: a blob whose content is in a separate file.
    BlobFile = b'F',
}

#[inline]
pub(crate) fn is_system(key: &[u8]) -> bool {
    key.len() >= NAME_AT && key.starts_with(&PREFIX)
}

pub(crate) fn new(kind: Kind, slot: Slot, name: &[u8]) -> Bytes {
    [&PREFIX[..], &[kind as u8], &slot.0.to_be_bytes(), name].concat().into()
}

/// Returns the name if `key` is a system key of this kind.
pub(crate) fn name(kind: Kind, key: &[u8]) -> Option<&[u8]> {
    (is_system(key) && key[PREFIX.len()] == kind as u8).then(|| &key[NAME_AT..])
}

/// Returns true if encoded data may have a key of this kind.
pub(crate) fn occurs_in(kind: Kind, encoded: &[u8]) -> bool {
    memchr::memmem::find_iter(encoded, &PREFIX).any(|at| encoded.get(at + PREFIX.len()) == Some(&(kind as u8)))
}

/// Returns the slot if `key` is a system key.
#[inline]
pub(crate) fn slot(key: &[u8]) -> Option<Slot> {
    is_system(key).then(|| Slot(u16::from_be_bytes([key[NAME_AT - 2], key[NAME_AT - 1]]) % SLOTS))
}
