//! Counts keys for `INFO` and replicas for `WAIT`, and reports key versions. None of this wakes an idle group.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use super::Groups;
use crate::actors::runtime::task::join_all;
use crate::base::database::KeyCount;
use crate::base::id::NodeId;
use crate::cluster::raft::TICK;
use crate::cluster::raft::placement::wanted_nodes;
use crate::protocol::keyspace::GroupId;
use crate::protocol::strong::call::{GroupRequest, GroupResponse, ReplicaStatus};
use crate::storage::repair::key_state::KeyState;

impl Groups {
    /// Adds the keys of this node's replicas to the size of each database.
    pub(crate) async fn add_database_sizes(&self, sizes: &mut [KeyCount]) {
        let keyspaces = self.view.load().keyspaces.clone();
        let is_active = |group: &GroupId| keyspaces.get(group.keyspace).is_some_and(|rule| rule.is_active);
        for counts in self.key_counts(self.hosted().into_iter().filter(is_active)).await {
            if let Some(size) = sizes.get_mut(usize::from(counts.database)) {
                *size = [*size, counts.in_database].into_iter().sum();
            }
        }
    }

    /// Describes this node's copy of a key. A leader's copy includes changes that are not committed yet.
    pub(crate) async fn key_state(&self, group: GroupId, key: Bytes) -> Option<KeyState> {
        let now = self.clock.unix_ms();
        self.with(group, move |group| group.machine.store.inspect(&key, now)).await
    }

    /// Waits for `wanted` followers to have all writes so far, and returns how many do.
    pub(crate) async fn await_followers(&self, group: GroupId, wanted: usize, until: Instant) -> usize {
        let (mut target, mut count, mut delay) = (None, 0, Duration::from_millis(1));
        loop {
            if let Some(status) = self.newest_leader_status(group).await {
                let lag_max = status.last_index.saturating_sub(*target.get_or_insert(status.last_index));
                let followers = status.members.iter().filter(|member| Some(&member.node) != status.leader.as_ref());
                count = followers.filter(|member| member.lag.is_some_and(|lag| lag <= lag_max)).count();
                // As for other keys, there is no point in waiting for more replicas than exist.
                if count + 1 == status.members.len() {
                    return count;
                }
            }
            if count >= wanted || self.clock.monotonic() >= until {
                return count;
            }
            sleep(delay).await;
            delay = TICK.min(delay * 2);
        }
    }

    async fn newest_leader_status(&self, group: GroupId) -> Option<Box<ReplicaStatus>> {
        let (view, request) = (self.view.load_full(), Arc::new(GroupRequest::Status));
        let ask = async |node: NodeId| {
            view.find(&node).filter(|(peer, _)| view.is_alive(*peer))?;
            let response = timeout(self.clock.round_trip.link_stall(), self.ask(&node, group, &request)).await;
            if let Ok(GroupResponse::Status(status)) = response { Some(status) } else { None }
        };
        let replicas = join_all(wanted_nodes(&view, group).into_iter().map(&ask)).await;
        ask(replicas.into_iter().flatten().max_by_key(|status| (status.term, status.leader.is_some()))?.leader?).await
    }
}
