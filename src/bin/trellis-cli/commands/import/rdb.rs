//! Imports the keys and function libraries of an RDB file. The whole file is verified before the first key is written.

use std::fs::File;
use std::io::{self, BufReader, Seek};

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use trellis::base::database::{DATABASES, stored_key};
use trellis::protocol::rdb::{self, Key, Reader, Record, Value};

use super::loader::{CHUNK_BYTES, CHUNKS_AHEAD, Loader, Origin};
use crate::connection::resp::{Args, args};
use crate::connection::retry::with_retries;
use crate::failure::Failure;
use crate::formats::libraries;

/// A chunk also ends after this many records, because compressed values expand.
const CHUNK_RECORDS: usize = 256;
/// The longest name of a function library that is reported.
const LIBRARY_NAME_BYTES_MAX: usize = 100;
pub(super) const AOF_BASE: &str = "this is only the base of an append-only file or directory, without the later writes; \
    start Redis on the directory, and migrate from it or import the file from its BGSAVE";
pub(crate) const NO_DATABASE: &str = "only databases 0 to 15 exist";

/// The command that makes a key equal to its copy from Redis, or the reason why there is none.
pub(crate) fn command(key: &Key) -> Result<Args, String> {
    // For `RESTORE`, time 0 would mean no expiry.
    let name = key.name.clone();
    let expires_at = key.expires_at.map(|at| Bytes::from(at.max(1).to_string()));
    match &key.value {
        Value::String(value) => {
            let expiry = expires_at.into_iter().flat_map(|at| ["PXAT".into(), at]);
            Ok(["SET".into(), name, value.clone()].into_iter().chain(expiry).collect())
        }
        Value::Collection(payload, _) => {
            let expires_at = expires_at.unwrap_or("0".into());
            Ok(vec!["RESTORE".into(), name, expires_at, payload.clone(), "REPLACE".into(), "ABSTTL".into()])
        }
        Value::Empty => Ok(args!["DEL", name]),
        Value::Unsupported(reason) => Err(reason.clone()),
    }
}

/// Names a library in an error. Its source starts with a line such as `#!lua name=billing`.
fn library_name(source: &[u8]) -> String {
    let name = source.split(u8::is_ascii_whitespace).find_map(|word| word.strip_prefix(b"name=")).unwrap_or_default();
    format!("function library {}", name[..name.len().min(LIBRARY_NAME_BYTES_MAX)].escape_ascii())
}

impl Loader<'_> {
    /// Loads function libraries, and replaces those of the same names.
    pub(crate) async fn take_libraries(&mut self, sources: Vec<Bytes>) -> Result<(), Failure> {
        let cluster = self.cluster;
        for source in sources {
            let load = async || cluster.client.command(libraries::command(&source)).await;
            match with_retries(load).await {
                Ok(_) => self.progress.print(&format!("loaded {}", library_name(&source))),
                Err(error) if let lost @ Failure::Unreachable(_) = cluster.failure(&error) => return Err(lost),
                Err(error) => self.progress.lose(&library_name(&source), &error.to_string()),
            }
        }
        Ok(())
    }

    /// Queues a key, unless it had expired at `now`.
    pub(crate) async fn take_key(&mut self, key: Key, now: u64) -> Result<(), Failure> {
        let origin = Origin::Key(key.database, key.name.clone());
        if key.expires_at.is_some_and(|at| at <= now.cast_signed()) || key.value == Value::Empty {
            self.progress.expired += 1;
            return Ok(());
        }

        let command = match u8::try_from(key.database) {
            Ok(database @ ..DATABASES) => command(&key).map(|mut command| {
                command[0] = stored_key(database, &command[0]);
                command
            }),
            _ => Err(NO_DATABASE.into()),
        };
        self.take(origin, command).await
    }
}

/// An RDB file that has been read to its end without an error.
pub(crate) struct Verified {
    file: File,
    libraries: Vec<Bytes>,
    pub(crate) size: u64,
    /// The database in which the replication stream that follows the file starts.
    pub(crate) stream_database: u64,
}

fn reader(mut file: &File) -> Result<Reader<BufReader<&File>>, rdb::Error> {
    file.rewind()?;
    Reader::new(BufReader::with_capacity(CHUNK_BYTES, file))
}

impl Verified {
    /// Decodes the whole file. `name` identifies it in an error.
    pub(crate) async fn check(file: File, name: &str) -> Result<Self, Failure> {
        let check = move || {
            let mut reader = reader(&file).map_err(|error| error.to_string())?;
            while reader.read().map_err(|error| format!("{error} (at byte {})", reader.offset()))?.is_some() {}
            if reader.is_aof_base() {
                return Err(AOF_BASE.into());
            }

            let libraries = reader.take_libraries();
            let size = reader.offset();
            let stream_database = reader.stream_database();
            Ok(Self { file, libraries, size, stream_database })
        };
        let checked: Result<Self, String> = spawn_blocking(check).await.map_err(io::Error::other)?;
        checked.map_err(|reason| Failure::Request(format!("{name}: nothing was imported: {reason}")))
    }

    /// Loads the libraries, and writes the keys that `select` accepts.
    pub(crate) async fn load(
        self,
        loader: &mut Loader<'_>,
        mut select: impl FnMut(&Key) -> bool,
    ) -> Result<(), Failure> {
        let now = loader.cluster_time().await?;
        loader.take_libraries(self.libraries).await?;

        let (sender, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
        let decoding = spawn_blocking(move || read_ahead(&self.file, &sender));
        while let Some((records, bytes)) = chunks.recv().await {
            for record in records {
                match record {
                    Record::Key(key) if select(&key) => loader.take_key(key, now).await?,
                    Record::Key(_) => {}
                    Record::Unsupported { name, reason } => loader.progress.lose(&name, reason),
                }
            }
            loader.progress.step(bytes);
        }

        loader.flush().await?;
        let decoded = decoding.await.map_err(io::Error::other)?;
        decoded.map_err(|error| Failure::Request(format!("stopped because the file has changed: {error}")))
    }
}

/// Sends the records in chunks, each with its size in the file.
fn read_ahead(file: &File, chunks: &mpsc::Sender<(Vec<Record>, u64)>) -> Result<(), rdb::Error> {
    let mut reader = reader(file)?;
    let mut is_last = false;
    while !is_last {
        let mut records = Vec::new();
        let start = reader.offset();
        while !is_last && records.len() < CHUNK_RECORDS && reader.offset() - start < CHUNK_BYTES as u64 {
            match reader.read()? {
                Some(record) => records.push(record),
                None => is_last = true,
            }
        }

        is_last |= chunks.blocking_send((records, reader.offset() - start)).is_err();
    }
    Ok(())
}
