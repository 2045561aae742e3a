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
pub(super) struct Doubt {
    who: Identity,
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
        if self.gone {
            return;
        }
        self.doubt(node);
    }

    /// Probes a live member, unless a probe is in flight.
    fn doubt(&mut self, node: &NodeId) {
        let Some(known) = self.view.known.get(node).filter(|k| k.state == MemberState::Alive) else { return };
        let (who, heard) = (known.identity.clone(), known.heard);
        let pending = |alarm: &Alarm| matches!(alarm, Alarm::Doubt(doubt) if doubt.who == who);
        if self.alarms.values().any(pending) {
            return;
        }
        self.challenge(&who, known.refuted, State::Alive);
        let again_at = self.clock.awake_ms() + self.timing.rtt_ms;
        self.set_alarm(again_at, Alarm::Doubt(Doubt { who, heard, last: false }));
    }

    /// Probes the longest-silent members. Several suspects suggest a network or rack failure, and in a large cluster
    /// regular probing would exceed the timeout.
    fn doubt_the_silent(&mut self) {
        let long_ago = self.clock.awake_ms().saturating_sub(self.timing.quiet_ms);
        let silent = self.view.known.values().filter(|k| k.state == MemberState::Alive && k.heard_ms <= long_ago);
        let mut silent: Vec<_> = silent.map(|k| (k.heard_ms, k.identity.node.clone())).collect();
        silent.sort_unstable();
        for (_, node) in silent.iter().take(CHALLENGES_PER_TURN_MAX) {
            self.doubt(node);
        }
    }

    /// Handles a probe timeout by retrying or raising a suspicion.
    pub(super) fn judge(&mut self, doubt: Doubt) {
        let Some(known) = self.view.known.get(&doubt.who.node) else { return };
        if known.identity != doubt.who || known.heard != doubt.heard || known.state != MemberState::Alive {
            return;
        }
        let refuted = known.refuted;
        if !doubt.last {
            self.challenge(&doubt.who, refuted, State::Alive);
            let at = self.clock.awake_ms() + self.timing.probe_ms - self.timing.rtt_ms;
            self.set_alarm(at, Alarm::Doubt(Doubt { last: true, ..doubt }));
            return;
        }
        let node = doubt.who.node.clone();
        let suspect = Member::new(doubt.who, refuted, State::Suspect);
        let raised = self.foca.apply_many(std::iter::once(suspect), true, &mut self.desk);
        self.note_fault(raised);
        let told = self.foca.gossip(&mut self.desk);
        self.note_fault(told);
        self.refresh();
        // The originator of a suspicion uses the same timeout as foca.
        let bury_at = self.clock.awake_ms() + self.timing.suspect_ms;
        if let Some(known) = self.view.known.get_mut(&node) {
            known.bury_at = known.bury_at.min(bury_at);
        }
    }

    /// Challenges suspects and marks expired ones down.
    pub(super) fn visit_suspects(&mut self) {
        let now = self.clock.awake_ms();
        let (dead, living): (Vec<_>, Vec<_>) =
            self.view.suspects().map(|k| (k.identity.clone(), k.refuted, k.bury_at)).partition(|&(_, _, at)| at <= now);
        for (who, ..) in dead {
            self.bury(who);
        }
        if living.is_empty() {
            return;
        }
        if living.len() >= 2 {
            self.doubt_the_silent();
        }
        let crowd = self.foca.num_members().max(1);
        for (who, refuted, _) in living.into_iter().take(CHALLENGES_PER_TURN_MAX) {
            if self.rng.random_range(0..crowd) < CHALLENGERS {
                self.challenge(&who, refuted, State::Suspect);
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
    pub(super) fn bury(&mut self, who: Identity) {
        let dead = Member::new(who, 0, State::Down);
        let buried = self.foca.apply_many(std::iter::once(dead), true, &mut self.desk);
        self.note_fault(buried);
    }

    /// Sends a member its presumed state. It replies with an announcement that refutes any suspicion.
    fn challenge(&mut self, who: &Identity, refuted: foca::Incarnation, believed: State) {
        let mut payload = Vec::new();
        let me = Member::alive(self.foca.identity().clone());
        let subject = Member::new(who.clone(), refuted, believed);
        for member in [me, subject] {
            Wire.encode_member(&member, &mut payload).expect("encoding to a Vec cannot fail");
        }
        self.desk.send(who.address, Kind::Challenge, &payload);
    }
}
