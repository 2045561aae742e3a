//! On-demand probes and suspicion timeouts, in addition to foca's own.
//!
//! Suspects are notified directly (the "buddy system" of Lifeguard, Dadgar et al. 2017, section IV.C), so a live member
//! refutes within one round trip even if gossip is lost.

use foca::{Codec, Member, State};
use rand::RngExt;

use super::config::{CHALLENGERS, CHALLENGES_PER_TURN_MAX};
use super::effect::MemberState;
use super::identity::{Identity, Wire};
use super::{Alarm, Gossip};
use crate::base::id::NodeId;
use crate::protocol::datagram::Kind;

/// An on-demand probe in flight.
#[derive(Debug)]
pub(super) struct Probe {
    target: Identity,
    /// The member's message count when the probe started.
    heard: u64,
    /// This is the second and final attempt.
    last: bool,
}

impl Gossip {
    /// Probes `node` now, for example because its TCP link broke, and again after `rtt_ms`. Without a reply it becomes
    /// suspect after one probe period and down `suspect_ms` later.
    pub fn suspect_hint(&mut self, now_ms: u64, node: &NodeId) {
        self.wake(now_ms);
        if self.has_left {
            return;
        }
        self.probe(node, State::Alive);
    }

    /// Probes a live member and tells it its `reported` state, unless a probe is in flight.
    pub(super) fn probe(&mut self, node: &NodeId, reported: State) {
        let Some(known) = self.view.known.get(node).filter(|k| k.state == MemberState::Alive) else { return };
        let target = known.identity.clone();
        let heard = known.heard;
        let pending = |alarm: &Alarm| matches!(alarm, Alarm::Probe(probe) if probe.target == target);
        if self.alarms.values().any(pending) {
            return;
        }
        self.challenge(&target, known.refuted, reported);
        let again_at = self.clock.awake_ms() + self.timing.rtt_ms;
        self.set_alarm(again_at, Alarm::Probe(Probe { target, heard, last: false }));
    }

    /// Probes the longest-silent members. Several suspects suggest a network or rack failure, and in a large cluster
    /// regular probing would exceed the timeout.
    fn probe_silent_members(&mut self) {
        let long_ago = self.clock.awake_ms().saturating_sub(self.timing.quiet_ms);
        let silent = self.view.known.values().filter(|k| k.state == MemberState::Alive && k.heard_ms <= long_ago);
        let mut silent: Vec<_> = silent.map(|k| (k.heard_ms, k.identity.node.clone())).collect();
        silent.sort_unstable();
        for (_, node) in silent.iter().take(CHALLENGES_PER_TURN_MAX) {
            self.probe(node, State::Alive);
        }
    }

    /// Handles a probe timeout by retrying or raising a suspicion.
    pub(super) fn probe_timed_out(&mut self, probe: Probe) {
        let Some(known) = self.view.known.get(&probe.target.node) else { return };
        if known.identity != probe.target || known.heard != probe.heard || known.state != MemberState::Alive {
            return;
        }

        let refuted = known.refuted;
        if !probe.last {
            self.challenge(&probe.target, refuted, State::Alive);
            let at = self.clock.awake_ms() + self.timing.probe_ms - self.timing.rtt_ms;
            self.set_alarm(at, Alarm::Probe(Probe { last: true, ..probe }));
            return;
        }

        let node = probe.target.node.clone();
        let suspect = Member::new(probe.target, refuted, State::Suspect);
        let raised = self.foca.apply_many(std::iter::once(suspect), true, &mut self.buffer);
        self.count_error(raised);
        let gossip_result = self.foca.gossip(&mut self.buffer);
        self.count_error(gossip_result);
        self.refresh();

        // The originator of a suspicion uses the same timeout as foca.
        let down_at = self.clock.awake_ms() + self.timing.suspect_ms;
        if let Some(known) = self.view.known.get_mut(&node) {
            known.down_at = known.down_at.min(down_at);
        }
    }

    /// Challenges suspects and marks expired ones down.
    pub(super) fn visit_suspects(&mut self) {
        let now = self.clock.awake_ms();
        let (dead, living): (Vec<_>, Vec<_>) =
            self.view.suspects().map(|k| (k.identity.clone(), k.refuted, k.down_at)).partition(|&(_, _, at)| at <= now);
        for (target, ..) in dead {
            self.mark_down(target);
        }
        if living.is_empty() {
            return;
        }
        if living.len() >= 2 {
            self.probe_silent_members();
        }
        let member_count = self.foca.num_members().max(1);
        for (target, refuted, _) in living.into_iter().take(CHALLENGES_PER_TURN_MAX) {
            if self.rng.random_range(0..member_count) < CHALLENGERS {
                self.challenge(&target, refuted, State::Suspect);
            }
        }
        self.set_alarm(now + self.timing.probe_ms, Alarm::Suspects);
    }

    /// Schedules an immediate check of the suspects, unless one is pending.
    pub(super) fn visit_suspects_soon(&mut self) {
        if !self.alarms.values().any(|alarm| matches!(alarm, Alarm::Suspects)) {
            let now = self.clock.awake_ms();
            self.set_alarm(now, Alarm::Suspects);
        }
    }

    /// Marks a member down and gossips the change.
    pub(super) fn mark_down(&mut self, target: Identity) {
        let dead = Member::new(target, 0, State::Down);
        let result = self.foca.apply_many(std::iter::once(dead), true, &mut self.buffer);
        self.count_error(result);
    }

    /// Sends a member its presumed state. It replies with an announcement that refutes any suspicion.
    fn challenge(&mut self, target: &Identity, refuted: foca::Incarnation, believed: State) {
        let mut payload = Vec::new();
        let me = Member::alive(self.foca.identity().clone());
        let subject = Member::new(target.clone(), refuted, believed);
        for member in [me, subject] {
            Wire.encode_member(&member, &mut payload).expect("encoding to a Vec cannot fail");
        }
        self.buffer.send(target.address, Kind::Challenge, &payload);
    }
}
