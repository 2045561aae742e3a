//! Keeps leaderless writes out of strong keyspaces, and out of those that are about to become strong.

use super::StoreActor;
use crate::base::op::Op;
use crate::commands::eval::is_script;
use crate::commands::generic::other_stored_keys;

impl StoreActor {
    /// Returns true if the operations were routed by outdated rules.
    #[inline]
    pub(super) fn is_misrouted(&mut self, ops: &[Op]) -> bool {
        if self.are_leaderless(ops) {
            return false;
        }
        // The router may have seen a view whose `ViewChanged` is still queued.
        self.apply_view(&self.view.load_full());
        !self.are_leaderless(ops)
    }

    #[inline]
    fn are_leaderless(&self, ops: &[Op]) -> bool {
        let keyspaces = self.core.policy.keyspaces();
        let writes_group = |op: &Op| {
            op.act.writes() && !is_script(op) && other_stored_keys(op).any(|key| keyspaces.group_of(&key).is_some())
        };
        // An operation is routed by its first key, but may write others. If a conversion has already copied one of
        // those to its Raft group, the write would be lost.
        keyspaces.are_leaderless(ops) && !(self.core.is_converting() && ops.iter().any(writes_group))
    }
}
