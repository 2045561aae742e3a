//! Decides when an empty node may form a strong cluster: only once every seed has answered, and every seed of those.
//!
//! A node whose own seeds have all exchanged memberships with it sets a bit in its features. The bit travels with a
//! membership that includes those seeds, so the cluster may form when every member has it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use actix::prelude::*;

use super::RingActor;
use crate::base::feature::{Feature, Features};
use crate::cluster::features::FeatureTable;
use crate::cluster::gossip::NamedSeed;
use crate::cluster::membership::Member;
use crate::cluster::view::Liveness;
use crate::protocol::keyspace::Mode;

/// The latest addresses of the seeds, and this node's own.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct SeedsResolved(pub(crate) Vec<NamedSeed>, pub(crate) SocketAddr);

/// What a node needs until it belongs to a cluster.
#[derive(Default)]
pub(crate) struct Forming {
    /// The mode of a cluster that this node founds.
    pub(super) mode: Mode,
    /// The bootstrap ID of a cluster that this node has left to join an older one.
    pub(super) abandoned: Option<u64>,
    /// The configured seeds that have not answered.
    missing: Vec<String>,
    answered: BTreeSet<SocketAddr>,
}

impl Forming {
    pub(crate) fn new(mode: Mode, seeds: Vec<String>, abandoned: Option<u64>) -> Self {
        Self { mode, abandoned, missing: seeds, answered: BTreeSet::new() }
    }
}

impl RingActor {
    /// Returns true if no known member has claimed a partition.
    pub(super) fn knows_no_cluster(&self) -> bool {
        self.membership.iter().all(|member| member.held.partitions.is_empty())
    }

    pub(super) fn note_answer(&mut self, from: SocketAddr) {
        if self.knows_no_cluster() {
            self.forming.answered.insert(from);
        }
    }

    /// Returns true if this node needs the member's bit, and does not have it. Release 0.4.0 never sets it.
    pub(super) fn awaits_seeds_of(&self, member: &Member) -> bool {
        // `ReplicaChecks` serves only to identify a release later than 0.4.0.
        let is_waiting = |features: Features| features.contains(Feature::ReplicaChecks) && !features.has_met_seeds();
        self.forming.mode == Mode::Strong && self.features.get(member).is_none_or(is_waiting) && self.knows_no_cluster()
    }

    /// Describes each seed or member that keeps this node from forming a strong cluster.
    pub(super) fn missing_seeds(&self) -> Vec<String> {
        if self.forming.mode != Mode::Strong || !self.knows_no_cluster() {
            return Vec::new();
        }

        // Do not wait for a member that can never set its bit: it is down and has no data directory, or a later process
        // has taken its address.
        let is_gone = |member: &Member| {
            let replaces = |other: &Member| other.address == member.address && other.incarnation > member.incarnation;
            let is_down = self.liveness_reports.get(&member.id).is_some_and(|report| report.liveness == Liveness::Down);
            (is_down && !member.durable) || self.membership.present().any(replaces)
        };
        let others = self.membership.present().filter(|member| member.id != self.config.me.id);
        let waiting = others.filter(|member| self.awaits_seeds_of(member) && !is_gone(member));

        let describe = |member: &Member| format!("{} (`{}` waits for a seed of its own)", member.address, member.id);
        self.forming.missing.iter().cloned().chain(waiting.map(describe)).collect()
    }

    /// Starts an exchange with each seed that has not answered, and sets this node's bit once all have.
    fn check_seeds(&mut self, seeds: Vec<NamedSeed>, own_address: SocketAddr, ctx: &mut Context<Self>) {
        for NamedSeed { name, found } in seeds {
            let addresses = found.unwrap_or_default();
            let is_silent = |address: &SocketAddr| *address != own_address && !self.forming.answered.contains(address);
            let silent: Vec<SocketAddr> = addresses.iter().copied().filter(is_silent).collect();
            let has_answered = silent.is_empty() && !addresses.is_empty();

            if has_answered {
                self.forming.missing.retain(|missing| *missing != name);
            } else if self.forming.missing.contains(&name) {
                for address in silent {
                    self.pull(address, ctx);
                }
            }
        }

        if self.forming.missing.is_empty() {
            let own_entry =
                FeatureTable::of(self.config.me.id.clone(), self.config.me.incarnation, Features::SEEDS_MET);
            self.features = Arc::new(self.features.merged(&own_entry, &self.membership));
        }

        let view = self.view.load();
        if view.features != self.features || view.missing_seeds != self.missing_seeds() {
            self.publish();
        }
    }
}

handlers!(
    fn handle(self: &mut RingActor, SeedsResolved(seeds, own_address): SeedsResolved, ctx: &mut Context<Self>) {
        if self.knows_no_cluster() {
            self.check_seeds(seeds, own_address, ctx);
        }
    }
);
