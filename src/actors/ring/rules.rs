//! Applies changes to the keyspace rules, and keeps out the nodes that do not fit the mode of the cluster.
//!
//! A *rule* defines a keyspace. The *built-in* rule puts the whole cluster in strong mode, and is *final* once it can
//! no longer be aborted. See ADR 0044.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::RingActor;
use super::exchange::RemoteState;
use crate::base::feature::Feature;
use crate::base::formats::Formats;
use crate::cluster::features::{FeatureTable, Unsupported};
use crate::cluster::membership::{Member, Membership};
use crate::cluster::rules::RuleTable;
use crate::protocol::keyspace::Mode;

const SEPARATE_CLUSTERS: &str =
    "the nodes have formed separate clusters, and one has strong keys; `trellis-cli status` says how to keep either";

/// The formats that rule out older members, the feature of the members that know them, and the reason.
const FORMAT_REQUIREMENTS: [(Formats, Feature, &str); 2] = [
    (Formats::V7, Feature::LargeValues, "logged a large rename, copy, swap or BF.MADD needs release 0.5.0"),
    (Formats::V6, Feature::ExtendedCommands, "stored an array, a JSON document or a Bloom filter needs release 0.4.0"),
];

/// The bootstrap IDs of the members' data. An ID is the time at which its cluster was started.
fn bootstrap_ids(membership: &Membership) -> BTreeSet<u64> {
    let holders = membership.iter().filter(|member| !member.held.partitions.is_empty());
    holders.map(|member| member.held.founding).collect()
}

impl RingActor {
    /// Adds the built-in rule if this node is about to found a strong cluster. Call this before claiming partitions, so
    /// that no node can see the claim without the rule and serve keys as leaderless.
    pub(super) fn begin_forming_if_first(&mut self) {
        if self.forming.mode == Mode::Strong && self.knows_no_cluster() && self.rules.is_empty() {
            let mut rules = RuleTable::default();
            rules.begin_forming();
            self.merge_rules(&rules);
            self.merge_features(&FeatureTable::default());
        }
    }

    /// Refuses a membership with a new member that lacks strong mode or a format while they are in use, or of a cluster
    /// whose keys a merge would hide.
    pub(super) fn check_compatible(&self, theirs: &RemoteState) -> Result<(), String> {
        if self.rules.has_built_in()
            && let Err(error) = self.check_new_members(theirs, Feature::StrongMode)
        {
            return Err(format!("a cluster in strong mode needs release 0.4.0 or later, but {error}"));
        }

        let formats = self.view.load().formats().get();
        for (format, feature, requirement) in FORMAT_REQUIREMENTS {
            if formats.contains(format)
                && let Err(error) = self.check_new_members(theirs, feature)
            {
                return Err(format!("a cluster that has {requirement} or later, but {error}"));
            }
        }

        if self.must_stay_separate(theirs) {
            return Err(SEPARATE_CLUSTERS.into());
        }
        Ok(())
    }

    /// Fails if a member or incarnation that is new to this node runs a release without `feature`.
    fn check_new_members(&self, theirs: &RemoteState, feature: Feature) -> Result<(), Unsupported> {
        let is_new = |member: &&Member| {
            !member.is_tombstone()
                && self.membership.member(&member.id).is_none_or(|known| known.incarnation < member.incarnation)
        };

        for member in theirs.membership.iter().filter(is_new) {
            if let Err(error @ Unsupported::OlderRelease(_)) = theirs.features.check(member, feature) {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns true if the other node belongs to a cluster that this one must not merge with.
    fn must_stay_separate(&self, theirs: &RemoteState) -> bool {
        let our_ids = bootstrap_ids(&self.membership);
        let their_ids = bootstrap_ids(&theirs.membership);
        // This node has left that cluster to join an older one.
        if self.forming.abandoned.is_some_and(|id| their_ids.contains(&id)) {
            return true;
        }

        let are_unrelated = !our_ids.is_empty() && !their_ids.is_empty() && our_ids.is_disjoint(&their_ids);
        match (self.rules.final_built_in(), theirs.rules.final_built_in()) {
            // Both are in strong mode for good, so they are one cluster only if the same rule made them so.
            (Some(our_rule), Some(their_rule)) => our_rule != their_rule,
            // A strong keyspace of the younger cluster would hide the older one's keys with its prefix.
            (None, None) => {
                let younger_rules = if our_ids > their_ids { &*self.rules } else { &theirs.rules };
                are_unrelated && younger_rules.has_strong_keyspace()
            }
            // Only one is in strong mode for good. The other may merge with it if it is on its way there.
            (Some(_), None) | (None, Some(_)) => {
                let are_both_strong = self.rules.has_built_in() && theirs.rules.has_built_in();
                are_unrelated && !are_both_strong
            }
        }
    }

    /// Returns true if the rules changed, in which case the caller must merge the features and publish a view.
    pub(super) fn merge_rules(&mut self, learned: &RuleTable) -> bool {
        let mut merged = RuleTable::clone(&self.rules);
        merged.merge(learned);
        if merged == *self.rules {
            return false;
        }

        // Record that the data now needs a release that knows keyspaces.
        self.view.load().formats().insert(Formats::V4);
        self.rules = Arc::new(merged);
        true
    }

    /// Changes the rules. On return, the new view is published and its disk write is queued.
    pub(crate) fn change_rules<T>(&mut self, change: impl FnOnce(&mut RuleTable) -> T) -> T {
        let mut rules = RuleTable::clone(&self.rules);
        let result = change(&mut rules);

        let has_changed = self.merge_rules(&rules);
        if has_changed {
            self.merge_features(&FeatureTable::default());
            self.publish();
        }
        result
    }
}
