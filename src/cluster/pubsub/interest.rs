//! The subscriptions advertised by a peer.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Change;
use crate::base::channel::Kind;
use crate::base::glob;
use crate::base::notify::Classes;

/// The subscriptions of one incarnation of a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interest {
    version: u64,
    everything: bool,
    classes: Classes,
    names: [BTreeSet<Bytes>; 3],
}

/// The change has the wrong base version and was not applied. The peer must send its full state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("subscription base version mismatch")]
pub struct VersionMismatch;

impl Interest {
    /// Applies a change, ignoring outdated ones.
    ///
    /// # Errors
    /// If the base version does not match.
    pub fn take(&mut self, change: Change) -> Result<(), VersionMismatch> {
        if change.version <= self.version {
            return Ok(());
        }
        if change.base == 0 {
            self.names = Default::default();
        } else if change.base != self.version {
            return Err(VersionMismatch);
        }
        self.version = change.version;
        self.everything = change.everything;
        self.classes = change.classes;
        for (kind, name) in change.removed {
            self.names[kind as usize].remove(&name);
        }
        for (kind, name) in change.added {
            self.names[kind as usize].insert(name);
        }
        Ok(())
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Returns true if the peer wants messages on this channel.
    pub fn wants(&self, kind: Kind, channel: &[u8]) -> bool {
        self.everything
            || self.names[kind as usize].contains(channel)
            || kind == Kind::Channel
                && self.names[Kind::Pattern as usize].iter().any(|pattern| glob::matches(pattern, channel))
    }

    /// The keyspace event classes that the peer wants.
    pub fn classes(&self) -> Classes {
        self.classes
    }
}
