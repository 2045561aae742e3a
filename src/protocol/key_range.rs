//! The keys that a keyspace rule selects, and the progress of a search for one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::keyspace::{Keyspace, Keyspaces};
use crate::base::database;
use crate::base::system_key::is_system;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KeyRange {
    pub(crate) database: u8,
    pub(crate) prefix: Bytes,
    /// The longer prefixes of other keyspaces.
    pub(crate) except: Vec<Bytes>,
}

impl KeyRange {
    pub(crate) fn of(rule: &Keyspace, all: &Keyspaces) -> Self {
        let nested = all.active().filter(|other| rule.covers(other) && other.prefix != rule.prefix);
        let except = nested.map(|other| other.prefix.clone()).collect();
        Self { database: rule.database, prefix: rule.prefix.clone(), except }
    }

    pub(crate) fn contains(&self, stored: &[u8]) -> bool {
        let (database, key) = database::split(stored);
        database == self.database
            && key.starts_with(&self.prefix)
            && !is_system(stored)
            && !self.except.iter().any(|prefix| key.starts_with(prefix))
    }
}

/// A partition and a scan position in it.
pub(crate) type SearchCursor = (u16, u64);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Search {
    Found,
    NotFound,
    Continue(SearchCursor),
}
