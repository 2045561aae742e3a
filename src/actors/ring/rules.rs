//! Applies changes to the keyspace rules.

use std::sync::Arc;

use actix::prelude::*;

use super::RingActor;
use crate::cluster::features::FeatureTable;
use crate::cluster::rules::RuleTable;

/// Changes the rules. The answer follows the new view, and the queueing of its disk write.
pub(crate) struct ChangeRules<T>(pub(crate) Box<dyn FnOnce(&mut RuleTable) -> T + Send>);

impl<T: 'static> Message for ChangeRules<T> {
    type Result = T;
}

impl RingActor {
    /// Returns true if the rules changed, in which case the caller must merge the features and publish a view.
    pub(super) fn merge_rules(&mut self, learned: &RuleTable) -> bool {
        let mut merged = RuleTable::clone(&self.rules);
        merged.merge(learned);
        if merged == *self.rules {
            return false;
        }
        self.view.load().use_format_4();
        self.rules = Arc::new(merged);
        true
    }
}

impl<T: 'static> Handler<ChangeRules<T>> for RingActor {
    type Result = MessageResult<ChangeRules<T>>;

    fn handle(&mut self, ChangeRules(change): ChangeRules<T>, _: &mut Self::Context) -> Self::Result {
        let mut rules = RuleTable::clone(&self.rules);
        let result = change(&mut rules);
        if self.merge_rules(&rules) {
            self.merge_features(&FeatureTable::default());
            self.publish(false);
        }
        MessageResult(result)
    }
}
