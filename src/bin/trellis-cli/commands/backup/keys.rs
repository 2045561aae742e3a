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

/// An entry that has not been confirmed as stored.
struct Pending {
    entry: Entry,
    /// An earlier attempt may have stored it.
    is_in_doubt: bool,
}

/// Stores the keys of a block that have not expired at `now`. Other records are skipped.
pub(super) async fn store(
    cluster: &Cluster,
    causal: &CausalKeys,
    mut entries: Vec<Entry>,
    now: UnixMs,
    replaces: bool,
) -> BlockResult {
    entries.retain(|entry| Section::of(&entry.key).is_none() && !is_catalog(&entry.key));
    let is_key_complete = is_last_part(&entries) != Some(false);

    let saved = entries.len();
    entries.retain(|entry| entry.deadline.is_none_or(|deadline| deadline > now));
    let mut summary = BlockResult { expired: saved - entries.len(), ..BlockResult::default() };

    let with_siblings = entries.extract_if(.., |entry| entry.marks.cas.is_none() && causal.contains(&entry.key));
    siblings::restore(cluster, with_siblings.collect(), replaces, &mut summary).await;

    let mut pending = Vec::new();
    for entry in entries {
        // Older releases saved large collections whole. A node needs several times their size to store them at once.
        let Some(payloads) = entry.marks.cas.and_then(|_| dump::split(&entry.value)) else {
            pending.push(Pending { entry, is_in_doubt: false });
            continue;
        };

        for value in payloads {
            let part = Box::pin(store(cluster, causal, vec![Entry { value, ..entry.clone() }], now, replaces)).await;
            summary.stored += part.stored;
            summary.existing += part.existing;
            if !part.failed.is_empty() {
                summary.failed.extend(part.failed);
                break;
            }
        }
    }

    let stored = send_with_retries(cluster, pending, replaces, &mut summary).await;
    summary.stored += stored.len();

    for Entry { key, deadline, .. } in stored.into_iter().filter(|entry| entry.marks.is_stale) {
        if let Err(error) = cluster.at_level(cluster.client.invalidate(&key, deadline)).await {
            summary.stored -= 1;
            summary.failed.push((key, error));
        }
    }

    // A collection in parts counts once, with its last part.
    if is_key_complete { summary } else { BlockResult { failed: summary.failed, ..BlockResult::default() } }
}

/// Returns the entries that were stored, and counts the others in `summary`.
async fn send_with_retries(
    cluster: &Cluster,
    mut pending: Vec<Pending>,
    replaces: bool,
    summary: &mut BlockResult,
) -> Vec<Entry> {
    let mut stored = Vec::new();
    for attempt in 1..=ATTEMPTS_MAX {
        let sent = std::mem::take(&mut pending);
        let commands = sent.iter().map(|Pending { entry, .. }| command(entry, replaces)).collect();
        let results = cluster.client.pipeline(commands, cluster.level).await;

        for (Pending { entry, is_in_doubt }, result) in sent.into_iter().zip(results) {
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
                    pending.push(Pending { entry, is_in_doubt: is_in_doubt || error.applied() != Applied::No });
                }
                Err(error) => summary.failed.push((entry.key, error)),
            }
        }

        if pending.is_empty() {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    stored
}

/// Builds a `RESTORE`, which can carry flags and an absolute expiry time (0 for none).
fn command(entry: &Entry, replaces: bool) -> Vec<Bytes> {
    let fixed = |text: &'static str| Bytes::from_static(text.as_bytes());
    let (deadline, form) =
        if entry.marks.is_stale { (UNMARKED_MS, None) } else { (entry.deadline.unwrap_or(0), Some(fixed("ABSTTL"))) };
    // In a backup, only collections have a CAS unique.
    let payload =
        if entry.marks.cas.is_some() { entry.value.clone() } else { dump::pack(&entry.value, entry.marks.flags) };
    let (database, key) = split(&entry.key);
    let command = [stored_key(database, b"RESTORE"), entry.key.slice_ref(key), deadline.to_string().into(), payload];
    command.into_iter().chain(form).chain(replaces.then(|| fixed("REPLACE"))).collect()
}
