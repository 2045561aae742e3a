//! The `restore` command: verifies an archive and writes it to a cluster.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, TryStreamExt};
use tokio::sync::Notify;

use trellis::base::database::split;
use trellis::base::hlc::UnixMs;
use trellis::protocol::backup::Section;

use super::keys::store;
use super::summary::{Counts, print_summary};
use super::{blobs, catalog, keyspaces, records, series};
use crate::archive::reader::{Reader, is_last_part};
use crate::archive::s3::Prefix;
use crate::archive::{blocking, folder_at};
use crate::connection::cluster::{Cluster, at_quorum};
use crate::failure::{Failure, usage_error};
use crate::output::progress::Progress;
use crate::output::replies::quoted;
use crate::scan::causal::CausalKeys;
use crate::scan::items::{Budget, GROUPS_AT_ONCE};

const BEGIN_RESTORE: &[u8] = b"POST v1/cluster/restore";
const MARGIN_RENEWED_EVERY: Duration = Duration::from_secs(20);

/// Restores keyspaces, routes, unexpired keys, jobs, hooks and the catalog. Overwrites existing ones only if `replaces`
/// is set. In this order, jobs find their routes and keys, the keys trigger no restored hook, and the password in use
/// stays valid until the end.
pub(crate) async fn run(cluster: &Cluster, dir: &Path, replaces: bool, with_users: bool) -> Result<(), Failure> {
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
async fn verify_and_restore_blobs(cluster: &Cluster, dir: &Path, counts: &mut Counts) -> Result<Reader, Failure> {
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
    let mut counts = Counts::default();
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
    let mut skipped = Skipped::default();
    let mut result = restore_keys(&cluster, &causal, keys, now, replaces, &mut progress, &mut skipped).await;

    if result.is_ok() {
        result = records::restore(&cluster, &mut reader, Section::Jobs, replaces, &mut counts).await;
    }

    let has_failed = progress.failed > 0;
    // Restoring the failed keys later must not trigger hooks.
    if result.is_ok() && !has_failed {
        result = records::restore(&cluster, &mut reader, Section::Hooks, replaces, &mut counts).await;
    } else if !reader.blocks_of(Section::Hooks).is_empty() {
        progress.print("hooks are not restored until everything else is; run the restore again");
    }
    if result.is_ok() {
        result = catalog::restore(&cluster, &mut reader, replaces, with_users, &mut counts).await;
    }

    let Skipped { existing, expired } = skipped;
    let (summary, mut json) = progress.finish();
    json["kept"] = existing.into();
    json["expired"] = expired.into();
    let mut summary = format!("{summary}, {existing} already existed, {expired} had expired");
    counts.describe(&mut summary, &mut json);
    print_summary(&cluster, &summary, &json)?;

    result.and(if has_failed || !has_histories { Err(Failure::Reported) } else { Ok(()) })
}

/// The numbers of keys that a restore has left out.
#[derive(Default)]
struct Skipped {
    existing: usize,
    expired: usize,
}

/// Stores several blocks at a time. A refused key is only counted; an unreachable cluster ends the restore.
async fn restore_keys(
    cluster: &Cluster,
    causal: &CausalKeys,
    keys: Reader,
    now: UnixMs,
    replaces: bool,
    progress: &mut Progress,
    skipped: &mut Skipped,
) -> Result<(), Failure> {
    let blocks = stream::try_unfold((keys, Budget::new()), async |(mut reader, budget)| {
        let (block, mut reader) = blocking(move || Ok((reader.next_block()?, reader))).await?;
        let Some(block) = block else { return Ok(None) };
        let mut permit = budget.take(usize::try_from(block.length).unwrap_or(usize::MAX)).await;
        let (entries, reader) = blocking(move || Ok((reader.read(&block)?, reader))).await?;

        if is_last_part(&entries).is_some() {
            // The whole budget keeps the parts in order.
            drop(permit);
            permit = budget.take(usize::MAX).await;
        }
        Ok(Some(((entries, permit), (reader, budget))))
    });

    let stored = blocks
        .map_ok(async |(entries, _permit)| Ok::<_, io::Error>(store(cluster, causal, entries, now, replaces).await));
    let mut stored = std::pin::pin!(stored.try_buffer_unordered(GROUPS_AT_ONCE));

    while let Some(block) = stored.try_next().await? {
        skipped.existing += block.existing;
        skipped.expired += block.expired;
        progress.step((block.existing + block.expired + block.failed.len()) as u64);
        progress.advance(block.stored);

        for (key, error) in &block.failed {
            progress.fail(&match split(key) {
                (0, key) => format!("{}: {error}", quoted(key)),
                (database, key) => format!("{} in database {database}: {error}", quoted(key)),
            });
        }

        let mut failures = block.failed.iter().map(|(_, error)| cluster.failure(error));
        if let Some(lost) = failures.find(|failure| matches!(failure, Failure::Unreachable(_))) {
            return Err(lost);
        }
    }
    Ok(())
}
