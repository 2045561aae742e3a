//! Decides when the entries that a leader has executed, but not committed, must be undone in its data.

use super::log::Position;
use super::{ELECTION_TICKS, Replica, Update};

impl Replica {
    /// Undoes the entries that another leader has replaced.
    pub(super) fn undo_replaced_entries(&mut self) {
        let Position { index, term } = self.executed;
        let applied = self.applied().index;
        let is_kept = |index: &u64| self.node.raft.raft_log.match_term(*index, term);
        if index > applied && !is_kept(&index) {
            let last_kept = (applied + 1..index).rev().find(is_kept).unwrap_or(applied);
            self.undo_after(last_kept);
        }
    }

    /// Breaks a deadlock: the executed entries cannot commit until a follower has received a snapshot, but a snapshot
    /// that contains their effects is valid only once they have committed.
    ///
    /// After an election timeout without a commit, the leader *rewinds*: it undoes those entries in its data, so that
    /// it can write a snapshot without them. They stay in the log, and are applied when they commit.
    pub(super) fn rewind_for_snapshot(&mut self) {
        let committed = self.node.raft.raft_log.committed;
        let applied = self.applied().index;
        if committed != self.commit_at_tick || self.executed.index <= committed {
            self.committed_at = self.ticks;
            return;
        }

        let is_stalled = self.ticks >= self.committed_at + ELECTION_TICKS;
        if is_stalled && self.wants_snapshot() && !self.is_executing && !injected_bug!(ExtraBug::StuckSnapshot) {
            self.rewound = self.executed;
            self.undo_after(applied);
        }
    }

    /// Returns true if the data lacks entries that this leader has proposed, so that it must execute no call.
    pub(crate) fn is_rewound(&self) -> bool {
        let Position { index, term } = self.rewound;
        term == self.term() && (self.applied().index < index || !self.updates.is_empty())
    }

    fn undo_after(&mut self, index: u64) {
        debug_assert!(index >= self.applied().index, "an applied entry must not be undone");
        debug_assert!(index < self.executed.index, "only executed entries can be undone");

        self.executed.index = index;
        self.updates.push_back(Update::UndoAfter(index));
    }
}
