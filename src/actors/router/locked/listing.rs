//! `KEYS`, `SCAN`, `DBSIZE`, `RANDOMKEY` and flushes in a transaction that runs on copies. It locks all slots, asks the
//! coordinators, and corrects the answer for its own writes.

use bytes::Bytes;
use rand::RngExt;

use super::abort::Abort;
use super::draft::Draft;
use crate::actors::router::cluster_wide::{self, Cluster};
use crate::actors::router::ops::RequestOptions;
use crate::base::database::{DATABASES, split};
use crate::base::glob;
use crate::base::op::{Op, OpKind, RenameStep};
use crate::base::reply::{ReplyRef, ReplySink};
use crate::commands::request::ClusterOp;
use crate::protocol::key_query::{Action, KeyQuery};
use crate::protocol::resp::encode::ReplyBuf;

/// Appends the reply.
pub(super) async fn run(
    draft: &mut Draft<'_, '_>,
    op: ClusterOp,
    options: RequestOptions,
    out: &mut ReplyBuf,
) -> Result<(), Abort> {
    let locks = draft.values.locks;
    let cluster = Cluster { router: locks.router, options };

    if let ClusterOp::Wait { .. } = op {
        // Nothing has been written yet.
        out.reply(ReplyRef::Int(0));
    } else if !locks.has_all_slots() {
        return Err(Abort::NeedsAllSlots);
    } else if op.is_flush() {
        flush(draft, &op, cluster).await?;
        out.reply(ReplyRef::Ok);
    } else if let Some(query) = KeyQuery::of_read(&op)
        && !draft.log.keys.is_empty()
    {
        list(draft, &op, query, cluster, out).await?;
    } else {
        cluster_wide::run(locks.router, op, options, out).await;
    }
    Ok(())
}

/// Answers a read after the transaction has written. The coordinators do not have those writes yet.
async fn list(
    draft: &mut Draft<'_, '_>,
    op: &ClusterOp,
    query: KeyQuery<'_>,
    cluster: Cluster<'_>,
    out: &mut ReplyBuf,
) -> Result<(), Abort> {
    if let ClusterOp::Scan { cursor, count, nothing: is_unknown_type, .. } = *op {
        let of_replicas = false;
        let (cursor, mut keys) = cluster_wide::scan(cluster, cursor, query.encode(), count, of_replicas).await?;
        let written = keys.extract_if(.., |key| draft.log.keys.contains(key)).collect();
        keys.extend(matching(draft, written, query).await?);
        if cursor == 0 {
            // The last page also gets the keys that the transaction has created.
            let created = draft.log.keys.iter().filter(|key| draft.values.bases[*key].version.is_none());
            keys.extend(matching(draft, created.cloned().collect(), query).await?);
        }

        draft.values.prefetch(&keys).await?;
        cluster_wide::page(cursor, if is_unknown_type { &[] } else { &keys }, out);
        return Ok(());
    }

    let keys = all_keys(draft, query, cluster).await?;
    match query.action {
        Action::Count => out.reply(ReplyRef::Int(keys.len() as i64)),
        Action::RandomKey if keys.is_empty() => out.reply(ReplyRef::Null),
        Action::RandomKey => {
            let chosen = draft.rng.random_range(..keys.len());
            let (_, name) = split(&keys[chosen]);
            out.reply(ReplyRef::Bulk(name));
        }
        _ => cluster_wide::array(&keys, out),
    }
    Ok(())
}

async fn all_keys(draft: &mut Draft<'_, '_>, query: KeyQuery<'_>, cluster: Cluster<'_>) -> Result<Vec<Bytes>, Abort> {
    let listed = KeyQuery { action: Action::List, ..query };
    let mut keys = cluster_wide::keys(cluster, listed.encode()).await?;
    keys.retain(|key| !draft.log.keys.contains(key));
    let written = draft.log.keys.iter().cloned().collect();
    keys.extend(matching(draft, written, listed).await?);
    Ok(keys)
}

/// Returns those of the transaction's own keys that exist and match.
async fn matching(draft: &mut Draft<'_, '_>, keys: Vec<Bytes>, query: KeyQuery<'_>) -> Result<Vec<Bytes>, Abort> {
    let mut matched = Vec::new();
    for key in keys {
        let (database, name) = split(&key);
        if database != query.database || !glob::matches(query.glob, name) {
            continue;
        }

        let mut reply = ReplyBuf::default();
        draft.apply(Op::new(key.clone(), OpKind::Type), &mut reply).await?;
        // The reply is a status line, such as `+string\r\n`.
        let has_type =
            |name: &str| reply.slices(0..1).next().is_some_and(|line| line[1..].trim_ascii_end() == name.as_bytes());
        let matches = if let Action::ListType(name) = query.action { has_type(name) } else { !has_type("none") };
        if matches {
            matched.push(key);
        }
    }
    Ok(matched)
}

/// Deletes the keys one by one, so that the flush is part of the commit.
async fn flush(draft: &mut Draft<'_, '_>, op: &ClusterOp, cluster: Cluster<'_>) -> Result<(), Abort> {
    // A flush of one database is encoded as a `Keys` query.
    let only = if let ClusterOp::Keys { pattern } = op { Some(KeyQuery::decode(pattern).database) } else { None };
    for database in 0..DATABASES {
        if only.is_some_and(|only| only != database) {
            continue;
        }

        let mut keys = all_keys(draft, KeyQuery { database, ..KeyQuery::matching(b"*") }, cluster).await?;
        // A flush spares immutable keys.
        keys.retain(|key| draft.keyspaces.immutable(key).is_none());

        draft.locate(&keys).await?;
        for key in keys {
            // Unlike `DEL`, this emits no keyspace event.
            draft.apply(Op::new(key, OpKind::Renaming(RenameStep::Delete)), &mut ReplyBuf::default()).await?;
        }
    }
    Ok(())
}
