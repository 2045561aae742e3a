//! The `export` command: writes keys, values and remaining TTLs to a file. `items` bounds its memory use.

use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::Path;

use bytes::Bytes;
use futures_util::StreamExt;

use trellis::base::database::split;
use trellis::base::reply::Wire;
use trellis::client::Level;
use trellis::client::{Item, Value};

use super::arguments::FileFormat;
use super::cluster::Cluster;
use super::output::{Output, is_stdout};
use super::progress::Progress;
use super::terminal::line;
use super::{Failure, items, lines, terminal};

/// Exports to a file, or to standard output if that is `-`.
pub(crate) async fn run(cluster: &Cluster, file: &Path, format: FileFormat, pattern: &[u8]) -> Result<(), Failure> {
    let output = Output::open(file).map_err(|error| Failure::Usage(format!("{}: {error}", file.display())))?;
    let is_terminal = output.file().is_terminal();
    let mut out = BufWriter::new(output.file());
    let total = if pattern == b"*" { items::count(cluster).await } else { None };
    let mut progress = Progress::of("exported", total, false);
    let mut groups = std::pin::pin!(items::of_keys(cluster, cluster.client.scan_databases(pattern, Level::One)));
    let (mut written, mut selected) = (Ok(()), 0);
    while let Some(group) = groups.next().await {
        match group {
            Ok(group) => {
                written = group.items.iter().try_for_each(|(key, item)| {
                    let record = encode(format, key, item, &mut selected);
                    out.write_all(&if is_terminal { terminal::escape_text(&record).into_bytes() } else { record })
                });
                progress.advance(group.items.len());
                if written.is_err() {
                    break;
                }
            }
            Err(error) => {
                let (summary, _) = progress.finish();
                out.flush()?;
                eprintln!("{summary}, aborted");
                return Err(cluster.failure(&error));
            }
        }
    }
    written.and_then(|()| out.flush())?;
    drop(out);
    output.commit()?;
    let (summary, json) = progress.finish();
    match cluster.json && !is_stdout(file) {
        true => line(&json.to_string()),
        false => Ok(writeln!(io::stderr(), "{summary}")?),
    }
}

/// `selected` is the database of the previous command in the file.
fn encode(format: FileFormat, key: &Bytes, item: &Item, selected: &mut u8) -> Vec<u8> {
    match format {
        FileFormat::Json => (lines::of_item(key, item) + "\n").into_bytes(),
        FileFormat::Resp => {
            let ((database, name), mut command) = (split(key), Vec::new());
            if std::mem::replace(selected, database) != database {
                Value::Array(vec![Value::bulk("SELECT"), Value::Bulk(database.to_string().into())])
                    .encode(Wire::Resp2, &mut command);
            }
            // `SET` works on any Redis server, but cannot carry flags.
            let mut args = vec![Value::bulk("SET"), Value::Bulk(key.slice_ref(name)), Value::Bulk(item.value.clone())];
            if let Some(ttl) = item.ttl {
                let ms = ttl.as_millis().max(1).to_string();
                args.extend([Value::bulk("PX"), Value::Bulk(ms.into())]);
            }

            Value::Array(args).encode(Wire::Resp2, &mut command);
            command
        }
    }
}
