//! Lists, exports and verifies a key's history, and sends conditional and signed writes.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write as _};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::json;

use trellis::base::database::DATABASES;
use trellis::options::text::{self, Text};
use trellis::protocol::history::{Chain, Data, Hash, PAGE_ENTRIES_MAX, Position, PublicKey, Request, Write};

use super::signing::SigningKey;
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::file::{self, Output};
use crate::output::show;
use crate::output::terminal::{self, line};

/// How often a listing starts again because retention has overtaken it.
const RESTARTS_MAX: usize = 8;

#[derive(Debug, clap::Args)]
pub(crate) struct History {
    /// Any bytes
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    /// Database of the key
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = database())]
    db: u8,
    /// Check hashes and signatures; exits 1 at the first fault
    #[arg(long)]
    verify: bool,
    #[command(flatten)]
    trust: Trust,
    /// Write the chain with its values to a file; `-` writes standard output
    #[arg(long, value_name = "FILE")]
    export: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Trust {
    /// Require the chain to end in this hash
    #[arg(long, value_name = "HASH", requires = "verify")]
    head: Option<Hash>,
    /// Require each write to be signed by this public key; may be repeated
    #[arg(long, value_name = "HEX", requires = "verify")]
    signer: Vec<PublicKey>,
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("chained").multiple(true))]
pub(crate) struct WriteOptions {
    /// Write only if the key's history ends in this hash; exits 1 if it does not
    #[arg(long, value_name = "HASH", group = "chained")]
    if_head: Option<Hash>,
    /// Sign the write with a key from `trellis-cli keygen`
    #[arg(long, value_name = "KEYFILE", group = "chained")]
    sign: Option<PathBuf>,
    /// Database of the key, with --if-head or --sign
    #[arg(long, value_name = "N", requires = "chained", default_value_t = 0, value_parser = database())]
    db: u8,
}

impl WriteOptions {
    pub(crate) fn is_used(&self) -> bool {
        self.if_head.is_some() || self.sign.is_some()
    }
}

pub(crate) fn database() -> clap::builder::RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(..i64::from(DATABASES))
}

pub(crate) async fn run(cluster: &Cluster, History { key, db, verify, trust, export }: History) -> Result<(), Failure> {
    let chain = read_chain(cluster, db, key.as_bytes(), verify || export.is_some()).await?;
    if chain.head.height == 0 {
        return Err(Failure::Request("the key has no transactions".into()));
    }

    if let Some(path) = &export {
        save(&chain, path).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
    }

    match export {
        Some(path) if verify && file::is_stdout(&path) => {
            chain.verify(trust.head, &trust.signer).map_err(|fault| Failure::Request(fault.to_string()))
        }
        _ if verify => trust.verify(&chain, cluster.json),
        Some(_) => Ok(()),
        None if cluster.json => line(&serde_json::to_string(&chain).map_err(io::Error::from)?),
        None => line(&table(&chain)),
    }
}

/// Reads the pages up to the head that the first one names.
async fn read_chain(cluster: &Cluster, db: u8, key: &[u8], values: bool) -> Result<Chain, Failure> {
    let list = |after| Request::List { after, limit: PAGE_ENTRIES_MAX, values };
    'restart: for _ in 0..RESTARTS_MAX {
        let mut chain: Chain = ask_history(cluster, db, key, list(0)).await?;
        if (chain.db, &chain.key.0[..]) != (db, key) {
            return Err(Failure::Request("the node returned the history of another key".into()));
        }

        while let Some(after) = chain.cursor.take().and_then(|text| text.parse::<u64>().ok())
            && after < chain.head.height
        {
            let page: Chain = ask_history(cluster, db, key, list(after)).await?;
            if page.checkpoint.height > after {
                continue 'restart;
            }
            chain.entries.extend(page.entries.into_iter().filter(|entry| entry.height <= chain.head.height));
            chain.cursor = page.cursor;
        }
        return Ok(chain);
    }
    Err(Failure::Request("retention removes the transactions faster than they can be read".into()))
}

pub(crate) async fn get_at(cluster: &Cluster, db: u8, key: &[u8], height: u64, newline: bool) -> Result<(), Failure> {
    let value: Data = ask_history(cluster, db, key, Request::Read(height)).await?;
    if cluster.json {
        return line(&json!({ "key": Data(key.to_vec().into()), "height": height, "value": value }).to_string());
    }
    Ok(terminal::print(&value.0, newline)?)
}

/// Stores `value`, or deletes the key if there is none.
pub(crate) async fn write_at_head(
    cluster: &Cluster,
    key: &[u8],
    value: Option<Vec<u8>>,
    ttl: Option<Duration>,
    options: WriteOptions,
) -> Result<(), Failure> {
    let (field, text) = if value.is_some() { ("stored", "OK") } else { ("deleted", "deleted") };
    let mut write = Write {
        head: options.if_head.unwrap_or_default(),
        value: value.map(|value| Data(value.into())),
        ttl_ms: ttl.map_or(0, |ttl| ttl.as_millis() as u64),
        signed: None,
    };

    if let Some(path) = &options.sign {
        let signer = SigningKey::read(path)?;
        let mut chain: Chain =
            ask_history(cluster, options.db, key, Request::List { after: 0, limit: 0, values: false }).await?;
        write.head = options.if_head.unwrap_or(chain.head.hash);
        // Sign what the user named, whatever the node has answered.
        chain.db = options.db;
        chain.key = Data(key.to_vec().into());
        chain.head.hash = write.head;
        write.signed = Some((signer.public_key(), signer.sign(&chain.statement(&write.draft(&chain)))));
    }

    let Position { height, hash } = ask_history(cluster, options.db, key, Request::Write(Box::new(write))).await?;
    if cluster.json { line(&json!({ field: true, "height": height, "hash": hash }).to_string()) } else { line(text) }
}

async fn ask_history<T: DeserializeOwned + Send + 'static>(
    cluster: &Cluster,
    db: u8,
    key: &[u8],
    request: Request,
) -> Result<T, Failure> {
    cluster.client.history(db, key, &request).await.map_err(|error| cluster.failure(&error))
}

impl Trust {
    /// Verifies a chain and prints the result.
    pub(crate) fn verify(&self, chain: &Chain, as_json: bool) -> Result<(), Failure> {
        let Chain { keyspace, db, key, checkpoint, head, entries, .. } = chain;
        let signed = entries.iter().filter(|entry| entry.signer.is_some()).count();
        match chain.verify(self.head, &self.signer) {
            Ok(()) if as_json => {
                let result = json!({
                    "verified": true, "keyspace": keyspace, "db": db, "key": key,
                    "checkpoint": checkpoint, "head": head, "signed": signed,
                });
                line(&result.to_string())
            }
            Ok(()) => {
                let key = terminal::escape(&key.0);
                let keyspace = terminal::escape(keyspace.as_bytes());
                let heights = format!("heights {} to {}", checkpoint.height.saturating_add(1), head.height);
                line(&format!("verified {key} in {keyspace}: {heights}, {signed} signed, head {}", head.hash))
            }
            Err(fault) if as_json => {
                // A closed pipe must not turn the failure into success.
                let _ = line(&json!({ "verified": false, "height": fault.height, "reason": fault.reason }).to_string());
                Err(Failure::Reported)
            }
            Err(fault) => Err(Failure::Request(fault.to_string())),
        }
    }
}

fn save(chain: &Chain, path: &Path) -> io::Result<()> {
    let output = Output::open(path)?;
    let mut out = BufWriter::new(output.file());
    serde_json::to_writer_pretty(&mut out, chain)?;
    writeln!(out)?;
    out.into_inner().map_err(io::IntoInnerError::into_error)?;
    output.commit()
}

/// Reads an exported chain.
pub(crate) fn load(path: &Path) -> Result<Chain, Failure> {
    let invalid = |reason: String| Failure::Usage(format!("{}: {reason}", path.display()));
    let input = if path.as_os_str() == "-" { Text::new(io::stdin()) } else { File::open(path).and_then(Text::new) };
    let mut bytes = Vec::new();
    input.and_then(|input| input.into_reader().read_to_end(&mut bytes)).map_err(|error| invalid(error.to_string()))?;

    serde_json::from_slice(&bytes).map_err(|error| {
        let failed = bytes.split(|byte| *byte == b'\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
        let hint = if failed.contains(&0) { Some(text::BINARY) } else { text::hint(failed) };
        invalid(format!("{}: {error}", hint.unwrap_or("not an exported history")))
    })
}

fn table(chain: &Chain) -> String {
    let header = ["HEIGHT", "TIME", "OPERATION", "TTL", "SIGNER", "HASH"];
    let mut table = show::table(&header, header.len());
    for entry in &chain.entries {
        let time = jiff::Timestamp::from_millisecond(entry.time_ms as i64);
        table.add_row([
            entry.height.to_string(),
            time.map_or_else(|_| entry.time_ms.to_string(), |time| format!("{time:.3}")),
            entry.operation.name().into(),
            if entry.ttl_ms == 0 { "-".into() } else { format!("{}ms", entry.ttl_ms) },
            entry.signer.map_or_else(|| "-".into(), |signer| hex::encode(&signer.0[..4])),
            entry.hash.to_string(),
        ]);
    }

    show::lines(&table)
}
