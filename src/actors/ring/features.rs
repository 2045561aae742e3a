//! Maintains the feature table, and excludes the members that it does not admit.
//!
//! Features arrive with the membership, unless a node of release 0.2.0 has learned the member from one of 0.1.0.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix::{AsyncContext, Context};

use super::RingActor;
use crate::base::feature::Features;
use crate::base::id::NodeId;
use crate::cluster::features::FeatureTable;
use crate::cluster::membership::{Member, Membership};
use crate::cluster::view::{Liveness, LivenessReport, View};

/// Pause between two checks for members with unknown features.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Returns the view's table with the entries of `learned` and this node's own.
pub(crate) fn learn_features(
    view: &View,
    me: &Member,
    membership: &Membership,
    learned: &FeatureTable,
) -> Arc<FeatureTable> {
    view.formats().insert(learned.formats_in_use());

    let own_features = Features::supported().union(Features::reporting(view.formats().get()));
    let own_entry = FeatureTable::of(me.id.clone(), me.incarnation, own_features);
    Arc::new(view.features.merged(learned, membership).merged(&own_entry, membership))
}

impl RingActor {
    /// Updates the feature table. Returns true if it changed, in which case the caller must publish a view.
    pub(super) fn merge_features(&mut self, learned: &FeatureTable) -> bool {
        let merged = learn_features(&self.view.load(), &self.config.me, &self.membership, learned);
        let has_changed = merged != self.features;
        self.features = merged;
        has_changed
    }

    /// Starts an exchange with one live member whose features are unknown, that is unaware of a format in use, or that
    /// waits for a seed. Members take turns, so that an unreachable one does not block the others.
    pub(super) fn negotiate_features(&mut self, round: usize, ctx: &mut Context<Self>) {
        let view = self.view.load_full();
        let formats = Features::reporting(view.formats().get());
        let is_outdated = |known: Option<Features>| known.is_none_or(|known| known.intersection(formats) != formats);

        if is_outdated(self.features.get(&self.config.me)) {
            let has_changed = self.merge_features(&FeatureTable::default());
            if has_changed {
                self.publish();
            }
        }

        let must_ask = |member: &Member| is_outdated(self.features.get(member)) || self.awaits_seeds_of(member);
        let to_ask = view.others().map(|(_, peer)| &peer.member).filter(|member| must_ask(member));
        let addresses: Vec<SocketAddr> = to_ask.filter_map(|member| self.address_if_alive(member)).collect();
        if !addresses.is_empty() {
            self.pull(addresses[round % addresses.len()], ctx);
        }

        ctx.run_later(CHECK_EVERY, move |ring, ctx| ring.negotiate_features(round.wrapping_add(1), ctx));
    }

    /// Uses the failure detector's report, because the view shows a member with unknown features as down.
    fn address_if_alive(&self, member: &Member) -> Option<SocketAddr> {
        let report = self.liveness_reports.get(&member.id)?;
        let is_alive = report.liveness == Liveness::Alive && report.incarnation == member.incarnation;
        is_alive.then_some(report.address)
    }

    /// The liveness reports of members that may receive data. A node of release 0.1.0 can join through one of 0.2.0. It
    /// counts as down, so that no other code has to check for the required features.
    pub(super) fn admitted_reports(&self) -> BTreeMap<NodeId, LivenessReport> {
        let mut reports = self.liveness_reports.clone();
        reports.retain(|id, report| self.features.admits(id, report.incarnation));
        reports
    }
}
