//! The consistency levels of keyspaces, for native clients, whose requests always carry a level.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::keyspace::Keyspaces;
use crate::base::database;
use crate::base::level::Level;

/// These bits are all set in the fingerprint of a routing table if a keyspace sets a level. `Ask::Routes` with exactly
/// this value then returns the [`Levels`] in an `Answer::Reply`.
pub(crate) const HAS_LEVELS: u64 = u64::MAX << 32;

/// The database, prefix and level of each keyspace, longest prefix first.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Levels(Vec<(u8, Bytes, Option<Level>)>);

impl Levels {
    pub(crate) fn new(keyspaces: &Keyspaces) -> Self {
        Self(keyspaces.iter().map(|rule| (rule.database, rule.prefix.clone(), rule.consistency)).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn of(&self, stored: &[u8]) -> Option<Level> {
        let (database, key) = database::split(stored);
        self.0.iter().find(|(db, prefix, _)| *db == database && key.starts_with(prefix))?.2
    }
}
