//! Saves and restores causal keys. The siblings of a key are consecutive entries of one block, oldest first.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};

use trellis::base::database::split;
use trellis::base::hlc::UnixMs;
use trellis::client::{Error, Item};
use trellis::protocol::causal::{Reply, Request, Sibling};

use super::summary::BlockResult;
use crate::archive::blocking;
use crate::archive::reader::Entry;
use crate::archive::writer::Writer;
use crate::connection::cluster::Cluster;
use crate::connection::retry::with_retries;
use crate::failure::Failure;
use crate::scan::items::GROUP_BYTES;

const KEYS_AT_ONCE: usize = 8;

async fn send(cluster: &Cluster, stored: &[u8], request: Request) -> Result<Reply, Error> {
    let (database, key) = split(stored);
    cluster.at_level(cluster.client.causal(database, key, &request)).await
}

/// Appends all siblings of `keys`.
pub(super) async fn save(cluster: &Cluster, mut to: Writer, keys: Vec<Bytes>, now: UnixMs) -> Result<Writer, Failure> {
    let mut left = keys.len();
    let read = |key: Bytes| async move {
        let reply = with_retries(|| send(cluster, &key, Request::Get { context: None })).await;
        (key, reply)
    };
    let mut replies = stream::iter(keys).map(read).buffered(KEYS_AT_ONCE);

    let mut block = Vec::new();
    let mut bytes = 0;
    while let Some((key, reply)) = replies.next().await {
        let siblings = reply.map_err(|error| cluster.failure(&error))?.siblings;
        for Sibling { version, value, expires_ms, flags } in siblings.into_iter().rev() {
            bytes += key.len() + value.len();
            let ttl = expires_ms.map(|at| Duration::from_millis(at.saturating_sub(now)));
            block.push((key.clone(), Item { value, version, ttl, flags, is_stale: false, is_promised: false }));
        }

        left -= 1;
        if left == 0 || bytes >= GROUP_BYTES {
            let items = std::mem::take(&mut block);
            to = blocking(move || to.add(&items, now)).await?;
            bytes = 0;
        }
    }
    Ok(to)
}

pub(super) async fn restore(cluster: &Cluster, entries: Vec<Entry>, replace: bool, summary: &mut BlockResult) {
    let keys = stream::iter(entries.chunk_by(|a, b| a.key == b.key));
    let results = keys.map(|saved| async move { (saved, with_retries(|| restore_key(cluster, saved, replace)).await) });
    let mut results = results.buffered(KEYS_AT_ONCE);
    while let Some((saved, result)) = results.next().await {
        match result {
            Ok(true) => summary.stored += 1,
            Ok(false) => summary.existing += 1,
            Err(error) => summary.failed.push((saved[0].key.clone(), error)),
        }
    }
}

/// Returns false if an existing key was kept. A key that an interrupted restore left incomplete is completed.
async fn restore_key(cluster: &Cluster, saved: &[Entry], replace: bool) -> Result<bool, Error> {
    let Reply { siblings, context, .. } = send(cluster, &saved[0].key, Request::Get { context: None }).await?;
    let is_incomplete =
        siblings.len() < saved.len() && siblings.iter().rev().zip(saved).all(|(a, b)| a.value == b.value);
    if !replace && !is_incomplete {
        return Ok(false);
    }

    let mut context = replace.then_some(context);
    for entry in &saved[if replace { 0 } else { siblings.len() }..] {
        let ttl_ms = match entry.deadline {
            Some(at) => Some(at.saturating_sub(cluster.client.time().await?).max(1)),
            None => None,
        };
        let put =
            Request::Put { context: context.take(), value: entry.value.clone(), ttl_ms, flags: entry.marks.flags };
        send(cluster, &entry.key, put).await?;
    }
    Ok(true)
}
