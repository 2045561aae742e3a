//! Restores the keys in one block of a backup.

use bytes::Bytes;

use trellis::base::database::{split, stored_key};
use trellis::base::hlc::UnixMs;
use trellis::client::Applied;
use trellis::protocol::backup::{Section, is_catalog};
use trellis::protocol::dump;

use super::siblings;
use super::summary::BlockResult;
use crate::archive::reader::{Entry, is_last_part};
use crate::connection::cluster::Cluster;
use crate::connection::errors::{Code, ServerError};
use crate::connection::retry::{ATTEMPTS_MAX, RETRY_DELAY, is_transient};
use crate::scan::causal::CausalKeys;

/// Temporary TTL of a stale item between storing it and marking it stale. Limits how long it appears fresh if marking
/// fails.
const UNMARKED_MS: UnixMs = 30_000;

pub(super) async fn store(
    cluster: &Cluster,
    causal: &CausalKeys,
    mut entries: Vec<Entry>,
    now: UnixMs,
    replaces: bool,
) -> BlockResult {
    entries.retain(|entry| Section::of(&entry.key).is_none() && !is_catalog(&entry.key));
    let all = entries.len();
    let is_key_complete = is_last_part(&entries) != Some(false);
    let is_live = |entry: &Entry| entry.deadline.is_none_or(|deadline| deadline > now);
    // The flag records whether an earlier attempt may have stored the entry.
    let mut left: Vec<(Entry, bool)> = entries.into_iter().filter(is_live).map(|entry| (entry, false)).collect();
    let mut summary = BlockResult { expired: all - left.len(), ..BlockResult::default() };
    let with_siblings = left.extract_if(.., |(entry, _)| entry.marks.cas.is_none() && causal.contains(&entry.key));
    siblings::restore(cluster, with_siblings.map(|(entry, _)| entry).collect(), replaces, &mut summary).await;
    for (entry, _) in std::mem::take(&mut left) {
        // Older releases saved large collections whole. A node needs several times their size to store them at once.
        let Some(payloads) = entry.marks.cas.and_then(|_| dump::split(&entry.value)) else {
            left.push((entry, false));
            continue;
        };
        for value in payloads {
            let part = Box::pin(store(cluster, causal, vec![Entry { value, ..entry.clone() }], now, replaces)).await;
            summary.stored = summary.stored + part.stored;
            summary.existing = summary.existing + part.existing;
            if !part.failed.is_empty() {
                summary.failed.extend(part.failed);
                break;
            }
        }
    }
    let mut stored = Vec::new();
    for attempt in 1..=ATTEMPTS_MAX {
        let commands = left.iter().map(|(entry, _)| command(entry, replaces)).collect();
        let results = cluster.client.pipeline(commands, cluster.level).await;
        for ((entry, is_in_doubt), result) in std::mem::take(&mut left).into_iter().zip(results) {
            match result {
                Ok(_) => stored.push(entry),
                Err(error) if ServerError::of(&error).code == Code::KeyExists => {
                    if is_in_doubt {
                        stored.push(entry);
                    } else {
                        summary.existing += 1;
                    }
                }
                Err(error) if attempt < ATTEMPTS_MAX && is_transient(&error) => {
                    left.push((entry, is_in_doubt || error.applied() != Applied::No));
                }
                Err(error) => summary.failed.push((entry.key, error)),
            }
        }
        if left.is_empty() {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    summary.stored += stored.len();
    for Entry { key, deadline, .. } in stored.into_iter().filter(|entry| entry.marks.is_stale) {
        if let Err(error) = cluster.at_level(cluster.client.invalidate(&key, deadline)).await {
            summary.stored -= 1;
            summary.failed.push((key, error));
        }
    }
    if is_key_complete { summary } else { BlockResult { failed: summary.failed, ..BlockResult::default() } }
}

/// Builds a `RESTORE`, which can carry flags and an absolute expiry time (0 for none).
fn command(entry: &Entry, replaces: bool) -> Vec<Bytes> {
    let fixed = |text: &'static str| Bytes::from_static(text.as_bytes());
    let (deadline, form) = match entry.marks.is_stale {
        true => (UNMARKED_MS, None),
        false => (entry.deadline.unwrap_or(0), Some(fixed("ABSTTL"))),
    };
    // In a backup, only collections have a CAS unique.
    let payload =
        if entry.marks.cas.is_some() { entry.value.clone() } else { dump::pack(&entry.value, entry.marks.flags) };
    let (database, key) = split(&entry.key);
    let command = [stored_key(database, b"RESTORE"), entry.key.slice_ref(key), deadline.to_string().into(), payload];
    command.into_iter().chain(form).chain(replaces.then(|| fixed("REPLACE"))).collect()
}
