//! Advertises this node's subscriptions. Each peer has at most one change in flight; later updates are combined into
//! the next.

use std::collections::BTreeSet;

use super::{Change, INTEREST_BYTES_MAX, INTEREST_NAMES_MAX, Name, SubscriptionTable};
use crate::base::channel::Kind;
use crate::base::notify::Classes;
use crate::base::vec_map::VecMap;
use crate::cluster::view::PeerIx;

/// The subscription state sent to each peer.
#[derive(Debug)]
pub struct AdvertisedSubscriptions {
    version: u64,
    everything: bool,
    /// There are too many names to advertise.
    pub(crate) omits_names: bool,
    /// Asks for every message, so that a new subscriber gets them before the peers know of it. Applies from the next
    /// call of [`Self::changed`].
    pub(crate) wants_broadcast: bool,
    classes: Classes,
    peers: VecMap<PeerIx, PeerState>,
}

impl Default for AdvertisedSubscriptions {
    fn default() -> Self {
        // Version 1 advertises no subscriptions. A peer forwards everything until it receives a version.
        Self {
            version: 1,
            everything: false,
            omits_names: false,
            wants_broadcast: false,
            classes: Classes::NONE,
            peers: VecMap::new(),
        }
    }
}

/// The state of one peer.
#[derive(Debug)]
struct PeerState {
    incarnation: u64,
    alive: bool,
    /// The version it has acknowledged; 0 for none.
    known: u64,
    in_flight: Option<u64>,
    /// Names changed since the last version sent. Bounded by [`INTEREST_NAMES_MAX`] and [`INTEREST_BYTES_MAX`].
    changed: BTreeSet<Name>,
    changed_bytes: usize,
    /// The peer needs the full state.
    needs_full_sync: bool,
}

impl PeerState {
    fn nothing(incarnation: u64, alive: bool) -> Self {
        Self {
            incarnation,
            alive,
            known: 0,
            in_flight: None,
            changed: BTreeSet::new(),
            changed_bytes: 0,
            needs_full_sync: true,
        }
    }
}

impl PeerState {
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

impl AdvertisedSubscriptions {
    /// Records the names whose subscribers have changed, and the current event classes. Returns the resulting version.
    pub fn changed<S>(&mut self, names: &[Name], subscriptions: &SubscriptionTable<S>, classes: Classes) -> u64 {
        let classes = subscriptions.heard(classes);

        let count = subscriptions.names_len();
        let bytes = subscriptions.bytes();
        let too_many = |share: usize| count > INTEREST_NAMES_MAX / share || bytes > INTEREST_BYTES_MAX / share;
        // Hysteresis: keep asking for everything until usage falls to half the limit.
        let omits_names = too_many(if self.omits_names { 2 } else { 1 });
        let everything = self.wants_broadcast || omits_names;
        let turned = (everything, omits_names) != (self.everything, self.omits_names);
        self.everything = everything;
        self.omits_names = omits_names;

        if !turned && classes == self.classes && names.is_empty() {
            return self.version;
        }
        self.version += 1;
        self.classes = classes;

        for state in self.peers.values_mut() {
            state.needs_full_sync |= turned;
            if !omits_names && !state.needs_full_sync {
                state.note(names);
            }
            // Beyond these limits the full state is no larger than the delta.
            let too_much = state.changed.len() > INTEREST_NAMES_MAX || state.changed_bytes > INTEREST_BYTES_MAX;
            if omits_names || state.needs_full_sync || too_much {
                state.needs_full_sync |= !omits_names;
                state.take_changed();
            }
        }
        self.version
    }

    /// Updates the peers from their index, incarnation and liveness.
    pub fn follow(&mut self, members: impl Iterator<Item = (PeerIx, u64, bool)>) {
        let mut before = std::mem::take(&mut self.peers);
        for (peer, incarnation, alive) in members {
            let state = before.remove(&peer).filter(|state| state.incarnation == incarnation);
            self.peers.insert(
                peer,
                state.map_or_else(|| PeerState::nothing(incarnation, alive), |state| PeerState { alive, ..state }),
            );
        }
    }

    /// The next change for a live, outdated peer with none in flight. Report the result to [`AdvertisedSubscriptions::answered`].
    pub fn next<S>(&mut self, peer: PeerIx, subscriptions: &SubscriptionTable<S>) -> Option<(u64, Change)> {
        let state = self.peers.get_mut(&peer)?;
        if !state.alive || state.in_flight.is_some() || (state.known == self.version && !state.needs_full_sync) {
            return None;
        }

        let mut added = Vec::new();
        let mut removed = Vec::new();
        let changed = state.take_changed();
        if self.omits_names {
        } else if state.needs_full_sync {
            let all = Kind::ALL.iter().flat_map(|kind| subscriptions.names(*kind).map(|name| (*kind, name.clone())));
            added.extend(all);
        } else {
            for (kind, name) in changed {
                let list = if subscriptions.count(kind, &name) > 0 { &mut added } else { &mut removed };
                list.push((kind, name));
            }
        }

        let base = if state.needs_full_sync { 0 } else { state.known };
        state.needs_full_sync = false;
        state.in_flight = Some(self.version);
        let Self { version, everything, classes, .. } = *self;
        Some((state.incarnation, Change { base, version, everything, classes, added, removed }))
    }

    /// Records whether the peer applied a change. After a failure or unknown result it gets the full state.
    pub fn answered(&mut self, peer: PeerIx, incarnation: u64, taken: bool) {
        let Some(state) = self.peers.get_mut(&peer).filter(|state| state.incarnation == incarnation) else { return };
        let Some(version) = state.in_flight.take() else { return };
        if taken {
            state.known = version;
        } else {
            state.known = 0;
            state.needs_full_sync = true;
            state.take_changed();
        }
    }

    /// The highest version acknowledged by every live peer.
    pub fn known(&self) -> u64 {
        self.peers.values().filter(|state| state.alive).map(|state| state.known).min().unwrap_or(u64::MAX)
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
