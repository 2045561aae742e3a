//! Online backup and restore through ordinary reads and writes, at quorum by default. `archive` has the file format.

mod blobs;
mod catalog;
pub(crate) mod disk;
mod keyspaces;
mod parts;
mod records;
mod series;
mod siblings;

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde_json::Value as Json;
use tokio::sync::Notify;

use trellis::actors::runtime::clock::Clock;
use trellis::base::database::{split, stored_key};
use trellis::base::hlc::UnixMs;
use trellis::client::{Applied, Error, Level};
use trellis::protocol::backup::{Section, is_catalog};
use trellis::protocol::dump;

use self::series::Series;
use crate::Failure;
use crate::archive::s3::Prefix;
use crate::archive::{Directory, Entry, Folder, Reader, Writer, is_last_part};
use crate::commands::blobs::file_error;
use crate::connection::cluster::Cluster;
use crate::output::progress::Progress;
use crate::output::replies::quoted;
use crate::output::show;
use crate::output::terminal::line;
use crate::scan::items::{self, ATTEMPTS_MAX, Budget, GROUPS_AT_ONCE, RETRY_DELAY, is_transient};
use crate::scan::main_shard::MainShard;

pub(crate) use self::records::{reason, send, send_encoded};
pub(crate) use self::series::SeriesOptions;
pub(crate) use self::siblings::CausalKeys;

/// Error prefix of `RESTORE` for an existing key.
const KEY_EXISTS: &str = "BUSYKEY";

/// Temporary TTL of a stale item between storing it and marking it stale. Limits how long it appears fresh if marking
/// fails.
const UNMARKED_MS: UnixMs = 30_000;

/// How early a saved expiry time may be. Reading the exact one counts as a use of the key, which affects eviction.
const EXPIRY_TOLERANCE_MS: u64 = 400;

const BEGIN_RESTORE: &[u8] = b"POST v1/cluster/restore";
const MARGIN_RENEWED_EVERY: Duration = Duration::from_secs(20);

/// Defaults the consistency level to quorum.
pub(crate) fn at_quorum(cluster: &Cluster) -> (Cluster, Level) {
    let level = cluster.level.unwrap_or(Level::Quorum);
    (Cluster { level: Some(level), ..cluster.clone() }, level)
}

/// Reports an unusable backup folder as a usage error.
fn usage_error(error: io::Error) -> Failure {
    Failure::Usage(error.to_string())
}

fn print_summary(cluster: &Cluster, summary: &str, json: &Json) -> Result<(), Failure> {
    if cluster.json { line(&json.to_string()) } else { Ok(writeln!(io::stderr(), "{summary}")?) }
}

/// Runs disk or S3 I/O on a blocking thread, so that it does not stall connections.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// The folder that a path or `s3://` URL names.
pub(crate) fn folder_at(path: &Path) -> io::Result<Arc<dyn Folder>> {
    Ok(match Prefix::parse(path)? {
        Some(prefix) => Arc::new(prefix),
        None => Arc::new(Directory(path.to_owned())),
    })
}

/// Writes a backup to `dir` or, with `--keep`, adds one to the series in `dir`.
pub(crate) async fn save(cluster: &Cluster, dir: &Path, options: &SeriesOptions) -> Result<(), Failure> {
    let Some(keep) = options.keep else {
        let (writer, summary, json) = write(cluster, folder_at(dir).map_err(usage_error)?).await?;
        blocking(move || writer.finish()).await?;
        return print_summary(cluster, &summary, &json);
    };

    let in_dir = |error| file_error(dir, error);
    let name = show::text(&cluster.admin_ok(b"v1/status").await?["cluster"]);
    let path = dir.to_owned();
    let series = blocking(move || Series::begin(&path, &name, keep.into(), Clock::os().unix_ms()));
    let series = series.await.map_err(usage_error)?;

    let (writer, summary, mut json) = tokio::select! {
        biased;
        error = options.watch_space(dir) => return Err(in_dir(error)),
        written = write(cluster, series.folder()) => written?,
    };
    options.check_space(dir).map_err(in_dir)?;

    if json["records_omitted"] == true {
        return Err(Failure::Request("the backup would be incomplete, so it was not added".into()));
    }
    let has_keys = json["saved"] != 0;
    let path = blocking(move || series.add(writer, has_keys)).await?;
    json["path"] = path.to_string_lossy().into();
    print_summary(cluster, &format!("{summary}\n{}", path.display()), &json)
}

/// Copies all keyspaces, keys, jobs, routes, hooks, users, function libraries and blobs, but writes no manifest.
async fn write(cluster: &Cluster, to: Arc<dyn Folder>) -> Result<(Writer, String, Json), Failure> {
    let (cluster, level) = at_quorum(cluster);
    let writer = blocking(move || Writer::create(to)).await.map_err(usage_error)?;

    let mut progress = Progress::of("saved", items::count(&cluster).await, false);
    let mut counts = records::Counts::default();
    let copied = copy(&cluster, level, writer, &mut progress, &mut counts).await;
    let (mut summary, mut json) = progress.finish();

    let writer = records::save(&cluster, copied?, &mut counts).await?;
    let writer = catalog::save(&cluster, writer, &mut counts).await?;
    // Blobs come last, so that they include those that the saved keys refer to.
    let writer = blobs::save(&cluster, writer, &mut counts).await?;

    counts.describe(&mut summary, &mut json);
    Ok((writer, summary, json))
}

async fn copy(
    cluster: &Cluster,
    level: Level,
    to: Writer,
    progress: &mut Progress,
    counts: &mut records::Counts,
) -> Result<Writer, Failure> {
    let (to, saved) = keyspaces::save(cluster, to, progress, counts).await?;
    let (mut to, shard) = keyspaces::save_main_shard(cluster, to, progress).await?;

    let keys = cluster
        .client
        .scan_databases(b"*", level)
        .try_filter(|key| std::future::ready(!keyspaces::is_saved(&saved, key)));
    let keys = MainShard::other_keys(shard.as_ref(), keys);
    let causal = CausalKeys::load(cluster).await?;

    let mut groups = std::pin::pin!(items::of_keys(cluster, keys, dump::WHOLE_BYTES_MAX));
    while let Some(group) = groups.next().await {
        let mut group = group.map_err(|error| cluster.failure(&error))?;
        if let Some(key) = group.too_large.take() {
            let is_saved;
            (to, is_saved) = parts::save(cluster, to, &key).await?;
            if is_saved {
                progress.advance(1);
                continue;
            }
            group.read(cluster, vec![key]).await.map_err(|error| cluster.failure(&error))?;
        }

        // Skip memcached placeholders: the client that was to fill one will not do so after a restore.
        group.items.retain(|(_, item)| !(item.is_promised && item.value.is_empty()));
        let count = group.items.len() + group.collections.len();
        let keys = group.items.extract_if(.., |(key, _)| causal.contains(key)).map(|(key, _)| key).collect();
        to = siblings::save(cluster, to, keys, group.at).await?;

        group.correct_ttls(cluster, EXPIRY_TOLERANCE_MS).await.map_err(|error| cluster.failure(&error))?;
        to = blocking(move || to.add(&group.items, group.at)?.add_collections(&group.collections, group.at)).await?;
        progress.advance(count);
    }
    Ok(to)
}

/// The result of restoring one block.
#[derive(Default)]
struct BlockResult {
    stored: usize,
    existing: usize,
    expired: usize,
    failed: Vec<(Bytes, Error)>,
}

/// Restores keyspaces, routes, unexpired keys, jobs, hooks and the catalog. Overwrites existing ones only if `replaces`
/// is set. In this order, jobs find their routes and keys, the keys trigger no restored hook, and the password in use
/// stays valid until the end.
pub(crate) async fn restore(cluster: &Cluster, dir: &Path, replaces: bool, with_users: bool) -> Result<(), Failure> {
    // Restored keys may need a little more memory than they had. The members grant that for a minute at a time.
    let has_begun = Notify::new();
    let renew = async {
        has_begun.notified().await;
        loop {
            tokio::time::sleep(MARGIN_RENEWED_EVERY).await;
            let _ = cluster.page(BEGIN_RESTORE).await;
        }
    };
    let result = tokio::select! {
        result = Box::pin(restore_all(cluster, dir, replaces, with_users, &has_begun)) => result,
        () = renew => unreachable!("the loop has no end"),
    };

    if !matches!(result, Err(Failure::Usage(_) | Failure::Unreachable(_))) {
        let _ = cluster.page(b"POST v1/cluster/restored").await;
    }
    result
}

/// Opens a backup. If a prefix holds backups instead of being one, the error names them.
fn open(dir: &Path) -> io::Result<Reader> {
    let Some(prefix) = Prefix::parse(dir)? else { return Reader::open(folder_at(dir)?) };
    Reader::open(Arc::new(prefix.clone())).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => series::choices(&prefix).unwrap_or(error),
        _ => error,
    })
}

/// Verifies the whole backup before anything is written.
async fn verify_and_restore_blobs(
    cluster: &Cluster,
    dir: &Path,
    counts: &mut records::Counts,
) -> Result<Reader, Failure> {
    let dir = dir.to_owned();
    let verified = blocking(move || open(&dir).and_then(|mut reader| Ok((reader.verify_blobs()?, reader))));
    let (hashes, reader) = verified.await.map_err(usage_error)?;
    blobs::restore(cluster, reader.folder(), &hashes).await?;
    counts.blobs = hashes.len();
    Ok(reader)
}

async fn restore_all(
    cluster: &Cluster,
    dir: &Path,
    replaces: bool,
    with_users: bool,
    has_begun: &Notify,
) -> Result<(), Failure> {
    let (cluster, _) = at_quorum(cluster);
    let mut counts = records::Counts::default();
    let mut reader = verify_and_restore_blobs(&cluster, dir, &mut counts).await?;
    let created = keyspaces::create(&cluster, &mut reader, replaces).await?;
    // The cluster then keeps serving if the one that it replaces returns. This needs an admin and release 0.5.0.
    let _ = cluster.page(BEGIN_RESTORE).await;
    has_begun.notify_one();
    counts.keyspaces = created.len();
    let causal = CausalKeys::load(&cluster).await?;
    records::restore(&cluster, &mut reader, Section::Routes, replaces, &mut counts).await?;
    let now = cluster.client.time().await.map_err(|error| cluster.failure(&error))?;
    let total = reader.blocks_of(Section::Shards).is_empty().then(|| reader.count());
    let mut progress = Progress::of("restored", total, false);
    let has_histories = keyspaces::restore_histories(&cluster, &mut reader, &created, &mut progress).await?;
    let (keys, mut reader) = blocking(move || Ok((reader.reopen()?, reader))).await?;
    let blocks = stream::try_unfold((keys, Budget::new()), async |(mut reader, room)| {
        let (block, mut reader) = blocking(move || Ok((reader.next_block()?, reader))).await?;
        let Some(block) = block else { return Ok(None) };
        let mut taken = room.take(usize::try_from(block.length).unwrap_or(usize::MAX)).await;
        let (entries, reader) = blocking(move || Ok((reader.read(&block)?, reader))).await?;
        if is_last_part(&entries).is_some() {
            // The whole budget keeps the parts in order.
            drop(taken);
            taken = room.take(usize::MAX).await;
        }
        Ok(Some(((entries, taken), (reader, room))))
    });
    let stored = blocks
        .map_ok(async |(entries, _taken)| Ok::<_, io::Error>(store(&cluster, &causal, entries, now, replaces).await));
    let mut stored = std::pin::pin!(stored.try_buffer_unordered(GROUPS_AT_ONCE));
    let mut existing = 0;
    let mut expired = 0;
    let mut ended = Ok(());
    while ended.is_ok()
        && let Some(block) = stored.next().await
    {
        match block {
            Ok(block) => {
                existing += block.existing;
                expired += block.expired;
                progress.step((block.existing + block.expired + block.failed.len()) as u64);
                progress.advance(block.stored);
                for (key, error) in block.failed {
                    progress.fail(&match split(&key) {
                        (0, key) => format!("{}: {error}", quoted(key)),
                        (database, key) => format!("{} in database {database}: {error}", quoted(key)),
                    });
                    let failure = cluster.failure(&error);
                    ended = ended.and(if matches!(failure, Failure::Unreachable(_)) { Err(failure) } else { Ok(()) });
                }
            }
            Err(error) => ended = Err(error.into()),
        }
    }
    if ended.is_ok() {
        ended = records::restore(&cluster, &mut reader, Section::Jobs, replaces, &mut counts).await;
    }
    let has_failed = progress.failed > 0;
    // Restoring the failed keys later must not trigger hooks.
    if ended.is_ok() && !has_failed {
        ended = records::restore(&cluster, &mut reader, Section::Hooks, replaces, &mut counts).await;
    } else if !reader.blocks_of(Section::Hooks).is_empty() {
        progress.print("hooks are not restored until everything else is; run the restore again");
    }
    if ended.is_ok() {
        ended = catalog::restore(&cluster, &mut reader, replaces, with_users, &mut counts).await;
    }
    let (summary, mut json) = progress.finish();
    json["kept"] = existing.into();
    json["expired"] = expired.into();
    let mut summary = format!("{summary}, {existing} already existed, {expired} had expired");
    counts.describe(&mut summary, &mut json);
    print_summary(&cluster, &summary, &json)?;
    ended.and(if has_failed || !has_histories { Err(Failure::Reported) } else { Ok(()) })
}

async fn store(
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
                Err(error) if error.to_string().starts_with(KEY_EXISTS) && is_in_doubt => stored.push(entry),
                Err(error) if error.to_string().starts_with(KEY_EXISTS) => summary.existing += 1,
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
