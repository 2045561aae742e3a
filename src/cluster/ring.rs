//! The owners of the 1024 partitions, as a pure function of the membership. Liveness has no effect. See
//! ADR 0002.

use super::assignment::{Input, assign};
use super::membership::{Member, Membership};
use super::placement::{distances, token_counts};
use crate::base::id::NodeId;
use crate::base::slot::{PARTITIONS, Partition};
use crate::base::vec_map::VecMap;

#[cfg(test)]
mod tests;

/// A member of the ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingMember {
    /// Its identity.
    pub id: NodeId,
    /// `host:port` for clients and peers.
    pub address: String,
    /// Its share relative to others; 0 is a gateway, which owns nothing.
    pub weight: u16,
    /// Its failure domain.
    pub zone: Option<String>,
    /// The number of partitions that it owns.
    pub places: u16,
    /// The number of partitions for which it is the preferred coordinator.
    pub firsts: u16,
}

/// The owners of every partition. Immutable; a changed membership makes another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ring {
    epoch: u64,
    members: Vec<RingMember>,
    copies: usize,
    owners: Vec<u16>,
}

impl Ring {
    /// Builds the ring deterministically. The replication factor is the highest of any joined member, limited to the
    /// number of weighted members that are not superseded.
    ///
    /// Takes tens of microseconds for three members and milliseconds for a hundred, so do not call it per request.
    pub fn build(membership: &Membership) -> Self {
        let joined: Vec<&Member> = membership.joined().collect();
        let superseded = membership.superseded();
        let owns = |member: &Member| member.weight > 0 && !superseded.contains(&member.id);
        let owning: Vec<usize> = (0..joined.len()).filter(|&at| owns(joined[at])).collect();
        let wanted = joined.iter().map(|member| usize::from(member.replication)).max().unwrap_or(0);
        let copies = wanted.min(owning.len());
        let owners: Vec<u16> = if copies == 0 {
            Vec::new()
        } else {
            let chosen: Vec<&Member> = owning.iter().map(|&at| joined[at]).collect();
            assign(&input(&chosen, copies)).into_iter().map(|member| owning[member] as u16).collect()
        };
        let mut members: Vec<RingMember> = joined.iter().map(|member| RingMember::of(member)).collect();
        for row in owners.chunks_exact(copies.max(1)) {
            members[usize::from(row[0])].firsts += 1;
            for &owner in row {
                members[usize::from(owner)].places += 1;
            }
        }
        Self { epoch: membership.epoch(), members, copies, owners }
    }

    /// The epoch of the membership it was built from.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Joined members in order of id, gateways included.
    pub fn members(&self) -> &[RingMember] {
        &self.members
    }

    /// The effective replication factor.
    pub fn copies(&self) -> usize {
        self.copies
    }

    /// The owners of `partition` as indices into [`members`](Self::members), in order of coordinator preference. Empty
    /// if no member has a weight.
    pub fn replicas(&self, partition: Partition) -> &[u16] {
        let at = partition.index() * self.copies;
        self.owners.get(at..at + self.copies).unwrap_or(&[])
    }

    /// The owners of `partition` themselves, in order of preference.
    pub fn owners(&self, partition: Partition) -> impl Iterator<Item = &RingMember> {
        self.replicas(partition).iter().map(|&owner| &self.members[usize::from(owner)])
    }

    /// The number of replicas that must be copied to reach `new`.
    pub fn copies_moved_to(&self, new: &Self) -> usize {
        let had = |partition, owner: &RingMember| self.owners(partition).any(|former| former.id == owner.id);
        Partition::all().map(|partition| new.owners(partition).filter(|owner| !had(partition, owner)).count()).sum()
    }
}

impl RingMember {
    fn of(member: &Member) -> Self {
        let Member { id, address, weight, zone, .. } = member.clone();
        Self { id, address, weight, zone, places: 0, firsts: 0 }
    }
}

fn input(members: &[&Member], copies: usize) -> Input {
    let mut zone_numbers = VecMap::new();
    for member in members {
        let next = zone_numbers.len();
        zone_numbers.entry(member.zone.as_deref()).or_insert(next);
    }
    let weights: Vec<u64> = members.iter().map(|member| u64::from(member.weight) * u64::from(member.vnodes)).collect();
    let mut by_partition = vec![0; usize::from(PARTITIONS) * members.len()];
    for (at, (member, tokens)) in members.iter().zip(token_counts(&weights)).enumerate() {
        for (row, distance) in by_partition.chunks_exact_mut(members.len()).zip(distances(&member.id, tokens)) {
            row[at] = distance;
        }
    }
    Input {
        zones: members.iter().map(|member| zone_numbers[&member.zone.as_deref()]).collect(),
        zone_count: zone_numbers.len(),
        weights,
        copies,
        distances: by_partition,
    }
}
