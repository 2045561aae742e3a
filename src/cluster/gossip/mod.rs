//! The SWIM failure detector. Takes inputs and the time; returns effects and the next deadline.
//!
//! foca implements the protocol. This module adds an envelope, continuous announcements to seeds and dead members,
//! direct challenges to suspects, an immediate probe when a TCP link breaks, and timers that exclude local pauses. See
//! ADR 0003.

mod config;
mod effect;
mod identity;
mod join;
mod packet;
mod seed_watch;
mod suspicion;
mod view;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use foca::{Foca, NoCustomBroadcast, Timer};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub use config::{BadTiming, GossipConfig, MEMBERS_MAX, SEEDS_MAX, Timing};
use effect::EffectBuffer;
pub use effect::{Effect, Member, MemberState, Refusal};
use identity::Identity;
pub use seed_watch::{NamedSeed, SeedWatch};
use view::{ChangeTrackingCodec, View};

use crate::base::id::NodeId;
use crate::base::round_trip::RoundTrip;
use crate::base::vec_map::VecMap;
use crate::protocol::datagram::Stamp;

/// A timer event.
#[derive(Debug)]
enum Alarm {
    /// A foca timer.
    Foca(Timer<Identity>),
    /// Announce to seeds and dead members.
    Announce,
    /// Probe the addresses of lost members.
    ProbeLost,
    /// Announce to members known only from the ring.
    Introduce,
    /// Challenge suspects and mark expired ones down.
    Suspects,
    /// An on-demand probe has timed out.
    Probe(suspicion::Probe),
}

/// The failure detector of one node.
///
/// After each call that takes `now_ms`, drain [`Gossip::next_effect`] and schedule [`Gossip::tick`] for
/// [`Gossip::next_deadline`]. Extra ticks are harmless. `now_ms` may come from any monotonic clock.
pub struct Gossip {
    foca: Foca<Identity, ChangeTrackingCodec, StdRng, NoCustomBroadcast>,
    /// foca's member list may have changed since the last refresh.
    dirty: Arc<AtomicBool>,
    timing: Timing,
    buffer: EffectBuffer,
    /// Separate from foca's generator.
    rng: StdRng,
    view: View,
    seeds: Vec<SocketAddr>,
    /// Seed addresses from which a valid datagram has arrived.
    seeds_heard: BTreeSet<SocketAddr>,
    seeds_met: bool,
    announcing: join::Announcing,
    /// Members known only from the ring, waiting for an announcement.
    unheard: Vec<(NodeId, SocketAddr)>,
    /// Ordered by deadline, then creation, as foca requires.
    alarms: BTreeMap<(u64, u64), Alarm>,
    alarms_set: u64,
    clock: Clock,
    digest_notices: VecMap<NodeId, u64>,
    logged: packet::Logged,
    has_left: bool,
    has_rejoined: bool,
    faults: u64,
}

/// A clock that excludes local pauses, so that they do not count as silence of other members.
#[derive(Debug)]
struct Clock {
    /// The latest time supplied by the caller.
    now_ms: u64,
    /// Total time spent paused.
    slept_ms: u64,
}

impl Clock {
    fn awake_ms(&self) -> u64 {
        self.now_ms - self.slept_ms
    }
}

impl Gossip {
    /// Creates a detector that starts announcing to its seeds on the first [`Gossip::tick`].
    ///
    /// # Errors
    /// [`BadTiming`] if the settings are invalid.
    pub fn new(now_ms: u64, config: GossipConfig, seed: u64) -> Result<Self, BadTiming> {
        Self::with_round_trip(now_ms, config, seed, RoundTrip::DEFAULT)
    }

    pub(crate) fn with_round_trip(
        now_ms: u64,
        config: GossipConfig,
        seed: u64,
        round_trip: RoundTrip,
    ) -> Result<Self, BadTiming> {
        let timing = Timing::derive(config.heartbeat_interval_ms, config.failure_timeout_ms)?.allow(round_trip);
        if !identity::can_write_to(config.address) {
            return Err(BadTiming::Address);
        }

        let mut rng = StdRng::seed_from_u64(seed);
        let identity = Identity {
            node: config.node,
            address: config.address,
            incarnation: config.incarnation,
            bump: 0,
            left: false,
        };
        let foca_rng = StdRng::seed_from_u64(rng.random());
        let stamp = Stamp { cluster: config.cluster.fingerprint(), ..Stamp::default() };
        let dirty = Arc::new(AtomicBool::new(false));

        let mut gossip = Self {
            foca: Foca::new(identity, timing.foca(), foca_rng, ChangeTrackingCodec { dirty: dirty.clone() }),
            dirty,
            timing,
            buffer: EffectBuffer::new(stamp),
            rng,
            view: View::default(),
            seeds: Vec::new(),
            seeds_heard: BTreeSet::new(),
            seeds_met: false,
            announcing: join::Announcing::default(),
            unheard: Vec::new(),
            alarms: BTreeMap::new(),
            alarms_set: 0,
            clock: Clock { now_ms, slept_ms: 0 },
            digest_notices: VecMap::new(),
            logged: packet::Logged::default(),
            has_left: false,
            has_rejoined: false,
            faults: 0,
        };

        gossip.seeds(now_ms, config.seeds);
        Ok(gossip)
    }

    /// Runs the timers that are due.
    pub fn tick(&mut self, now_ms: u64) {
        let now = self.wake(now_ms);
        while let Some(entry) = self.alarms.first_entry()
            && entry.key().0 <= now
        {
            match entry.remove() {
                Alarm::Foca(timer) => {
                    let handled = self.foca.handle_timer(timer, &mut self.buffer);
                    self.count_error(handled);
                }
                Alarm::Announce => self.announce_round(),
                Alarm::ProbeLost => self.probe_lost(),
                Alarm::Introduce => self.introduce_some(),
                Alarm::Suspects => self.visit_suspects(),
                Alarm::Probe(probe) => self.probe_timed_out(probe),
            }
            self.drain_foca();
        }
    }

    /// When to call [`Gossip::tick`] next; `None` once this node has left.
    pub fn next_deadline(&self) -> Option<u64> {
        self.alarms.first_key_value().map(|(&(at, _), _)| at + self.clock.slept_ms)
    }

    /// Takes the next effect.
    pub fn next_effect(&mut self) -> Option<Effect> {
        self.buffer.effects.pop_front()
    }

    /// Replaces the seed addresses. Keeps at most [`SEEDS_MAX`] and ignores this node's own.
    pub fn seeds(&mut self, now_ms: u64, mut seeds: Vec<SocketAddr>) {
        self.wake(now_ms);
        seeds.sort_unstable();
        seeds.dedup();
        seeds.retain(|&seed| seed != self.address() && identity::can_write_to(seed));
        seeds.truncate(SEEDS_MAX);
        if self.seeds != seeds || self.announcing.never() {
            self.seeds = seeds;
            self.seeds_heard.retain(|heard| self.seeds.contains(heard));
            self.count_seeds();
            self.announce_soon(0);
        }
    }

    /// Records a valid datagram from an address.
    fn heard_from(&mut self, from: SocketAddr) {
        if self.seeds.contains(&from) && self.seeds_heard.insert(from) {
            self.count_seeds();
        }
    }

    fn count_seeds(&mut self) {
        let heard = self.seeds_heard.len();
        if !self.seeds_met && heard > 0 && 2 * (heard + 1) > self.seeds.len() + 1 {
            self.seeds_met = true;
            self.buffer.effects.push_back(Effect::SeedsMet);
        }
    }

    /// Sets the membership digest sent with every datagram. A change is gossiped to three members at once.
    pub fn local_digest(&mut self, digest: u64, epoch: u64) {
        let stamp = Stamp { digest, epoch, ..self.buffer.stamp };
        if self.buffer.stamp != stamp && !self.has_left {
            self.buffer.stamp = stamp;
            let gossip_result = self.foca.gossip(&mut self.buffer);
            self.count_error(gossip_result);
        }
    }

    /// Moves this node to a new address, and tells the members.
    pub(crate) fn move_to(&mut self, now_ms: u64, address: SocketAddr) {
        self.wake(now_ms);
        if !self.has_left && identity::can_write_to(address) {
            let moved =
                self.foca.change_identity(Identity { address, ..self.foca.identity().next() }, &mut self.buffer);
            self.count_error(moved);
            self.drain_foca();
            let members = self.view.members().map(|member| member.address).take(SEEDS_MAX).collect();
            self.announce_at(members);
        }
    }

    /// Announces this node at addresses where members may be.
    pub(crate) fn announce_at(&mut self, mut addresses: Vec<SocketAddr>) {
        addresses.retain(|address| !self.has_left && *address != self.address() && identity::can_write_to(*address));
        for address in addresses {
            self.announce_to(address);
        }
    }

    /// Announces this node's departure. All later input is ignored.
    pub fn leave(&mut self, now_ms: u64) {
        self.wake(now_ms);
        if self.has_left {
            return;
        }
        let departed_identity = Identity { left: true, ..self.foca.identity().next() };
        let changed = self.foca.change_identity(departed_identity, &mut self.buffer);
        self.count_error(changed);
        let left = self.foca.leave_cluster(&mut self.buffer);
        self.count_error(left);
        // Repeat in case of loss. Each round reaches three members, which forward it.
        for _ in 0..2 {
            let gossip_result = self.foca.gossip(&mut self.buffer);
            self.count_error(gossip_result);
        }
        self.has_left = true;
        self.buffer.alarms.clear();
        self.alarms.clear();
    }

    /// Every member known but this node, by id.
    pub fn members(&self) -> impl Iterator<Item = Member> + '_ {
        self.view.members()
    }

    /// Looks up a member.
    pub fn member(&self, id: &NodeId) -> Option<Member> {
        self.view.member(id)
    }

    /// Returns true if this node is in contact with a live member.
    pub fn connected(&self) -> bool {
        self.buffer.connected
    }

    /// Returns true if this node is connected or a seed has ever answered.
    pub fn answered(&self) -> bool {
        self.buffer.connected || !self.seeds_heard.is_empty()
    }

    /// Returns true if this node has learned since the last call that the others had marked it down.
    pub(crate) fn take_rejoined(&mut self) -> bool {
        std::mem::take(&mut self.has_rejoined)
    }

    /// The number of internal errors. A nonzero value indicates a bug.
    pub fn faults(&self) -> u64 {
        self.faults
    }

    /// This node's advertised address.
    pub fn address(&self) -> SocketAddr {
        self.foca.identity().address
    }

    /// Advances the clock and returns the time excluding pauses.
    fn wake(&mut self, now_ms: u64) -> u64 {
        self.clock.now_ms = self.clock.now_ms.max(now_ms);
        if let Some((&(due, _), _)) = self.alarms.first_key_value() {
            let late_ms = self.clock.awake_ms().saturating_sub(due);
            if late_ms > self.timing.stall_ms {
                self.clock.slept_ms += late_ms;
            }
        }
        self.clock.awake_ms()
    }

    fn set_alarm(&mut self, at: u64, alarm: Alarm) -> (u64, u64) {
        self.alarms_set += 1;
        let key = (at, self.alarms_set);
        self.alarms.insert(key, alarm);
        key
    }

    fn count_error(&mut self, outcome: Result<(), foca::Error>) {
        self.faults += u64::from(outcome.is_err());
    }

    /// Processes foca's new timers, rejoins and member changes.
    fn drain_foca(&mut self) {
        let now = self.clock.awake_ms();
        for (timer, after) in std::mem::take(&mut self.buffer.alarms) {
            let after_ms = u64::try_from(after.as_millis()).expect("periods are hours at most");
            self.set_alarm(now + after_ms, Alarm::Foca(timer));
        }
        self.refresh();
        // Other members know only the previous identity, so announce the new one soon.
        if std::mem::take(&mut self.buffer.returned) {
            self.announcing.reset_backoff();
            self.has_rejoined = true;
        }
        if !self.buffer.connected {
            self.search();
        }
        self.introduce_soon();
    }
}
