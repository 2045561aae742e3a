//! Member discovery. Keeps announcing this node to seeds, dead members and members known only from the ring.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use rand::RngExt;
use rand::seq::{IteratorRandom, SliceRandom};

use super::config::{
    ANNOUNCE_DOWN_MAX, ANNOUNCE_MS, CHALLENGERS, INTRODUCTIONS_PER_TURN, PROBE_LOST_MS, SEARCH_MS_MAX, SEARCH_MS_MIN,
};
use super::identity::Identity;
use super::{Alarm, Gossip, MEMBERS_MAX, MemberState};
use crate::base::id::NodeId;
use crate::protocol::datagram::Kind;

/// The announcement timer and backoff.
#[derive(Debug, Default)]
pub(super) struct Announcing {
    alarm: Option<(u64, u64)>,
    /// The next interval while unconnected.
    search_ms: Option<u64>,
}

impl Announcing {
    /// Whether no round has been planned yet.
    pub(super) fn never(&self) -> bool {
        self.alarm.is_none()
    }

    /// Resets the backoff.
    pub(super) fn reset_backoff(&mut self) {
        self.search_ms = None;
    }
}

impl Gossip {
    /// Brings the next round forward to at most `in_ms` from now.
    pub(super) fn announce_soon(&mut self, in_ms: u64) {
        if self.has_left {
            return;
        }
        let at = self.clock.awake_ms() + in_ms;
        if let Some(key) = self.announcing.alarm {
            if key.0 <= at {
                return;
            }
            self.alarms.remove(&key);
        }
        self.announcing.alarm = Some(self.set_alarm(at, Alarm::Announce));
    }

    /// Starts announcing at short intervals after this node lost all contact or was declared down.
    pub(super) fn search(&mut self) {
        if self.announcing.search_ms.is_none() {
            self.announcing.search_ms = Some(SEARCH_MS_MIN);
            let soon_ms = self.rng.random_range(0..SEARCH_MS_MIN);
            self.announce_soon(soon_ms);
        }
    }

    /// Announces to all seeds if unconnected, or else to those that never answered, or else to one that is not alive.
    /// Also contacts some dead members, which may be across a network partition.
    pub(super) fn announce_round(&mut self) {
        let missing = self.seeds.iter().copied().filter(|&seed| !self.view.lives_at(seed));
        let unheard: Vec<SocketAddr> = missing.clone().filter(|seed| !self.seeds_heard.contains(seed)).collect();
        let mut to: Vec<SocketAddr> = match (self.buffer.connected, unheard.is_empty()) {
            (false, _) => self.seeds.clone(),
            (true, false) => unheard.clone(),
            (true, true) => missing.choose(&mut self.rng).into_iter().collect(),
        };

        let own = self.address();
        let away = self.view.members().filter(|m| matches!(m.state, MemberState::Down | MemberState::Left));
        let away = away.map(|m| m.address).filter(|&address| address != own && !self.view.lives_at(address));
        to.extend(away.sample(&mut self.rng, ANNOUNCE_DOWN_MAX));

        to.sort_unstable();
        to.dedup();
        for address in to {
            self.announce_to(address);
        }

        let pause_ms = if self.buffer.connected {
            self.announcing.search_ms = None;
            // Retry unanswered seeds quickly, or the nodes met so far might bootstrap a second cluster.
            if unheard.is_empty() { ANNOUNCE_MS } else { SEARCH_MS_MAX }
        } else {
            let pause_ms = self.announcing.search_ms.unwrap_or(SEARCH_MS_MIN);
            self.announcing.search_ms = Some((pause_ms * 2).min(SEARCH_MS_MAX));
            pause_ms
        };
        let in_ms = pause_ms + self.rng.random_range(0..=pause_ms / 2);
        self.announcing.alarm = None;
        self.announce_soon(in_ms);
    }

    /// Schedules [`Self::probe_lost`], unless it is scheduled already.
    pub(super) fn probe_lost_soon(&mut self) {
        if !self.has_left && !self.alarms.values().any(|alarm| matches!(alarm, Alarm::ProbeLost)) {
            self.set_alarm(self.clock.awake_ms() + PROBE_LOST_MS, Alarm::ProbeLost);
        }
    }

    /// Announces this node to the most recently lost member and to one other at random, so that a member that restarts
    /// without seeds is found within its discovery window. In a large cluster about [`CHALLENGERS`] members do so per
    /// round.
    pub(super) fn probe_lost(&mut self) {
        let (alive, mut lost): (Vec<_>, Vec<_>) =
            self.view.known.values().partition(|known| known.state == MemberState::Alive);
        let taken: BTreeSet<SocketAddr> =
            alive.iter().map(|known| known.identity.address).chain([self.address()]).collect();
        lost.retain(|known| !taken.contains(&known.identity.address));
        let Some(latest) = lost.iter().max_by_key(|known| known.since_ms).map(|known| known.identity.address) else {
            return;
        };
        if self.rng.random_range(0..taken.len()) < CHALLENGERS {
            let others = lost.iter().map(|known| known.identity.address).filter(|address| *address != latest);
            let other = others.choose(&mut self.rng);
            if let Some(other) = other {
                self.announce_to(other);
            }
            self.announce_to(latest);
        }
        self.probe_lost_soon();
    }

    /// Takes the ring's members (ID, incarnation, address) and, once connected, announces this node in batches to those
    /// unknown to gossip.
    ///
    /// One reply cannot list a large cluster, so some members would otherwise appear down for half a minute. Only the
    /// newer node of each pair announces, so that a joiner is not flooded.
    pub fn introduce(&mut self, now_ms: u64, members: Vec<(NodeId, u64, SocketAddr)>) {
        self.wake(now_ms);
        let own = self.foca.identity();
        let before = members.into_iter().filter(|(id, life, _)| (*life, id) < (own.incarnation, &own.node));
        let unheard = before.filter(|(id, ..)| !self.view.known.contains_key(id));
        self.unheard = unheard.take(MEMBERS_MAX).map(|(id, _, address)| (id, address)).collect();
        self.unheard.shuffle(&mut self.rng);
        self.introduce_soon();
    }

    /// Schedules the next batch of introductions, if needed.
    pub(super) fn introduce_soon(&mut self) {
        let waits = self.buffer.connected && !self.unheard.is_empty() && !self.has_left;
        if waits && !self.alarms.values().any(|alarm| matches!(alarm, Alarm::Introduce)) {
            self.set_alarm(self.clock.awake_ms() + self.timing.spread_ms, Alarm::Introduce);
        }
    }

    /// Announces to one batch of the members that are still unknown.
    pub(super) fn introduce_some(&mut self) {
        self.unheard.retain(|(id, _)| !self.view.known.contains_key(id));
        let rest = self.unheard.len().saturating_sub(INTRODUCTIONS_PER_TURN);
        for (_, address) in self.unheard.split_off(rest) {
            self.announce_to(address);
        }
    }

    /// Announces this node to an address. foca requires a destination identity, so this sends a placeholder that the
    /// receiver replaces.
    pub(super) fn announce_to(&mut self, to: SocketAddr) {
        let placeholder = Identity { address: to, ..self.foca.identity().clone() };
        self.buffer.kind = Kind::Announce;
        let sent = self.foca.announce(placeholder, &mut self.buffer);
        self.buffer.kind = Kind::Packet;
        self.count_error(sent);
    }
}
