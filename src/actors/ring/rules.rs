//! Applies changes to the keyspace rules, and keeps out the nodes that do not fit the mode of the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::RingActor;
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

impl RingActor {
    /// Call this before a claim. The first claim of a strong cluster comes with its rule, so no node serves without it.
    pub(super) fn begin_forming_if_first(&mut self) {
        if self.forming.mode == Mode::Strong && self.knows_no_cluster() && self.rules.is_empty() {
            let mut rules = RuleTable::default();
            rules.begin_forming();
            self.merge_rules(&rules);
            self.merge_features(&FeatureTable::default());
        }
    }

    /// Refuses a membership with a new member that lacks strong mode or format 6 while they are in use, or of a cluster
    /// whose keys a merge would hide.
    pub(super) fn check_mode(
        &self,
        theirs: &Membership,
        features: &FeatureTable,
        rules: &RuleTable,
    ) -> Result<(), String> {
        let is_new = |member: &&Member| {
            !member.is_tombstone()
                && self.membership.member(&member.id).is_none_or(|it| it.incarnation < member.incarnation)
        };
        for member in theirs.iter().filter(is_new).take_while(|_| self.rules.has_built_in()) {
            if let Err(error @ Unsupported::OlderRelease(_)) = features.check(member, Feature::StrongMode) {
                return Err(format!("a cluster in strong mode needs release 0.4.0 or later, but {error}"));
            }
        }
        let formats = self.view.load().formats().get();
        for (_, feature, requirement) in FORMAT_REQUIREMENTS.iter().filter(|(format, ..)| formats.contains(*format)) {
            for member in theirs.iter().filter(is_new) {
                if let Err(error @ Unsupported::OlderRelease(_)) = features.check(member, *feature) {
                    return Err(format!("a cluster that has {requirement} or later, but {error}"));
                }
            }
        }
        let foundings = |membership: &Membership| -> BTreeSet<u64> {
            membership.iter().filter(|it| !it.held.partitions.is_empty()).map(|it| it.held.founding).collect()
        };
        let our_ids = foundings(&self.membership);
        let their_ids = foundings(theirs);
        let are_unrelated = !our_ids.is_empty() && !their_ids.is_empty() && our_ids.is_disjoint(&their_ids);
        let are_separate = match (self.rules.final_built_in(), rules.final_built_in()) {
            _ if self.forming.abandoned.is_some_and(|id| their_ids.contains(&id)) => true,
            (Some(ours), Some(theirs)) => ours != theirs,
            // A strong keyspace of the younger cluster would hide the older one's keys with its prefix.
            (None, None) => {
                are_unrelated && if our_ids > their_ids { &self.rules } else { rules }.has_strong_keyspace()
            }
            _ => are_unrelated && !(self.rules.has_built_in() && rules.has_built_in()),
        };
        if are_separate { Err(SEPARATE_CLUSTERS.into()) } else { Ok(()) }
    }

    /// Returns true if the rules changed, in which case the caller must merge the features and publish a view.
    pub(super) fn merge_rules(&mut self, learned: &RuleTable) -> bool {
        let mut merged = RuleTable::clone(&self.rules);
        merged.merge(learned);
        if merged == *self.rules {
            return false;
        }
        self.view.load().formats().insert(Formats::V4);
        self.rules = Arc::new(merged);
        true
    }

    /// Changes the rules. On return, the new view is published and its disk write is queued.
    pub(crate) fn change_rules<T>(&mut self, change: impl FnOnce(&mut RuleTable) -> T) -> T {
        let mut rules = RuleTable::clone(&self.rules);
        let result = change(&mut rules);
        if self.merge_rules(&rules) {
            self.merge_features(&FeatureTable::default());
            self.publish(false);
        }
        result
    }
}
