//! Exports JSON lines or Redis commands.

use std::io::{BufWriter, IsTerminal, Write};

use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::Value as Json;

use trellis::base::database::split;
use trellis::base::level::Level;
use trellis::base::reply::Wire;
use trellis::client::{ErrorKind, Item, Value};
use trellis::protocol::export;

use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::formats::file_format::FileFormat;
use crate::formats::{libraries, lines};
use crate::output::file::Output;
use crate::output::progress::Progress;
use crate::output::terminal;
use crate::scan::causal::CausalKeys;
use crate::scan::libraries::sources;
use crate::scan::{items, main_shard};

/// Writes and commits the file. Returns the summary as text and JSON.
pub(super) async fn write_text(
    cluster: &Cluster,
    output: Output,
    format: FileFormat,
    pattern: &[u8],
) -> Result<(String, Json), Failure> {
    let is_terminal = output.file().is_terminal();
    let printable = |record: Vec<u8>| if is_terminal { terminal::escape_text(&record).into_bytes() } else { record };
    let mut out = BufWriter::new(output.file());
    let total = if pattern == b"*" { items::count(cluster).await } else { None };
    let causal = CausalKeys::load(cluster).await?;
    let mut progress = Progress::of("exported", total, false);

    if pattern == b"*" {
        match sources(cluster).await {
            Ok(sources) => {
                for record in sources.iter().map(|source| libraries::encode(format, source)) {
                    out.write_all(&printable(record))?;
                }
            }
            Err(error) if error.kind() == ErrorKind::Denied => {
                progress.print(&format!("warning: function libraries are not exported: {error}"));
            }
            Err(error) => return Err(cluster.failure(&error)),
        }
    }

    let keys = cluster.client.scan_databases(pattern, Level::One);
    let mut groups = main_shard::groups(cluster, pattern, keys, usize::MAX).await?;
    let mut selected = 0;
    let mut has_warned = false;
    while let Some(group) = groups.next().await {
        let group = match group {
            Ok(group) => group,
            Err(error) => {
                let (summary, _) = progress.finish();
                out.flush()?;
                eprintln!("{summary}, aborted");
                return Err(error);
            }
        };

        if !has_warned && group.items.iter().any(|(key, _)| causal.contains(key)) {
            has_warned = true;
            progress.print("warning: only the newest sibling of each causal key is exported; use `backup`");
        }

        for (items, is_collection) in [(&group.items, false), (&group.collections, true)] {
            for (key, item) in items {
                out.write_all(&printable(encode(format, key, item, is_collection, &mut selected)))?;
            }
        }
        progress.advance(group.items.len() + group.collections.len());
    }

    out.flush()?;
    drop(out);
    output.commit()?;
    Ok(progress.finish())
}

/// `selected` is the database of the previous command in the file.
fn encode(format: FileFormat, key: &Bytes, item: &Item, is_collection: bool, selected: &mut u8) -> Vec<u8> {
    match format {
        FileFormat::Json if is_collection => (lines::of_collection(key, item) + "\n").into_bytes(),
        FileFormat::Json => (lines::of_item(key, item) + "\n").into_bytes(),
        FileFormat::Resp => {
            let (database, name) = split(key);
            let mut command = Vec::new();
            if *selected != database {
                *selected = database;
                Value::Array(vec![Value::bulk("SELECT"), Value::Bulk(database.to_string().into())])
                    .encode(Wire::Resp2, &mut command);
            }

            for args in commands(key.slice_ref(name), item, is_collection) {
                Value::Array(args.into_iter().map(Value::Bulk).collect()).encode(Wire::Resp2, &mut command);
            }
            command
        }
    }
}

/// The commands that store an item. They work on any Redis server, except that of a stream, but cannot carry flags.
fn commands(key: Bytes, item: &Item, is_collection: bool) -> Vec<Vec<Bytes>> {
    let value = item.value.clone();
    let ttl_ms = item.ttl.map(|ttl| Bytes::from(ttl.as_millis().max(1).to_string()));
    if !is_collection {
        let expiry = ttl_ms.into_iter().flat_map(|ms| ["PX".into(), ms]);
        return vec![["SET".into(), key, value].into_iter().chain(expiry).collect()];
    }

    match export::to_commands(&key, &value) {
        Some(commands) => commands.into_iter().chain(ttl_ms.map(|ms| vec!["PEXPIRE".into(), key, ms])).collect(),
        None => vec![vec!["RESTORE".into(), key, ttl_ms.unwrap_or("0".into()), value, "REPLACE".into()]],
    }
}
