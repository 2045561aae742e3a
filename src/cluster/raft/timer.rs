//! Drives a replica's elections and heartbeats, and suspends both while its group is idle.
//!
//! A request to any replica, a restart or a change in the cluster wakes the group. Safety does not depend on timers.

use raft::SnapshotStatus;

use super::{ELECTION_TICKS, INFLIGHT_MESSAGES_MAX, MESSAGE_BYTES_TARGET, Replica, Reset};
use crate::base::id::NodeId;
use crate::protocol::strong::message::Body;

const IDLE_AFTER_TICKS: u64 = 20;
/// Applied entries kept for a member that is down, and by the leader for one that is catching up. The memory
/// limit can lower both.
const KEPT_BYTES_MAX: usize = 32 << 20;
const CATCH_UP_BYTES_MAX: usize = 512 << 20;
/// The messages to a follower are copies, which may take the log's memory divided by this.
const INFLIGHT_SHARE: usize = 4;
const INFLIGHT_MESSAGES_MIN: usize = 8;

impl Replica {
    /// An idle replica ignores ticks.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_idle
    }

    pub(crate) fn wake(&mut self) {
        self.active_at = self.ticks;
        if self.is_idle {
            self.is_idle = false;
            self.broadcast(&Body::Hello);
        }
    }

    /// The silence of a node for which `is_blocked` is true causes no election.
    pub(crate) fn tick(&mut self, is_blocked: impl Fn(&NodeId) -> bool) -> Result<(), Reset> {
        if self.is_idle {
            return Ok(());
        }
        // The replica has no snapshot yet, and the placement does not assign the group to this node.
        if self.is_empty() && !self.is_wanted() {
            return Err(Reset::Removed(None));
        }

        self.ticks += 1;
        self.tick_election();
        self.mark_blocked_peers_active(is_blocked);
        // A candidate's log must be on disk.
        // A *fenced* replica knows that its group has a later epoch, and takes no part in elections.
        if self.is_leader() || (self.writes.is_empty() && !self.is_fenced()) {
            self.node.tick();
        }

        let mut kept_bytes = KEPT_BYTES_MAX;
        if self.is_leader() {
            self.tick_leader();
            // A live member may still need the entries after `replicated`.
            if !self.all_committed(self.replicated + 1) {
                kept_bytes = CATCH_UP_BYTES_MAX;
            }
        } else if self.ticks.is_multiple_of(ELECTION_TICKS) && (!self.is_wanted() || self.is_fenced()) {
            self.broadcast(&Body::Hello);
        }
        self.node.mut_store().trim(self.replicated, kept_bytes);

        // This compares the commit index with that of the previous tick, which `track_commit` overwrites.
        self.rewind_for_snapshot();
        self.track_commit();
        Ok(())
    }

    /// Samples the commit index, and writes it once it has stood still for a tick.
    fn track_commit(&mut self) {
        let committed = self.node.raft.raft_log.committed;
        if self.ticks.is_multiple_of(ELECTION_TICKS / 2) {
            self.earlier_commits = [self.earlier_commits[1], committed];
        }

        if self.commit_at_tick == committed {
            self.store_commit();
        }
        self.commit_at_tick = committed;
    }

    fn mark_blocked_peers_active(&mut self, is_blocked: impl Fn(&NodeId) -> bool) {
        let blocked = self.members().nodes.iter().filter(|(_, node)| is_blocked(node)).map(|(id, _)| *id);
        for id in Vec::from_iter(blocked) {
            if id == self.node.raft.leader_id {
                self.node.raft.election_elapsed = 0;
            } else if let Some(progress) = self.node.raft.mut_prs().get_mut(id) {
                progress.recent_active = true;
            }
        }
    }

    fn tick_leader(&mut self) {
        self.fastest.clear();
        self.last_index_at_tick = self.node.raft.raft_log.last_index();
        self.reads_started_at_tick = self.reads_started;
        self.replicated = self.node.raft.prs().iter().map(|(_, progress)| progress.matched).min().unwrap_or(0);

        if self.ticks.is_multiple_of(ELECTION_TICKS) {
            let messages = self.limits.catch_up_bytes_max / INFLIGHT_SHARE / MESSAGE_BYTES_TARGET as usize;
            let inflight_max = messages.clamp(INFLIGHT_MESSAGES_MIN, INFLIGHT_MESSAGES_MAX);
            let members = Vec::from_iter(self.members().nodes.keys().copied());
            for id in members {
                self.node.raft.adjust_max_inflight_msgs(id, inflight_max);
                // Repeats any snapshot offer. A follower ignores it while it downloads.
                self.node.report_snapshot(id, SnapshotStatus::Failure);
            }
        }

        if self.is_executing {
            self.wake();
            return;
        }

        self.follow_placement();
        if self.ticks >= self.active_at + IDLE_AFTER_TICKS && self.has_nothing_to_do() {
            self.is_idle = true;
            self.broadcast(&Body::Idle { term: self.term(), commit: self.applied().index });
        }
    }

    /// Returns true if the leader may let the group become idle.
    fn has_nothing_to_do(&self) -> bool {
        let last = self.node.raft.raft_log.last_index();
        let placement = &self.placement;
        self.is_serving()
            // It need not hand its leadership over.
            && self.is_wanted()
            && !self.is_stopping
            // No read or write is in flight, and the live members know of every commit.
            && !self.node.has_ready()
            && self.node.raft.pending_read_count() == 0
            && self.applied().index == last
            && self.all_committed(last)
            // No live node waits to become a voter, or to take over as the preferred leader.
            && placement.wanted.iter().all(|node| self.has_voter_on(node) || !placement.is_alive(node))
            && placement.wanted.first().is_none_or(|preferred| *preferred == self.me || !placement.is_alive(preferred))
    }
}
