//! Ring membership as a state-based CRDT (Shapiro et al., "Conflict-free Replicated Data Types", 2011).
//!
//! Each member has two registers. Both merge by taking the maximum of a total order, so merging is commutative,
//! associative and idempotent.
//!
//! - The *record* has its identity, address and weight. The member writes it, as does a node that forgets the member.
//!   The higher revision wins, then the more final state.
//! - *held* lists the partitions for which it claims complete data. Only the member writes it. The later incarnation
//!   wins, then the higher revision.
//!
//! Departed members leave tombstones so that old state cannot restore them. Beyond [`TOMBSTONES_MAX`], `floor` rises
//! and all nodes drop the tombstones at or below it. A peer that missed that many departures can restore a record,
//! which failure detection then removes again.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::partition_set::PartitionSet;
use crate::base::id::{NAME_BYTES_MAX, NodeId};
pub use crate::base::limits::{ADDRESS_BYTES_MAX, MEMBERS_MAX, TOMBSTONES_MAX};
use crate::base::vec_map::VecMap;

#[cfg(test)]
mod tests;

/// Longest zone name, in bytes.
pub const ZONE_BYTES_MAX: usize = NAME_BYTES_MAX;
/// Maximum revision. Keeps the sum over all members from overflowing.
pub const REVISION_MAX: u64 = 1 << 48;
/// Maximum epoch of a record or floor. Prevents overflow.
pub const EPOCH_MAX: u64 = 1 << 62;
/// Revision increment when a member is forgotten. It must outrank the member's own concurrent changes, which add one
/// each.
const FORGOTTEN_STEP: u64 = 1 << 20;
/// `replication` of a member that wants a copy on every member.
pub const REPLICATE_TO_ALL: u16 = u16::MAX;

/// A member's lifecycle state. Later variants win between concurrent changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberState {
    /// In the ring.
    Joined,
    /// Out of the ring, but serving until the new owners have its data.
    Leaving,
    /// Left voluntarily.
    Left,
    /// Removed by another member.
    Forgotten,
}

/// A member's claim to have complete data for a set of partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Held {
    /// The incarnation that made the claim. The field order is the merge order.
    pub incarnation: u64,
    /// Increases within an incarnation.
    pub held_revision: u64,
    /// The claimed partitions.
    pub partitions: PartitionSet,
    /// The bootstrap ID: the Unix time in milliseconds at which the cluster was started. Claims with another ID are
    /// ignored.
    pub founding: u64,
    /// Partitions lost in a restart and not yet recovered.
    pub lost: Option<PartitionSet>,
}

/// One member's record. This is a wire and disk format: append fields, never reorder them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its identity.
    pub id: NodeId,
    /// Counts the changes of this record.
    pub revision: u64,
    /// Its lifecycle state.
    pub state: MemberState,
    /// `host:port` for clients, peers and gossip.
    pub address: String,
    /// `host:port` of the admin endpoint, if it has one.
    pub admin: Option<String>,
    /// Share of the ring relative to others; 0 is a gateway that holds nothing.
    pub weight: u16,
    /// Failure domain. Replicas prefer distinct zones. All members with `None` share one zone.
    pub zone: Option<String>,
    /// Virtual nodes per unit of weight.
    pub vnodes: u16,
    /// Copies it wants of each partition; [`REPLICATE_TO_ALL`] for one on every member.
    pub replication: u16,
    /// Identifies one run of the node. Must increase on each restart, like the start time in milliseconds.
    pub incarnation: u64,
    /// Its latest claim, possibly from a previous incarnation. Merged separately.
    pub held: Held,
    /// The epoch at which it left or was forgotten, 0 before that: the age of a tombstone.
    pub ended_epoch: u64,
    /// Whether its data is persisted to disk.
    pub durable: bool,
}

/// The changes made by a merge, in ID order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Members whose record is new or changed. The ring must be rebuilt.
    pub records: Vec<NodeId>,
    /// Members whose `held` changed.
    pub held: Vec<NodeId>,
    /// Whether the tombstone floor rose.
    pub floor: bool,
}

impl Changes {
    /// Whether nothing changed.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.held.is_empty() && !self.floor
    }
}

/// Why a merge or change was rejected. The membership is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// More members than [`MEMBERS_MAX`]. Retry when some have left.
    #[error("more than {MEMBERS_MAX} members")]
    TooManyMembers,
    /// More tombstones than [`TOMBSTONES_MAX`].
    #[error("more than {TOMBSTONES_MAX} records of former members")]
    TooManyTombstones,
    /// A record is filed under another id.
    #[error("the record of `{0}` has a mismatched ID")]
    WrongId(NodeId),
    /// A revision or epoch beyond [`REVISION_MAX`], or zero.
    #[error("the record of `{0}` has an impossible revision")]
    BadRevision(NodeId),
    /// An address that is empty, too long, or not printable ASCII with a port.
    #[error("the record of `{0}` has no usable address")]
    BadAddress(NodeId),
    /// A zone that is empty, too long or not printable ASCII.
    #[error("the record of `{0}` has no usable zone")]
    BadZone(NodeId),
    /// No virtual nodes, or no copies wanted.
    #[error("the record of `{0}` has zero virtual nodes or copies")]
    BadShare(NodeId),
    /// `ended_epoch` does not fit the state.
    #[error("the record of `{0}` has an end epoch that contradicts its state")]
    BadEnd(NodeId),
    /// The change names a member that is not known.
    #[error("`{0}` is not a member")]
    Unknown(NodeId),
    /// A later incarnation is known: two processes share the ID, or the clock went back. Restart with a higher one.
    #[error("a newer incarnation of `{0}` is known")]
    LaterLife(NodeId),
}

impl Member {
    /// Creates a record with weight 1, 128 virtual nodes, three replicas, incarnation 1 and no claim.
    pub fn new(id: NodeId, address: String) -> Self {
        Self {
            id,
            revision: 1,
            state: MemberState::Joined,
            address,
            admin: None,
            weight: 1,
            zone: None,
            vnodes: 128,
            replication: 3,
            incarnation: 1,
            held: Held::default(),
            ended_epoch: 0,
            durable: false,
        }
    }

    /// The parts of its address, which is validated to have both. An IPv6 host has no brackets.
    pub(crate) fn host_and_port(&self) -> (&str, u16) {
        let (host, port) = self.address.rsplit_once(':').unwrap_or((&self.address, ""));
        (host.trim_start_matches('[').trim_end_matches(']'), port.parse().unwrap_or_default())
    }

    pub(crate) fn is_outbound_only(&self) -> bool {
        self.address.parse().is_ok_and(super::paths::is_outbound_only)
    }

    /// Whether it has left or was forgotten.
    pub fn is_tombstone(&self) -> bool {
        matches!(self.state, MemberState::Left | MemberState::Forgotten)
    }

    /// The partitions claimed by the current incarnation.
    pub fn held_now(&self) -> PartitionSet {
        if self.held.incarnation == self.incarnation { self.held.partitions } else { PartitionSet::EMPTY }
    }

    /// The previous incarnation's claim, if the member is durable and has not yet replaced it.
    pub fn held_before(&self) -> PartitionSet {
        if self.durable { self.held_in_previous_incarnation() } else { PartitionSet::EMPTY }
    }

    /// Partitions lost in a restart and not yet recovered.
    pub fn lost(&self) -> PartitionSet {
        let lost = self.held.lost.unwrap_or_default();
        if self.durable { lost } else { lost.union(&self.held_in_previous_incarnation()) }
    }

    fn held_in_previous_incarnation(&self) -> PartitionSet {
        if self.held.incarnation < self.incarnation { self.held.partitions } else { PartitionSet::EMPTY }
    }

    /// Checks every bound of the record; `filed_under` is the key it came with.
    pub fn validate(&self, filed_under: &NodeId) -> Result<(), Refused> {
        let id = || filed_under.clone();
        if self.id != *filed_under {
            return Err(Refused::WrongId(id()));
        }
        if !(1..=REVISION_MAX).contains(&self.revision)
            || self.ended_epoch > EPOCH_MAX
            || self.held.held_revision > REVISION_MAX
        {
            return Err(Refused::BadRevision(id()));
        }
        if !is_address(&self.address) || self.admin.as_deref().is_some_and(|admin| !is_address(admin)) {
            return Err(Refused::BadAddress(id()));
        }
        let named =
            |zone: &str| (1..=ZONE_BYTES_MAX).contains(&zone.len()) && zone.bytes().all(|b| b.is_ascii_graphic());
        if self.zone.as_deref().is_some_and(|zone| !named(zone)) {
            return Err(Refused::BadZone(id()));
        }
        if self.vnodes == 0 || self.replication == 0 {
            return Err(Refused::BadShare(id()));
        }
        if self.is_tombstone() != (self.ended_epoch > 0) {
            return Err(Refused::BadEnd(id()));
        }
        Ok(())
    }

    /// The total order by which records of one member merge: everything but `held`.
    fn rank(&self) -> impl Ord + '_ {
        (
            (self.revision, self.state, self.incarnation, self.weight, self.vnodes, self.replication),
            (&self.address, &self.admin, &self.zone, self.ended_epoch, self.durable),
        )
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let text = |out: &mut Vec<u8>, text: &str| {
            out.extend_from_slice(&(text.len() as u32).to_le_bytes());
            out.extend_from_slice(text.as_bytes());
        };
        text(out, self.id.as_str());
        text(out, &self.address);
        for optional in [&self.admin, &self.zone] {
            out.push(u8::from(optional.is_some()));
            text(out, optional.as_deref().unwrap_or(""));
        }
        out.extend([self.state as u8, u8::from(self.durable)]);
        for number in [self.weight, self.vnodes, self.replication] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        let Held { incarnation, held_revision, partitions, founding, lost } = self.held;
        for number in [self.revision, self.incarnation, self.ended_epoch, incarnation, held_revision, founding] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&partitions.to_bytes());
        out.extend_from_slice(&lost.unwrap_or_default().to_bytes());
    }
}

/// Changes a record and increments its revision, unless the result is invalid.
fn change(member: &mut Member, by: u64, how: impl FnOnce(&mut Member)) -> Result<(), Refused> {
    let mut changed = member.clone();
    how(&mut changed);
    changed.revision += by;
    changed.validate(&member.id)?;
    *member = changed;
    Ok(())
}

/// Returns true if `address` is a valid `host:port`.
fn is_address(address: &str) -> bool {
    let fits = address.len() <= ADDRESS_BYTES_MAX && address.bytes().all(|b| b.is_ascii_graphic());
    let parts = address.rsplit_once(':');
    fits && parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

/// All current and former members by ID. Equal memberships have equal [`digest`](Self::digest), [`epoch`](Self::epoch)
/// and ring.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// Tombstones that ended at or before this epoch are dropped.
    floor: u64,
    members: BTreeMap<NodeId, Member>,
}

impl Membership {
    /// The record of `id`, a tombstone included.
    pub fn member(&self, id: &NodeId) -> Option<&Member> {
        self.members.get(id)
    }

    /// Every record in order of id, tombstones included.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// Members in the ring, in order of id.
    pub fn joined(&self) -> impl Iterator<Item = &Member> {
        self.iter().filter(|member| member.state == MemberState::Joined)
    }

    /// Joined and leaving members, in ID order.
    pub fn present(&self) -> impl Iterator<Item = &Member> {
        self.iter().filter(|member| !member.is_tombstone())
    }

    /// Memory-only members whose address a later process has taken. They own and hold nothing, but stay listed until
    /// they are forgotten, the successor departs or they return elsewhere.
    ///
    /// The higher incarnation wins, then the higher ID. If the clock went back, the newer process therefore owns
    /// nothing until the older is forgotten.
    pub fn superseded(&self) -> BTreeSet<&NodeId> {
        let mut latest: VecMap<&str, (u64, &NodeId)> = VecMap::new();
        let mut superseded = BTreeSet::new();
        for member in self.present() {
            let this = (member.incarnation, &member.id);
            let other = latest.get(member.address.as_str()).copied();
            superseded.extend(other.map(|other| other.min(this).1));
            latest.insert(&member.address, other.map_or(this, |other| other.max(this)));
        }
        superseded.retain(|id| !self.members[*id].durable);
        superseded
    }

    /// The sum of all revisions, which increases with every record change but not with `held`. Different memberships
    /// can share an epoch; use [`digest`](Self::digest) to test equality.
    pub fn epoch(&self) -> u64 {
        self.floor + self.iter().map(|member| member.revision).sum::<u64>()
    }

    /// A hash of the whole membership. A node pulls and merges when a peer's digest differs.
    pub fn digest(&self) -> u64 {
        let mut bytes = self.floor.to_le_bytes().to_vec();
        for member in self.iter() {
            member.encode(&mut bytes);
        }
        xxh3_64(&bytes)
    }

    /// Checks every bound. Required for untrusted input; [`merge`](Self::merge) calls it.
    pub fn validate(&self) -> Result<(), Refused> {
        let tombstones = self.iter().filter(|member| member.is_tombstone()).count();
        if tombstones > TOMBSTONES_MAX {
            return Err(Refused::TooManyTombstones);
        }
        if self.members.len() - tombstones > MEMBERS_MAX {
            return Err(Refused::TooManyMembers);
        }
        for (id, member) in &self.members {
            member.validate(id)?;
        }
        match self.members.first_key_value() {
            Some((id, _)) if self.floor > EPOCH_MAX => Err(Refused::BadRevision(id.clone())),
            _ => Ok(()),
        }
    }

    /// Merges `other` atomically. An error leaves this membership unchanged.
    pub fn merge(&mut self, other: &Self) -> Result<Changes, Refused> {
        other.validate()?;

        let mut merged = self.clone();
        let mut changes = Changes::default();
        merged.floor = merged.floor.max(other.floor);

        for (id, theirs) in &other.members {
            let Some(ours) = merged.members.get_mut(id) else {
                if !(theirs.is_tombstone() && theirs.ended_epoch <= merged.floor) {
                    merged.members.insert(id.clone(), theirs.clone());
                    changes.records.push(id.clone());
                }
                continue;
            };

            let held = ours.held.max(theirs.held);
            if held != ours.held {
                changes.held.push(id.clone());
            }
            if theirs.rank() > ours.rank() {
                *ours = theirs.clone();
                changes.records.push(id.clone());
            }
            ours.held = held;
        }

        merged.drop_old_tombstones();
        if merged.present().count() > MEMBERS_MAX {
            return Err(Refused::TooManyMembers);
        }

        changes.records.retain(|id| merged.members.contains_key(id));
        changes.floor = merged.floor > self.floor;
        *self = merged;
        Ok(changes)
    }

    /// Adds, updates or rejoins the calling member. Ignores `revision`, `state`, `ended_epoch` and an outdated `held`.
    /// Returns true if anything changed.
    ///
    /// # Errors
    /// [`Refused::LaterLife`] if a later incarnation is known.
    pub fn join(&mut self, mut me: Member) -> Result<bool, Refused> {
        let known = self.members.get(&me.id);
        if known.is_some_and(|known| known.incarnation.max(known.held.incarnation) > me.incarnation) {
            return Err(Refused::LaterLife(me.id));
        }

        me.state = MemberState::Joined;
        me.ended_epoch = 0;
        me.held = known.map_or(me.held, |known| known.held.max(me.held));
        if known.is_some_and(Member::is_tombstone) {
            // The member missed writes while it was removed, so its old claim is invalid.
            let same_incarnation = me.held.incarnation == me.incarnation;
            let held_revision = if same_incarnation { me.held.held_revision + 1 } else { 0 };
            me.held = Held { incarnation: me.incarnation, held_revision, ..Held::default() };
        }

        me.revision = known.map_or(1, |known| known.revision);
        if known == Some(&me) {
            return Ok(false);
        }

        me.revision += u64::from(known.is_some());
        me.validate(&me.id)?;
        if known.is_none_or(Member::is_tombstone) && self.present().count() >= MEMBERS_MAX {
            return Err(Refused::TooManyMembers);
        }

        self.members.insert(me.id.clone(), me);
        Ok(true)
    }

    /// Takes `id` out of the ring while it hands its data over. True when that changed anything.
    pub fn leave(&mut self, id: &NodeId) -> Result<bool, Refused> {
        self.advance(id, MemberState::Leaving)
    }

    /// Marks `id` as having left. Returns true if anything changed.
    pub fn left(&mut self, id: &NodeId) -> Result<bool, Refused> {
        self.advance(id, MemberState::Left)
    }

    /// Marks `id` as forgotten. Returns true if anything changed.
    pub fn forget(&mut self, id: &NodeId) -> Result<bool, Refused> {
        self.advance(id, MemberState::Forgotten)
    }

    /// Sets the calling member's claim. Returns true if anything changed.
    ///
    /// # Errors
    /// [`Refused::LaterLife`] if a later incarnation has a claim, [`Refused::Unknown`] if the member has not joined.
    pub fn set_held(
        &mut self,
        id: &NodeId,
        incarnation: u64,
        partitions: PartitionSet,
        founding: u64,
        owned: &PartitionSet,
    ) -> Result<bool, Refused> {
        let member = self.members.get_mut(id).ok_or_else(|| Refused::Unknown(id.clone()))?;
        if member.held.incarnation > incarnation {
            return Err(Refused::LaterLife(id.clone()));
        }

        let same_incarnation = member.held.incarnation == incarnation;
        if same_incarnation && member.held.partitions == partitions && member.held.founding == founding {
            return Ok(false);
        }
        let held_revision = if same_incarnation { member.held.held_revision + 1 } else { 1 };
        if held_revision > REVISION_MAX {
            return Err(Refused::BadRevision(id.clone()));
        }

        // Only partitions that the member still owns count as lost.
        let lost = Some(member.lost().intersection(owned).difference(&partitions)).filter(|lost| !lost.is_empty());
        member.held = Held { incarnation, held_revision, partitions, founding, lost };
        Ok(true)
    }

    fn advance(&mut self, id: &NodeId, to: MemberState) -> Result<bool, Refused> {
        let by = if to == MemberState::Forgotten { FORGOTTEN_STEP } else { 1 };
        let epoch = self.epoch() + by;
        let superseded = self.superseded().into_iter().cloned().collect::<Vec<_>>();
        let member = self.members.get_mut(id).ok_or_else(|| Refused::Unknown(id.clone()))?;
        if member.state >= to {
            return Ok(false);
        }
        change(member, by, |member| {
            if !member.is_tombstone() && to > MemberState::Leaving {
                member.ended_epoch = epoch;
            }
            member.state = to;
        })?;
        // Forget superseded members at this address, which would otherwise regain their partitions.
        let mut formers = superseded;
        let there = self.members[id].address.clone();
        formers.retain(|other| to > MemberState::Leaving && self.members[other].address == there);
        for former in &formers {
            self.advance(former, MemberState::Forgotten)?;
        }
        self.drop_old_tombstones();
        Ok(true)
    }

    /// Enforces [`TOMBSTONES_MAX`]. The epoch never decreases, because the new `floor` includes the dropped revisions.
    fn drop_old_tombstones(&mut self) {
        let mut ended: Vec<u64> = self.iter().map(|member| member.ended_epoch).filter(|&epoch| epoch > 0).collect();
        if ended.len() > TOMBSTONES_MAX {
            let surplus = ended.len() - TOMBSTONES_MAX;
            self.floor = self.floor.max(*ended.select_nth_unstable(surplus - 1).1);
        }
        let floor = self.floor;
        self.members.retain(|_, member| member.ended_epoch == 0 || member.ended_epoch > floor);
    }
}
