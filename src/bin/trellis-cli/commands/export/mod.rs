//! The `export` command: writes keys, values and TTLs to a file. `items` bounds its memory use.

mod omissions;
mod rdb;
mod read;
mod scan;

use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::Path;

use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::Value as Json;

use trellis::base::database::split;
use trellis::base::reply::Wire;
use trellis::client::{ErrorKind, Item, Level, Value};
use trellis::protocol::export;

use crate::Failure;
use crate::arguments::{ExportFormat, FileFormat};
use crate::commands::backup::CausalKeys;
use crate::connection::cluster::Cluster;
use crate::formats::{libraries, lines};
use crate::output::file::{Output, is_stdout};
use crate::output::progress::Progress;
use crate::output::terminal::{self, line};
use crate::scan::{items, main_shard};

pub(crate) use self::rdb::Server;

/// Exports to a file, or to standard output if that is `-`.
pub(crate) async fn run(
    cluster: &Cluster,
    file: &Path,
    format: ExportFormat,
    target: Option<Server>,
    pattern: &[u8],
) -> Result<(), Failure> {
    if target.is_some() && format != ExportFormat::Rdb {
        return Err(Failure::Usage("--target needs --format rdb".into()));
    }

    let output = Output::open(file).map_err(|error| Failure::Usage(format!("{}: {error}", file.display())))?;
    let (summary, json) = match format {
        ExportFormat::Json => write_text(cluster, output, FileFormat::Json, pattern).await?,
        ExportFormat::Resp => write_text(cluster, output, FileFormat::Resp, pattern).await?,
        ExportFormat::Rdb => rdb::run(cluster, output, target.unwrap_or_default(), pattern).await?,
    };

    match cluster.json && !is_stdout(file) {
        true => line(&json.to_string()),
        false => Ok(writeln!(io::stderr(), "{summary}")?),
    }
}

/// Writes and commits the file. Returns the summary as text and JSON.
async fn write_text(
    cluster: &Cluster,
    output: Output,
    format: FileFormat,
    pattern: &[u8],
) -> Result<(String, Json), Failure> {
    let is_terminal = output.file().is_terminal();
    let mut out = BufWriter::new(output.file());
    let total = if pattern == b"*" { items::count(cluster).await } else { None };
    let mut causal = Some(CausalKeys::load(cluster).await?);
    let mut progress = Progress::of("exported", total, false);

    if pattern == b"*" {
        match libraries::sources(cluster).await {
            Ok(sources) => {
                for record in sources.iter().map(|source| libraries::encode(format, source)) {
                    out.write_all(&if is_terminal { terminal::escape_text(&record).into_bytes() } else { record })?;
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
    let mut written = Ok(());
    let mut selected = 0;
    while let Some(group) = groups.next().await {
        match group {
            Ok(group) => {
                if causal.take_if(|causal| group.items.iter().any(|(key, _)| causal.contains(key))).is_some() {
                    progress.print("warning: only the newest sibling of each causal key is exported; use `backup`");
                }
                let strings = group.items.iter().map(|entry| (entry, false));
                let mut entries = strings.chain(group.collections.iter().map(|entry| (entry, true)));
                written = entries.try_for_each(|((key, item), is_collection)| {
                    let record = encode(format, key, item, is_collection, &mut selected);
                    out.write_all(&if is_terminal { terminal::escape_text(&record).into_bytes() } else { record })
                });
                progress.advance(group.items.len() + group.collections.len());
                if written.is_err() {
                    break;
                }
            }
            Err(error) => {
                let (summary, _) = progress.finish();
                out.flush()?;
                eprintln!("{summary}, aborted");
                return Err(error);
            }
        }
    }

    written.and_then(|()| out.flush())?;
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
            if std::mem::replace(selected, database) != database {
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
