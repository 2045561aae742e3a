//! Decodes and validates incoming datagrams and passes them to foca.

use std::net::SocketAddr;

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member, Message, State};

use super::config::{DIGEST_NOTICE_MS, REFUSAL_LOG_MS};
use super::effect::{Effect, MemberState, Refusal};
use super::identity::{Identity, Wire};
use super::{Gossip, MEMBERS_MAX};
use crate::protocol::datagram::{self, Kind, Stamp};

/// When each kind of problem was last logged.
#[derive(Debug, Default)]
pub(super) struct Logged {
    refusals: [Option<u64>; 4],
    twin: Option<u64>,
}

/// The sender of an accepted datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sender {
    /// A member, or this node itself through a seed address.
    Heard,
    /// Another process under this node's id.
    Twin,
}

/// Returns true if a line may be logged now, and records the time if so.
fn due(last: &mut Option<u64>, now_ms: u64) -> bool {
    let due = last.is_none_or(|at| now_ms >= at + REFUSAL_LOG_MS);
    if due {
        *last = Some(now_ms);
    }
    due
}

/// Decodes the updates after a header: a count, then the members.
fn decode_updates(header: &Header<Identity>, rest: &mut &[u8]) -> Result<Vec<Member<Identity>>, Refusal> {
    let count = if rest.len() >= 2 && header.message != Message::Broadcast { rest.get_u16() } else { 0 };
    (0..count).map(|_| Wire.decode_member(&mut *rest).map_err(|_| Refusal::Garbage)).collect()
}

fn encode_packet(header: &Header<Identity>, updates: &[Member<Identity>]) -> Vec<u8> {
    let mut packet = Vec::new();
    Wire.encode_header(header, &mut packet).expect("encoding to a Vec cannot fail");
    if !updates.is_empty() {
        packet.put_u16(updates.len() as u16);
    }
    for update in updates {
        Wire.encode_member(update, &mut packet).expect("encoding to a Vec cannot fail");
    }
    packet
}

impl Gossip {
    /// Processes a datagram.
    pub fn receive(&mut self, now_ms: u64, from: SocketAddr, bytes: &[u8]) {
        self.wake(now_ms);
        if self.has_left {
            return;
        }

        let outcome = match datagram::decode(self.buffer.stamp.cluster, bytes) {
            Ok(datagram) => self.open(datagram.kind, datagram.payload, datagram.stamp),
            Err(datagram::Refused::Garbage) => Err(Refusal::Garbage),
            Err(datagram::Refused::Version(version)) => Err(Refusal::Version(version)),
            Err(datagram::Refused::Cluster) => Err(Refusal::Cluster),
        };

        // A process with this node's ID does not count as a seed.
        if outcome == Ok(Sender::Heard) {
            self.heard_from(from);
        }
        if let Err(refusal) = outcome {
            let slot = match refusal {
                Refusal::Garbage => 0,
                Refusal::Version(_) => 1,
                Refusal::Cluster => 2,
                Refusal::Full => 3,
            };
            let log = due(&mut self.logged.refusals[slot], self.clock.now_ms);
            self.buffer.effects.push_back(Effect::Refused { refusal, from, log });
        }

        self.drain_foca();
    }

    fn open(&mut self, kind: Kind, payload: &[u8], stamp: Stamp) -> Result<Sender, Refusal> {
        match kind {
            Kind::Packet => {
                let mut rest = payload;
                let header = Wire.decode_header(&mut rest).map_err(|_| Refusal::Garbage)?;
                self.packet(&header, rest, payload, stamp)
            }
            Kind::Announce => {
                let mut rest = payload;
                let mut header = Wire.decode_header(&mut rest).map_err(|_| Refusal::Garbage)?;
                if header.message != Message::Announce || !rest.is_empty() {
                    return Err(Refusal::Garbage);
                }
                // Replace the placeholder destination.
                header.dst = self.foca.identity().clone();
                self.packet(&header, &[], &encode_packet(&header, &[]), stamp)
            }
            Kind::Challenge => self.challenged(payload, stamp),
        }
    }

    /// Handles a SWIM packet. `whole` is the encoded `header` followed by `rest`.
    fn packet(
        &mut self,
        header: &Header<Identity>,
        mut rest: &[u8],
        whole: &[u8],
        stamp: Stamp,
    ) -> Result<Sender, Refusal> {
        if let Some(own) = self.own_name(&header.src) {
            return Ok(own);
        }

        let updates = decode_updates(header, &mut rest)?;
        if !self.has_room_for(header, &updates) {
            return Err(Refusal::Full);
        }

        let (doubted, accepted): (Vec<_>, Vec<_>) =
            updates.into_iter().partition(|update| update.id().node != header.src.node && self.doubts(update));
        let filtered = (!doubted.is_empty()).then(|| encode_packet(header, &accepted));
        match self.foca.handle_data(filtered.as_deref().unwrap_or(whole), &mut self.buffer) {
            Ok(()) | Err(foca::Error::DataFromOurselves) => {}
            Err(foca::Error::Encode(_)) => self.faults += 1,
            Err(_) => return Err(Refusal::Garbage),
        }

        self.heard(&header.src, stamp);
        for update in &doubted {
            self.probe(&update.id().node, State::Down);
        }
        Ok(Sender::Heard)
    }

    /// Returns true if the update reports a member as down that is alive here. A node that was cut off returns with
    /// such reports about all the others.
    fn doubts(&self, update: &Member<Identity>) -> bool {
        let known = self.view.known.get(&update.id().node);
        update.state() == State::Down
            && known.is_some_and(|known| known.state == MemberState::Alive && known.identity == *update.id())
    }

    /// Answers a challenge, refuting any suspicion or failure report in it.
    fn challenged(&mut self, payload: &[u8], stamp: Stamp) -> Result<Sender, Refusal> {
        let mut rest = payload;
        let mut next = || Wire.decode_member(&mut rest).map_err(|_| Refusal::Garbage);
        let sender = next()?;
        let subject = next()?;
        if !rest.is_empty() {
            return Err(Refusal::Garbage);
        }
        if let Some(own) = self.own_name(sender.id()) {
            return Ok(own);
        }
        if subject.id().node != self.foca.identity().node {
            return Ok(Sender::Heard);
        }
        if subject.state() != State::Alive && subject.id() == self.foca.identity() {
            let refuted = self.foca.apply_many(std::iter::once(subject), false, &mut self.buffer);
            self.count_error(refuted);
        }
        self.heard(sender.id(), stamp);
        self.announce_to(sender.id().address);
        Ok(Sender::Heard)
    }

    /// Classifies a sender that has this node's ID. A duplicate process gets a small, rate-limited reply so that it
    /// also detects the conflict instead of waiting indefinitely.
    fn own_name(&mut self, sender: &Identity) -> Option<Sender> {
        let own = self.foca.identity();
        if sender.node != own.node {
            return None;
        }
        if sender.address == own.address {
            return Some(Sender::Heard);
        }
        if due(&mut self.logged.twin, self.clock.now_ms) {
            let address = sender.address;
            let incarnation = sender.incarnation;
            self.buffer.effects.push_back(Effect::Twin { address, incarnation });
            self.announce_to(address);
        }
        Some(Sender::Twin)
    }

    /// Makes room for the members in a packet, or returns false.
    fn has_room_for(&mut self, header: &Header<Identity>, updates: &[Member<Identity>]) -> bool {
        let named = updates.iter().map(Member::id).chain([&header.src]);
        let new_members = named.filter(|id| !self.view.known.contains_key(&id.node)).count();
        new_members == 0 || self.make_room(new_members)
    }

    /// Records a message from a member and reports a differing membership digest.
    fn heard(&mut self, sender: &Identity, stamp: Stamp) {
        self.view.heard_from(&sender.node, self.clock.awake_ms());
        let own = self.buffer.stamp;
        let now_ms = self.clock.now_ms;
        if (stamp.digest, stamp.epoch) == (own.digest, own.epoch) {
            return;
        }
        let recent = |&at: &u64| now_ms < at + DIGEST_NOTICE_MS;
        if self.digest_notices.get(&sender.node).is_some_and(recent) {
            return;
        }
        if self.digest_notices.len() >= MEMBERS_MAX {
            self.digest_notices.retain(|_, at| recent(at));
            if self.digest_notices.len() >= MEMBERS_MAX {
                return;
            }
        }
        self.digest_notices.insert(sender.node.clone(), now_ms);
        let Stamp { digest, epoch, .. } = stamp;
        self.buffer.effects.push_back(Effect::DigestDiffers { from: sender.address, digest, epoch });
    }
}
