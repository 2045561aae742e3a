//! The gossip member table. Mirrors foca's list and allows one live member per address.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BufMut};
use foca::{Codec, Header, State, Timer};

use super::effect::{Effect, Member, MemberState};
use super::identity::{BadPacket, Identity, Wire};
use super::{Gossip, config};
use crate::base::id::NodeId;

/// One member.
#[derive(Debug)]
pub(super) struct MemberRecord {
    pub(super) identity: Identity,
    /// How often it refuted a suspicion, as foca counts.
    pub(super) refuted: foca::Incarnation,
    pub(super) state: MemberState,
    pub(super) since_ms: u64,
    /// Number of messages received from the member.
    pub(super) heard: u64,
    /// Time of its last message or its discovery, excluding local pauses.
    pub(super) heard_ms: u64,
    /// When a suspect is marked down, unless the originator of the suspicion does so first.
    pub(super) down_at: u64,
}

impl MemberRecord {
    fn member(&self) -> Member {
        Member {
            id: self.identity.node.clone(),
            address: self.identity.address,
            incarnation: self.identity.incarnation,
            state: self.state,
            since_ms: self.since_ms,
        }
    }
}

/// Every member but this node, by id. At most [`config::MEMBERS_MAX`].
#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) known: BTreeMap<NodeId, MemberRecord>,
}

impl View {
    pub(super) fn members(&self) -> impl Iterator<Item = Member> + '_ {
        self.known.values().map(MemberRecord::member)
    }

    pub(super) fn member(&self, id: &NodeId) -> Option<Member> {
        self.known.get(id).map(MemberRecord::member)
    }

    /// Whether a member that is alive has this address.
    pub(super) fn lives_at(&self, address: SocketAddr) -> bool {
        self.known.values().any(|k| k.state == MemberState::Alive && k.identity.address == address)
    }

    pub(super) fn suspects(&self) -> impl Iterator<Item = &MemberRecord> {
        self.known.values().filter(|k| k.state == MemberState::Suspect)
    }

    pub(super) fn heard_from(&mut self, id: &NodeId, awake_ms: u64) {
        if let Some(known) = self.known.get_mut(id) {
            known.heard += 1;
            known.heard_ms = awake_ms;
        }
    }
}

/// A codec that flags possible changes to foca's member list.
///
/// foca does not report new suspects, but it encodes every update that it will broadcast. Scanning the list after each
/// datagram instead would take half the CPU time with a thousand members.
pub(super) struct ChangeTrackingCodec {
    pub(super) dirty: Arc<AtomicBool>,
}

impl Codec<Identity> for ChangeTrackingCodec {
    type Error = BadPacket;

    fn encode_header(&mut self, header: &Header<Identity>, buf: impl BufMut) -> Result<(), BadPacket> {
        Wire.encode_header(header, buf)
    }

    fn decode_header(&mut self, buf: impl Buf) -> Result<Header<Identity>, BadPacket> {
        Wire.decode_header(buf)
    }

    fn encode_member(&mut self, member: &foca::Member<Identity>, buf: impl BufMut) -> Result<(), BadPacket> {
        self.dirty.store(true, Ordering::Relaxed);
        Wire.encode_member(member, buf)
    }

    fn decode_member(&mut self, buf: impl Buf) -> Result<foca::Member<Identity>, BadPacket> {
        Wire.decode_member(buf)
    }
}

fn believed(member: &foca::Member<Identity>) -> MemberState {
    match member.state() {
        _ if member.id().left => MemberState::Left,
        State::Alive => MemberState::Alive,
        State::Suspect => MemberState::Suspect,
        State::Down => MemberState::Down,
    }
}

impl Gossip {
    /// Updates the table from foca's list and emits the changes.
    pub(super) fn refresh(&mut self) {
        // Terminates because only marking a member down causes another iteration.
        while self.dirty.swap(false, Ordering::Relaxed) {
            let (changed, suspected) = self.follow();
            if suspected {
                self.visit_suspects_soon();
            }
            if changed {
                self.resolve_address_conflicts();
                self.probe_lost_soon();
            }
        }
    }

    /// Copies foca's list. Returns whether anything changed and whether a member became suspect.
    fn follow(&mut self) -> (bool, bool) {
        let now_ms = self.clock.now_ms;
        let awake_ms = self.clock.awake_ms();
        let down_at = awake_ms + self.timing.backstop_ms;
        let mut changed = false;
        let mut suspected = false;

        let own = &self.foca.identity().node;
        for member in self.foca.iter_membership_state().filter(|m| m.id().node != *own) {
            let id = member.id();
            let state = believed(member);
            let known = match self.view.known.entry(id.node.clone()) {
                Entry::Occupied(entry) => {
                    let known = entry.into_mut();
                    let was = known.state;
                    let old = &known.identity;
                    let same = was == state && old.address == id.address && old.incarnation == id.incarnation;
                    known.refuted = member.incarnation();
                    if *old != *id {
                        known.identity = id.clone();
                    }
                    if same {
                        continue;
                    }
                    if was != state {
                        known.since_ms = now_ms;
                    }
                    known.state = state;
                    known
                }
                Entry::Vacant(entry) => entry.insert(MemberRecord {
                    identity: id.clone(),
                    refuted: member.incarnation(),
                    state,
                    since_ms: now_ms,
                    heard: 0,
                    heard_ms: awake_ms,
                    down_at,
                }),
            };

            if state == MemberState::Suspect {
                known.down_at = down_at;
                suspected = true;
            }
            changed = true;
            self.buffer.effects.push_back(Effect::Member(known.member()));
        }
        (changed, suspected)
    }

    /// Marks all but the newest member at each address down. This node always keeps its own address.
    fn resolve_address_conflicts(&mut self) {
        let own = self.foca.identity();
        let mut owners: BTreeMap<SocketAddr, &Identity> = BTreeMap::from([(own.address, own)]);
        let mut former = Vec::new();
        for member in self.foca.iter_members().filter(|m| m.id().node != own.node && !m.id().left) {
            let id = member.id();
            let Some(&other) = owners.get(&id.address) else {
                owners.insert(id.address, id);
                continue;
            };
            let later = other == own || (other.rank(), &other.node) > (id.rank(), &id.node);
            let loser = if later { id } else { other };
            if !later {
                owners.insert(id.address, id);
            }
            former.push(loser.clone());
        }
        for id in former {
            self.mark_down(id);
        }
    }

    /// Drops the longest-dead members until `wanted` more fit. Returns false if they cannot.
    pub(super) fn make_room(&mut self, wanted: usize) -> bool {
        while self.view.known.len() + wanted > config::MEMBERS_MAX {
            let dead = self.view.known.values().filter(|k| matches!(k.state, MemberState::Down | MemberState::Left));
            let Some(oldest) = dead.min_by_key(|k| k.since_ms).map(|k| k.identity.clone()) else { return false };
            let removed = self.foca.handle_timer(Timer::RemoveDown(oldest.clone()), &mut self.buffer);
            self.count_error(removed);
            self.view.known.remove(&oldest.node);
            self.buffer.effects.push_back(Effect::Forgotten(oldest.node));
        }
        true
    }
}
