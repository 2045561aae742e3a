//! Counts keys for `INFO` and replicas for `WAIT` and `WAITAOF`, and reports key versions. None of this wakes an idle
//! group.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use tokio::time::{Instant, sleep, timeout};

use super::state::{Groups, Input};
use crate::actors::runtime::task::join_all;
use crate::actors::runtime::wait::wait_until_async;
use crate::base::database::KeyCount;
use crate::base::id::NodeId;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::cluster::raft::TICK;
use crate::cluster::raft::placement::wanted_nodes;
use crate::commands::session::info::InfoFacts;
use crate::protocol::keyspace::GroupId;
use crate::protocol::strong::call::{GroupRequest, GroupResponse, ReplicaStatus, ShardStatistics};
use crate::storage::repair::key_state::KeyState;

/// The members whose logs have all writes so far.
struct CurrentMembers {
    leader: Option<NodeId>,
    followers: Vec<NodeId>,
}

impl Groups {
    /// Adds the keys of this node's replicas to the size of each database. The main shard counts on every node, and so
    /// do its leader's hits, misses and removals.
    pub(crate) async fn add_to_info(&self, facts: &mut InfoFacts, sizes: &mut [KeyCount]) {
        let keyspaces = self.view.load().keyspaces.clone();
        let main = OptionFuture::from(keyspaces.main_shard().map(|group| self.statistics(group))).await.flatten();
        // The main shard holds the built-in keyspace, whose keys must not be counted twice.
        let is_counted = |group: &GroupId| {
            keyspaces.get(group.keyspace).is_some_and(|rule| rule.is_active && !(rule.is_built_in() && main.is_some()))
        };
        let local = self.collect(self.hosted().into_iter().filter(is_counted).collect(), Input::CountKeys).await;

        let ShardStatistics { databases, counters: [hits, misses, expired, evicted] } = main.unwrap_or_default();
        let local_databases = local.into_iter().map(|counts| counts.databases);
        for databases in local_databases.chain([databases]) {
            for (size, more) in sizes.iter_mut().zip(databases) {
                *size = [*size, more].into_iter().sum();
            }
        }

        facts.keyspace_hits += hits;
        facts.keyspace_misses += misses;
        facts.expired_keys += expired;
        facts.evicted_keys += evicted;
    }

    /// Asks the main shard's leader, because followers of a busy group are slightly behind. Omits this node's counters.
    pub(crate) async fn statistics(&self, group: GroupId) -> Option<ShardStatistics> {
        let view = self.view.load_full();
        let leader = &view.rules.roles(group.keyspace)?.leader;
        let response = self.ask_alive(leader, group, GroupRequest::Statistics, self.clock.round_trip.link_stall());
        let GroupResponse::Statistics(statistics) = response.await? else { return None };

        let is_local = view.find(leader).is_some_and(|(peer, _)| peer == view.me);
        Some(if is_local { ShardStatistics { counters: [0; 4], ..statistics } } else { statistics })
    }

    /// Describes this node's copy of a key. A leader's copy includes changes that are not committed yet.
    pub(crate) async fn key_state(&self, group: GroupId, key: Bytes) -> Option<KeyState> {
        let now = self.clock.unix_ms();
        self.with(group, move |group| group.machine.store.inspect(&key, now)).await
    }

    /// Waits for `wanted` followers to have all writes so far, and returns how many do.
    pub(crate) async fn await_followers(&self, group: GroupId, wanted: usize, until: Instant) -> usize {
        self.await_members(group, wanted, until).await.followers.len()
    }

    /// Like [`Self::await_followers`], and then gives those and the leader time to sync their logs. Returns whether
    /// the leader has, and how many followers have.
    pub(crate) async fn sync_logs(&self, group: GroupId, wanted: usize, until: Instant) -> (bool, usize) {
        let CurrentMembers { leader, followers } = self.await_members(group, wanted, until).await;
        let sync = async |node| {
            matches!(
                self.ask_alive(node, group, GroupRequest::Sync, REQUEST_TIMEOUT).await,
                Some(GroupResponse::Status(_))
            )
        };

        let synced = join_all(followers.iter().chain(&leader).map(sync)).await;
        let (followers, leader) = synced.split_at(followers.len());
        (leader == [true], followers.iter().filter(|has_synced| **has_synced).count())
    }

    /// Syncs the logs of this node's replicas, once they have the writes so far. Returns false if a sync fails.
    pub(crate) async fn sync_local_logs(&self) -> bool {
        let until = self.clock.monotonic() + self.clock.round_trip.link_stall();
        let status = async |group, request| match self.ask_local(group, Arc::new(request)).await {
            GroupResponse::Status(status) => Some(status),
            _ => None,
        };

        let sync = async |group| {
            let committed = self.newest_leader_status(group).await.map_or(0, |leader| leader.commit_index);
            let lags =
                async || status(group, GroupRequest::Status).await.is_some_and(|local| local.last_index < committed);
            wait_until_async(TICK / 10, &|| Box::pin(async { !lags().await || self.clock.monotonic() >= until })).await;
            status(group, GroupRequest::Sync).await.is_some()
        };
        !join_all(self.hosted().into_iter().map(&sync)).await.contains(&false)
    }

    /// Polls the leader until `wanted` followers have the last entry of its first answer, or the time is up.
    async fn await_members(&self, group: GroupId, wanted: usize, until: Instant) -> CurrentMembers {
        let mut target = None;
        let mut delay = Duration::from_millis(1);
        let mut leader = None;
        let mut followers = Vec::new();

        loop {
            let mut are_all = false;
            if let Some(status) = self.newest_leader_status(group).await {
                let target_index = *target.get_or_insert(status.last_index);
                let lag_max = status.last_index.saturating_sub(target_index);
                let current = status.members.iter().filter(|member| member.lag.is_some_and(|lag| lag <= lag_max));
                followers = current.map(|member| member.node.clone()).collect();
                // As for other keys, there is no point in waiting for more replicas than exist.
                are_all = followers.len() == status.members.len();
                leader = followers.extract_if(.., |node| Some(&*node) == status.leader.as_ref()).next();
            }

            let are_enough = leader.is_some() && followers.len() >= wanted;
            if are_all || are_enough || self.clock.monotonic() >= until {
                return CurrentMembers { leader, followers };
            }
            sleep(delay).await;
            delay = TICK.min(delay * 2);
        }
    }

    async fn ask_alive(
        &self,
        node: &NodeId,
        group: GroupId,
        request: GroupRequest,
        time: Duration,
    ) -> Option<GroupResponse> {
        let view = self.view.load_full();
        view.find(node).filter(|(peer, _)| view.is_alive(*peer))?;
        timeout(time, self.ask(node, group, &Arc::new(request))).await.ok()
    }

    async fn newest_leader_status(&self, group: GroupId) -> Option<Box<ReplicaStatus>> {
        let ask = async |node: NodeId| {
            let response = self.ask_alive(&node, group, GroupRequest::Status, self.clock.round_trip.link_stall());
            if let GroupResponse::Status(status) = response.await? { Some(status) } else { None }
        };

        let replicas = join_all(wanted_nodes(&self.view.load(), group).into_iter().map(&ask)).await;
        let newest = replicas.into_iter().flatten().max_by_key(|status| (status.term, status.leader.is_some()))?;
        ask(newest.leader?).await
    }
}
