//! Extends cluster-wide commands to the Raft groups of strong keyspaces.

use bytes::Bytes;
use futures_util::future::try_join_all;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::query::{Cluster, UNREACHABLE};
use crate::actors::router::ops::RequestOptions;
use crate::actors::runtime::task::join_all;
use crate::base::error::RequestError;
use crate::protocol::key_query::KeyQuery;
use crate::protocol::keyspace::GroupId;
use crate::protocol::native::decode_payload;
use crate::protocol::strong::call::Task;
use crate::protocol::strong::listing::KeysTask;

/// The groups that a command concerns.
pub(super) struct Selection<'a> {
    cluster: Cluster<'a>,
    groups: Vec<GroupId>,
    /// The main shard, and the one database that concerns it.
    main: Option<(GroupId, u8)>,
}

impl<'a> Selection<'a> {
    /// The groups of one database, or of all.
    pub(super) fn of(cluster: Cluster<'a>, database: Option<u8>) -> Self {
        Self::with_prefixes(cluster, database, &[Bytes::new()])
    }

    /// The groups whose keys can match a pattern.
    pub(super) fn matching(cluster: Cluster<'a>, pattern: &[u8]) -> Self {
        let query = KeyQuery::decode(pattern);
        Self::with_prefixes(cluster, Some(query.database), &[query.literal_prefix().into()])
    }

    pub(super) fn with_prefixes(cluster: Cluster<'a>, database: Option<u8>, prefixes: &[Bytes]) -> Self {
        let view = cluster.router.view.load();
        let overlaps =
            |other: &[u8]| prefixes.iter().any(|prefix| prefix.starts_with(other) || other.starts_with(prefix));
        let rules = view
            .keyspaces
            .active()
            .filter(|rule| database.is_none_or(|database| rule.has_database(database)))
            .filter(|rule| overlaps(&rule.prefix));

        Self {
            cluster,
            groups: rules.flat_map(|rule| rule.groups()).collect(),
            main: view.keyspaces.main_shard().zip(database),
        }
    }

    pub(super) fn ids(&self) -> &[GroupId] {
        &self.groups
    }

    /// Returns each group's reply.
    pub(super) async fn ask<T: DeserializeOwned>(&self, task: KeysTask) -> Result<Vec<T>, RequestError<'static>> {
        let calls = self.groups.iter().map(async |group| {
            let client = self.cluster.router.groups.get().ok_or(UNREACHABLE)?;
            let task = match self.main {
                Some((main, database)) if main == *group => Task::KeysIn(database, task.clone()),
                _ => Task::Keys(task.clone()),
            };

            let RequestOptions { is_on_replica_port, deadline, .. } = self.cluster.options;
            let reply = if is_on_replica_port && let Some(reply) = client.read_here(*group, &task, deadline).await {
                reply
            } else {
                client.call(*group, task, deadline).await
            };
            let reply = reply.map_err(|_| UNREACHABLE)?;
            decode_payload(&reply.bytes).map_err(|_| UNREACHABLE)
        });
        try_join_all(calls).await
    }

    /// Returns the name of a mutable keyspace that kept its keys, if any did.
    pub(super) async fn flush(&self) -> Result<Option<String>, RequestError<'static>> {
        let remaining = self.ask::<u64>(KeysTask::Flush).await?;
        let view = self.cluster.router.view.load();
        for (group, keys_left) in self.groups.iter().zip(remaining) {
            if keys_left > 0
                && let Some(rule) = view.keyspaces.get(group.keyspace)
                && !rule.is_immutable()
            {
                return Ok(Some(rule.name.clone()));
            }
        }
        Ok(None)
    }

    /// Returns a random key of each group that has one, with the size of the group.
    pub(super) async fn random_keys(&self, draw: u64) -> Result<Vec<(Bytes, u64)>, RequestError<'static>> {
        let (keys, sizes) =
            tokio::try_join!(self.ask::<Option<Bytes>>(KeysTask::Random(draw)), self.ask(KeysTask::Count))?;
        Ok(keys.into_iter().zip(sizes).filter_map(|(key, size)| Some((key?, size))).collect())
    }

    /// Returns the lowest number of followers that have a group's writes.
    pub(super) async fn await_followers(&self, wanted: usize, until: Instant) -> Option<u64> {
        let groups = &self.cluster.router.groups.get()?.groups;
        let counts = join_all(self.groups.iter().map(|group| groups.await_followers(*group, wanted, until))).await;
        counts.into_iter().min().map(|count| count as u64)
    }
}
