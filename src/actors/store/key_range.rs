//! Checks that a range is empty, and keeps leaderless writes out of pending and strong keyspaces.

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
        // A conversion would lose a late write to any key of its range.
        keyspaces.are_leaderless(ops) && !(self.core.is_converting() && ops.iter().any(writes_group))
    }
}
