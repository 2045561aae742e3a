//! The `backup` command: copies a running cluster to an archive.

use std::path::Path;
use std::sync::Arc;

use futures_util::stream::{StreamExt, TryStreamExt};
use serde_json::Value as Json;

use trellis::actors::runtime::clock::Clock;
use trellis::client::Level;
use trellis::protocol::dump;

use super::series::{Series, SeriesOptions};
use super::summary::{Counts, print_summary};
use super::{blobs, catalog, keyspaces, parts, records, siblings};
use crate::archive::folder::Folder;
use crate::archive::writer::Writer;
use crate::archive::{blocking, folder_at};
use crate::connection::cluster::{Cluster, at_quorum};
use crate::failure::{Failure, file_error, usage_error};
use crate::output::progress::Progress;
use crate::output::show;
use crate::scan::causal::CausalKeys;
use crate::scan::items;
use crate::scan::main_shard::MainShard;

/// How early a saved expiry time may be. Reading the exact one counts as a use of the key, which affects eviction.
const EXPIRY_TOLERANCE_MS: u64 = 400;

/// Writes a backup to `dir` or, with `--keep`, adds one to the series in `dir`.
pub(crate) async fn run(cluster: &Cluster, dir: &Path, options: &SeriesOptions) -> Result<(), Failure> {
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
    let mut counts = Counts::default();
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
    counts: &mut Counts,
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
