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
use self::query::{MemberResult, Query, UNREACHABLE};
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
const FLUSH_UNCONFIRMED: RequestError<'_> = Kind::NoQuorum.maybe_applied("too few replicas took the flush");

/// Appends the reply.
pub(super) async fn run(router: &RouterContext, op: ClusterOp, options: RequestOptions, out: &mut ReplyBuf) {
    if let Err(error) = try_run(Cluster { router, options }, op, out).await {
        router.count(Counter::NoQuorum, 1);
        out.reply(ReplyRef::Error(error.into()));
    }
}

async fn try_run(cluster: Cluster<'_>, op: ClusterOp, out: &mut ReplyBuf) -> Result<(), RequestError<'static>> {
    if cluster.router.awaits_join() {
        return Err(NOT_JOINED);
    }

    // The pattern of `ClusterOp::Keys` also encodes a database, and may ask for an action other than listing.
    let query = if let ClusterOp::Keys { pattern } = &op { Some(KeyQuery::decode(pattern)) } else { None };
    let action = query.map(|query| query.action);
    let database = query.map(|query| query.database);
    let integer = |count: u64| ReplyRef::Int(i64::try_from(count).unwrap_or(i64::MAX));

    match (op.clone(), action) {
        (_, Some(Action::Swap(..))) => {
            out.push_error(database_op::swap_refusal(&cluster.router.view.load().keyspaces).as_bytes());
        }
        (ClusterOp::DbSize, _) | (_, Some(Action::Count)) => {
            let count = count(cluster, database.unwrap_or(0)).await?;
            out.reply(integer(count));
        }
        (ClusterOp::Flush, _) | (_, Some(Action::Flush)) => {
            let reply = flush(cluster, database).await.map_err(|error| error.with_outcome(Applied::Unknown))?;
            out.reply(reply);
        }
        (ClusterOp::RandomKey, _) | (_, Some(Action::RandomKey)) => {
            match random_key(cluster, database.unwrap_or(0)).await? {
                Some(key) => {
                    let (_, name) = split(&key);
                    out.reply(ReplyRef::Bulk(name));
                }
                None => out.reply(ReplyRef::Null),
            }
        }
        (ClusterOp::Keys { pattern }, _) => array(&keys(cluster, pattern).await?, out),
        (ClusterOp::Scan { cursor, pattern, count, nothing: is_unknown_type, replicas }, _) => {
            let (cursor, keys) = scan(cluster, cursor, pattern.unwrap_or_default(), count, replicas).await?;
            page(cursor, if is_unknown_type { &[] } else { &keys }, out);
        }
        (ClusterOp::Wait { replicas, timeout_ms }, _) => {
            let count = wait(cluster, replicas, timeout_ms).await?;
            out.reply(integer(count));
        }
        (ClusterOp::CountInSlot(slot), _) => {
            let count = scan::count_in(cluster, slot).await?;
            out.reply(integer(count));
        }
        (ClusterOp::KeysInSlot { slot, count }, _) => array(&scan::keys_in(cluster, slot, count).await?, out),
    }
    Ok(())
}

/// Appends an array of stored keys, without their database prefixes.
pub(super) fn array(keys: &[Bytes], out: &mut ReplyBuf) {
    out.open_array(keys.len());
    let mut bulk_header = Vec::new();
    for key in keys {
        let (_, name) = split(key);
        bulk_header.clear();
        header(&mut bulk_header, b'$', name.len());
        out.write(&bulk_header);
        out.write(name);
        out.write(b"\r\n");
    }
    out.close(ReplyKind::Value);
}

/// Appends a reply to `SCAN`.
pub(super) fn page(cursor: u64, keys: &[Bytes], out: &mut ReplyBuf) {
    let mut elements = ReplyBuf::new(out.wire());
    elements.reply(ReplyRef::Bulk(cursor.to_string().as_bytes()));
    array(keys, &mut elements);

    out.open_array(2);
    out.element(&elements, 0);
    out.element(&elements, 1);
    out.close(ReplyKind::Value);
}

async fn count(cluster: Cluster<'_>, database: u8) -> Result<u64, RequestError<'static>> {
    let strong: Vec<u64> = Selection::of(cluster, Some(database)).ask(KeysTask::Count).await?;
    let results = cluster.ask(PartitionSet::FULL, &Query::Count(database)).await?;
    Ok(results.iter().map(|result| result.count).chain(strong).sum())
}

/// The stored keys that match an encoded [`KeyQuery`].
pub(super) async fn keys(cluster: Cluster<'_>, pattern: Bytes) -> Result<Vec<Bytes>, RequestError<'static>> {
    let strong: Vec<Vec<Bytes>> = Selection::matching(cluster, &pattern).ask(KeysTask::List(pattern.clone())).await?;
    let results = cluster.ask(PartitionSet::FULL, &Query::Keys(pattern)).await?;
    Ok(results.into_iter().map(|result| result.keys).chain(strong).flatten().collect())
}

/// Flushes the groups first, because the partitions report the flush to watchers and client-side caches.
async fn flush(cluster: Cluster<'_>, database: Option<u8>) -> Result<ReplyRef<'static>, RequestError<'static>> {
    // A conversion copies leaderless keys into Raft groups, and then activates the groups. A flush skips inactive
    // groups, so their copies would survive it. Wait until they are active.
    while cluster.router.view.load().keyspaces.iter().any(|rule| !rule.is_active && rule.shards > 0) {
        if cluster.router.clock.is_past(cluster.options.deadline) {
            return Err(UNREACHABLE);
        }
        tokio::time::sleep(CONVERSION_POLL_INTERVAL).await;
    }

    let kept = Selection::of(cluster, database).flush().await?;
    let results = cluster.ask(PartitionSet::FULL, &Query::Flush(database)).await?;
    if results.iter().any(|result| result.is_unconfirmed) {
        return Err(FLUSH_UNCONFIRMED);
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
        let results = cluster.ask(PartitionSet::FULL, &Query::Wait { replicas, timeout }).await?;
        least = results.iter().map(|result| result.count).min().unwrap_or(0);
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
    let group_sizes = strong.iter().map(|(_, size)| *size);
    let counts: Vec<u64> = counted.iter().map(|result| result.count).chain(group_sizes).collect();

    // An index beyond the coordinators selects a group.
    let index = weighted(&counts, draw);
    let Some(&MemberResult { partitions: drawn, .. }) = counted.get(index) else {
        return Ok(strong.get(index - counted.len()).map(|(key, _)| key.clone()));
    };

    // Fall back to all partitions if the chosen coordinator's keys have expired.
    for partitions in [drawn, PartitionSet::FULL] {
        let query = Query::RandomKey { database, draw: remix(draw) };
        let results = cluster.ask(partitions, &query).await?;
        let keys: Vec<_> = results.into_iter().flat_map(|result| result.keys).collect();
        if !keys.is_empty() {
            return Ok(keys.get((draw % keys.len() as u64) as usize).cloned());
        }
    }
    Ok(strong.pop().map(|(key, _)| key))
}
