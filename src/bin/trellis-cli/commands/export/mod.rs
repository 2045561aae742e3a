//! The `export` command: writes keys, values and TTLs to a file. `items` bounds its memory use.

mod omissions;
pub(crate) mod rdb;
mod read;
mod scan;
mod text;

use std::io::{self, Write};
use std::path::Path;

use self::rdb::Server;
use self::text::write_text;
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::formats::file_format::FileFormat;
use crate::output::file::{Output, is_stdout};
use crate::output::terminal::line;

/// The format of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ExportFormat {
    /// A line of JSON for each key
    Json,
    /// Redis commands
    Resp,
    /// The snapshot format of Redis and Valkey
    Rdb,
}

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

    if cluster.json && !is_stdout(file) { line(&json.to_string()) } else { Ok(writeln!(io::stderr(), "{summary}")?) }
}
