//! Advertises this node's subscriptions. Each peer has at most one change in flight; later updates are combined into
//! the next.

use std::collections::{BTreeMap, BTreeSet};

use super::{Change, INTEREST_BYTES_MAX, INTEREST_NAMES_MAX, Name, Roster};
use crate::base::channel::Kind;
use crate::base::notify::Classes;
use crate::cluster::view::PeerIx;

/// The subscription state sent to each peer.
#[derive(Debug)]
pub struct Ledger {
    version: u64,
    everything: bool,
    classes: Classes,
    peers: BTreeMap<PeerIx, Told>,
}

impl Default for Ledger {
    fn default() -> Self {
        // Version 1 advertises no subscriptions. A peer forwards everything until it receives a version.
        Self { version: 1, everything: false, classes: Classes::NONE, peers: BTreeMap::new() }
    }
}

/// The state of one peer.
#[derive(Debug)]
struct Told {
    incarnation: u64,
    alive: bool,
    /// The version it has acknowledged; 0 for none.
    known: u64,
    under_way: Option<u64>,
    /// Names changed since the last version sent. Bounded by [`INTEREST_NAMES_MAX`] and [`INTEREST_BYTES_MAX`].
    changed: BTreeSet<Name>,
    changed_bytes: usize,
    /// The peer needs the full state.
    anew: bool,
}

impl Told {
    fn nothing(incarnation: u64, alive: bool) -> Self {
        Self { incarnation, alive, known: 0, under_way: None, changed: BTreeSet::new(), changed_bytes: 0, anew: true }
    }
}

impl Told {
    fn note(&mut self, names: &[Name]) {
        for name in names {
            if self.changed.insert(name.clone()) {
                self.changed_bytes += name.1.len();
            }
        }
    }

    fn take_changed(&mut self) -> BTreeSet<Name> {
        self.changed_bytes = 0;
        std::mem::take(&mut self.changed)
    }
}

impl Ledger {
    /// Records added or removed names and the current event classes. Returns the resulting version.
    pub fn changed<S>(&mut self, names: &[Name], roster: &Roster<S>, classes: Classes) -> u64 {
        let classes = roster.heard(classes);
        if names.is_empty() && classes == self.classes {
            return self.version;
        }
        self.version += 1;
        self.classes = classes;
        let (count, bytes) = (roster.names_len(), roster.bytes());
        let too_many = |share: usize| count > INTEREST_NAMES_MAX / share || bytes > INTEREST_BYTES_MAX / share;
        // Hysteresis: keep asking for everything until usage falls to half the limit.
        let everything = too_many(if self.everything { 2 } else { 1 });
        let turned = everything != std::mem::replace(&mut self.everything, everything);
        for told in self.peers.values_mut() {
            told.anew |= turned;
            if !everything && !told.anew {
                told.note(names);
            }
            // Beyond these limits the full state is no larger than the delta.
            let too_much = told.changed.len() > INTEREST_NAMES_MAX || told.changed_bytes > INTEREST_BYTES_MAX;
            if everything || told.anew || too_much {
                told.anew |= !everything;
                told.take_changed();
            }
        }
        self.version
    }

    /// Updates the peers from their index, incarnation and liveness.
    pub fn follow(&mut self, members: impl Iterator<Item = (PeerIx, u64, bool)>) {
        let mut before = std::mem::take(&mut self.peers);
        for (peer, incarnation, alive) in members {
            let told = before.remove(&peer).filter(|told| told.incarnation == incarnation);
            self.peers
                .insert(peer, told.map_or_else(|| Told::nothing(incarnation, alive), |told| Told { alive, ..told }));
        }
    }

    /// The next change for a live, outdated peer with none in flight. Report the result to [`Ledger::answered`].
    pub fn next<S>(&mut self, peer: PeerIx, roster: &Roster<S>) -> Option<(u64, Change)> {
        let told = self.peers.get_mut(&peer)?;
        if !told.alive || told.under_way.is_some() || (told.known == self.version && !told.anew) {
            return None;
        }
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        let changed = told.take_changed();
        if self.everything {
        } else if told.anew {
            let all = Kind::ALL.iter().flat_map(|kind| roster.names(*kind).map(|name| (*kind, name.clone())));
            added.extend(all);
        } else {
            for (kind, name) in changed {
                let list = if roster.count(kind, &name) > 0 { &mut added } else { &mut removed };
                list.push((kind, name));
            }
        }
        let base = if told.anew { 0 } else { told.known };
        told.anew = false;
        told.under_way = Some(self.version);
        let (version, everything, classes) = (self.version, self.everything, self.classes);
        Some((told.incarnation, Change { base, version, everything, classes, added, removed }))
    }

    /// Records whether the peer applied a change. After a failure or unknown result it gets the full state.
    pub fn answered(&mut self, peer: PeerIx, incarnation: u64, taken: bool) {
        let Some(told) = self.peers.get_mut(&peer).filter(|told| told.incarnation == incarnation) else { return };
        let Some(version) = told.under_way.take() else { return };
        if taken {
            told.known = version;
        } else {
            (told.known, told.anew) = (0, true);
            told.take_changed();
        }
    }

    /// The highest version acknowledged by every live peer.
    pub fn known(&self) -> u64 {
        self.peers.values().filter(|told| told.alive).map(|told| told.known).min().unwrap_or(u64::MAX)
    }

    /// The keyspace event classes that this node wants.
    pub fn classes(&self) -> Classes {
        self.classes
    }

    /// All peers.
    pub fn peers(&self) -> impl Iterator<Item = PeerIx> + use<> {
        self.peers.keys().copied().collect::<Vec<_>>().into_iter()
    }
}
