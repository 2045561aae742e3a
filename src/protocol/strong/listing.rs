//! A group's part of commands such as `SCAN` and `FLUSHDB`.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::base::slot::Partition;

/// Each task has one postcard reply. Patterns are encoded `KeyQuery`s.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum KeysTask {
    /// Returns the number of keys.
    Count,
    /// Returns the keys that match.
    List(Bytes),
    /// Returns a [`Page`] for each of the leading partitions. `from` is a position in the first.
    Scan { partitions: Range<u16>, from: u64, count: usize, pattern: Bytes },
    /// Returns an optional key, picked by this random number.
    Random(u64),
    /// Returns the number of keys that remain, because the keyspace has history or signers.
    Flush,
    /// Returns the reply to an encoded request for a search index. Needs `Feature::Search`.
    Query(Bytes),
}

/// A partition, keys in it, and the position of its next page.
pub(crate) type Page = (Partition, Vec<Bytes>, Option<u64>);
