//! The operation that takes a transaction's writes to the coordinator of one partition.
//!
//! A driver first executes commands on copies of their keys. The coordinator repeats them on the same values, with the
//! same time and random seed, and so gets the same results.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::generic::{self, ArgRefs};
use crate::base::database;
use crate::base::entry::EntryRef;
use crate::base::hlc::{UnixMs, Version};
use crate::base::op::Op;
use crate::protocol::record::{decode, encode};

pub(crate) const NAME: &[u8] = b"trellis.replay";

/// An operation with everything else that its result depends on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) op: Op,
    pub(crate) now: UnixMs,
    pub(crate) seed: u64,
}

/// What follows the writes. Append only.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Ending {
    /// Keeps the writes, and replies `OK`.
    Commit,
    /// Replies as this step does, and undoes everything.
    Try(Step),
    /// Replies with a [`Found`], or null if the key is absent, and undoes everything.
    Read { key: Bytes, now: Option<UnixMs>, bytes_max: usize },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Replay {
    /// The version of each key's value before the transaction. Nothing is executed if one has changed.
    pub(crate) bases: BTreeMap<Bytes, Option<Version>>,
    pub(crate) writes: Vec<Step>,
    pub(crate) ending: Ending,
}

/// A value that [`Ending::Read`] has found.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Found<'a> {
    pub(crate) version: Version,
    pub(crate) bytes: usize,
    /// The whole value, unless it exceeds the limit.
    #[serde(borrow)]
    pub(crate) entry: Option<EntryRef<'a>>,
}

impl Replay {
    /// Builds an operation that declares all keys. `takes_leases` marks a read that precedes a commit as a write.
    pub(crate) fn to_op(&self, takes_leases: bool) -> Op {
        let read = if let Ending::Read { key, .. } = &self.ending { Some(key) } else { None };
        let key = read.or(self.bases.keys().next()).expect("a replay has a key");
        let with_database = |stored: &Bytes| {
            let (database, key) = database::split(stored);
            database::with_prefix(database, key)
        };
        let others: Vec<Bytes> = self.bases.keys().filter(|other| *other != key).map(with_database).collect();
        let keys: ArgRefs<'_> = [&[][..]].into_iter().chain(others.iter().map(|key| &key[..])).collect();
        let writes = takes_leases || matches!(self.ending, Ending::Commit);
        Op { key: key.clone(), ..generic::build(0, writes, &keys, &[NAME, &encode(self)]) }
    }

    pub(crate) fn decode(op: &Op) -> Option<Self> {
        decode(generic::args(op)?.nth(1)?)
    }
}

#[inline]
pub(crate) fn is_replay(op: &Op) -> bool {
    generic::name(op) == Some(NAME)
}
