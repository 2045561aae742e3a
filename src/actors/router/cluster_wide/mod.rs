//! Cluster-wide commands such as `SCAN`, `DBSIZE` and `FLUSHALL`. Combines the results of each partition's coordinator
//! and of the Raft groups.

mod groups;
mod query;
mod scan;
pub(super) mod search;

use std::time::Duration;

use bytes::Bytes;

use self::groups::Selection;
pub(super) use self::query::Cluster;
use self::query::{Found, Query, UNREACHABLE};
pub use self::scan::cursor_at;
pub(super) use self::scan::scan;
use super::context::{NOT_JOINED, RouterContext};
use super::ops::RequestOptions;
use crate::actors::store::shards::{remix, weighted};
use crate::base::counters::Counter;
use crate::base::database::split;
use crate::base::error::{Applied, Kind, RequestError};
use crate::base::limits::{REQUEST_TIMEOUT, WAIT_MAX};
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink};
use crate::cluster::partition_set::PartitionSet;
use crate::commands::database_op;
use crate::commands::request::ClusterOp;
use crate::protocol::key_query::{Action, KeyQuery};
use crate::protocol::resp::encode::{ReplyBuf, header};
use crate::protocol::strong::listing::KeysTask;

const CONVERSION_POLL_INTERVAL: Duration = Duration::from_millis(20);
const FLUSH_SHORT: RequestError<'_> = Kind::NoQuorum.maybe_applied("too few replicas took the flush");

/// Appends the reply.
pub(super) async fn run(router: &RouterContext, op: ClusterOp, options: RequestOptions, out: &mut ReplyBuf) {
    let cluster = Cluster { router, options };
    let query = if let ClusterOp::Keys { pattern } = &op { Some(KeyQuery::decode(pattern)) } else { None };
    let action = query.map(|query| query.action);
    let database = query.map(|query| query.database);
    let integer = |count: u64| ReplyRef::Int(i64::try_from(count).unwrap_or(i64::MAX));
    let result = match (op.clone(), action) {
        _ if router.awaits_join() => Err(NOT_JOINED),
        (_, Some(Action::Swap(..))) => {
            return out.push_error(database_op::swap_refusal(&router.view.load().keyspaces).as_bytes());
        }
        (ClusterOp::DbSize, _) | (_, Some(Action::Count)) => {
            count(cluster, database.unwrap_or(0)).await.map(|count| out.reply(integer(count)))
        }
        (ClusterOp::Flush, _) | (_, Some(Action::Flush)) => flush(cluster, database)
            .await
            .map(|reply| out.reply(reply))
            .map_err(|error| error.with_outcome(Applied::Unknown)),
        (ClusterOp::RandomKey, _) | (_, Some(Action::RandomKey)) => {
            let key = random_key(cluster, database.unwrap_or(0)).await;
            key.map(|key| out.reply(key.as_ref().map_or(ReplyRef::Null, |key| ReplyRef::Bulk(split(key).1))))
        }
        (ClusterOp::Keys { pattern }, _) => keys(cluster, pattern).await.map(|keys| array(&keys, out)),
        (ClusterOp::Scan { cursor, pattern, count, nothing, replicas }, _) => {
            let found = scan(cluster, cursor, pattern.unwrap_or_default(), count, replicas).await;
            found.map(|(cursor, keys)| page(cursor, if nothing { &[] } else { &keys }, out))
        }
        (ClusterOp::Wait { replicas, timeout_ms }, _) => {
            wait(cluster, replicas, timeout_ms).await.map(|count| out.reply(integer(count)))
        }
        (ClusterOp::CountInSlot(slot), _) => scan::count_in(cluster, slot).await.map(|count| out.reply(integer(count))),
        (ClusterOp::KeysInSlot { slot, count }, _) => {
            scan::keys_in(cluster, slot, count).await.map(|keys| array(&keys, out))
        }
    };
    if let Err(error) = result {
        router.count(Counter::NoQuorum, 1);
        out.reply(ReplyRef::Error(error.into()));
    }
}

pub(super) fn array(keys: &[Bytes], out: &mut ReplyBuf) {
    out.open_array(keys.len());
    let mut element = Vec::new();
    for key in keys.iter().map(|key| split(key).1) {
        element.clear();
        header(&mut element, b'$', key.len());
        for bytes in [&element, key, b"\r\n"] {
            out.write(bytes);
        }
    }
    out.close(ReplyKind::Value);
}

pub(super) fn page(cursor: u64, keys: &[Bytes], out: &mut ReplyBuf) {
    let mut parts = ReplyBuf::new(out.wire());
    parts.reply(ReplyRef::Bulk(cursor.to_string().as_bytes()));
    array(keys, &mut parts);
    out.open_array(2);
    out.element(&parts, 0);
    out.element(&parts, 1);
    out.close(ReplyKind::Value);
}

async fn count(cluster: Cluster<'_>, database: u8) -> Result<u64, RequestError<'static>> {
    let strong: Vec<u64> = Selection::of(cluster, Some(database)).ask(KeysTask::Count).await?;
    let found = cluster.ask(PartitionSet::FULL, &Query::Count(database)).await?;
    Ok(found.iter().map(|found| found.count).chain(strong).sum())
}

/// The stored keys that match an encoded [`KeyQuery`].
pub(super) async fn keys(cluster: Cluster<'_>, pattern: Bytes) -> Result<Vec<Bytes>, RequestError<'static>> {
    let strong: Vec<Vec<Bytes>> = Selection::matching(cluster, &pattern).ask(KeysTask::List(pattern.clone())).await?;
    let found = cluster.ask(PartitionSet::FULL, &Query::Keys(pattern)).await?;
    Ok(found.into_iter().map(|found| found.keys).chain(strong).flatten().collect())
}

/// Flushes the groups first, because the partitions report the flush to watchers and client-side caches.
async fn flush(cluster: Cluster<'_>, database: Option<u8>) -> Result<ReplyRef<'static>, RequestError<'static>> {
    // A flush must not fall between the last copy of a conversion and the activation of its groups.
    while cluster.router.view.load().keyspaces.iter().any(|rule| !rule.is_active && rule.shards > 0) {
        if cluster.router.clock.is_past(cluster.options.deadline) {
            return Err(UNREACHABLE);
        }
        tokio::time::sleep(CONVERSION_POLL_INTERVAL).await;
    }
    let kept = Selection::of(cluster, database).flush().await?;
    if cluster.ask(PartitionSet::FULL, &Query::Flush(database)).await?.iter().any(|found| found.is_unconfirmed) {
        return Err(FLUSH_SHORT);
    }
    let error =
        |name| format!("ERR flushed all keys except those in keyspaces with history or signers, such as '{name}'");
    Ok(kept.map_or(ReplyRef::Ok, |name| ReplyRef::Error(error(name).into())))
}

/// Returns the lowest number of other replicas that have the writes of a partition or group.
async fn wait(mut cluster: Cluster<'_>, replicas: i64, timeout_ms: u64) -> Result<u64, RequestError<'static>> {
    let replicas = usize::try_from(replicas.max(0)).unwrap_or(usize::MAX);
    let timeout = if timeout_ms == 0 { WAIT_MAX } else { Duration::from_millis(timeout_ms).min(WAIT_MAX) };
    let until = cluster.router.clock.monotonic() + timeout;
    cluster.options.deadline = until + REQUEST_TIMEOUT;
    let mut least = u64::MAX;
    if cluster.router.view.load().keyspaces.has_leaderless_keys() {
        let found = cluster.ask(PartitionSet::FULL, &Query::Wait { replicas, timeout }).await?;
        least = found.iter().map(|found| found.count).min().unwrap_or(0);
    }
    let strong = Selection::of(cluster, None).await_followers(replicas.min(least as usize), until).await;
    Ok(strong.map_or(least, |strong| strong.min(least)))
}

/// Returns an approximately uniform random key, if there is any. Coordinators and groups are weighted by key count.
async fn random_key(cluster: Cluster<'_>, database: u8) -> Result<Option<Bytes>, RequestError<'static>> {
    let id = cluster.router.request_id();
    let draw = xxhash_rust::xxh3::xxh3_64_with_seed(&id.sequence.to_le_bytes(), id.router);
    let mut strong = Selection::of(cluster, Some(database)).random_keys(remix(draw)).await?;
    let counted = cluster.ask(PartitionSet::FULL, &Query::Count(database)).await?;
    let counts: Vec<u64> =
        counted.iter().map(|found| found.count).chain(strong.iter().map(|(_, size)| *size)).collect();
    let index = weighted(&counts, draw);
    let Some(&Found { partitions: drawn, .. }) = counted.get(index) else {
        return Ok(strong.get(index - counted.len()).map(|(key, _)| key.clone()));
    };
    // Fall back to all partitions if the chosen coordinator's keys have expired.
    for partitions in [drawn, PartitionSet::FULL] {
        let query = Query::RandomKey { database, draw: remix(draw) };
        let keys: Vec<_> = cluster.ask(partitions, &query).await?.into_iter().flat_map(|found| found.keys).collect();
        if !keys.is_empty() {
            return Ok(keys.get((draw % keys.len() as u64) as usize).cloned());
        }
    }
    Ok(strong.pop().map(|(key, _)| key))
}
