//! `export --format rdb`: writes a file for Redis or Valkey, and says which of them can load it.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal};

use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::Value as Json;

use trellis::base::hlc::UnixMs;
use trellis::client::{Error, ErrorKind};
use trellis::protocol::dump::{self, CollectionPart};
use trellis::protocol::export;
use trellis::protocol::rdb::{Target, Writer, Written};

use super::omissions::{Omissions, Tally, key_name};
use super::read::{self, Content, Entry};
use super::scan;
use crate::archive::blocking;
use crate::connection::cluster::{Cluster, at_quorum};
use crate::failure::Failure;
use crate::output::file::Output;
use crate::output::progress::Progress;
use crate::output::terminal;
use crate::scan::causal::CausalKeys;
use crate::scan::items::{self, Group};
use crate::scan::libraries::sources;
use crate::scan::main_shard;

const BUFFER_BYTES: usize = 256 * 1024;

/// The values of `--target`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Server {
    /// Redis 7.4, and the others unless the command says otherwise
    #[default]
    Redis,
    /// Redis 8.8, and the others unless the command says otherwise
    #[value(name = "redis-8")]
    Redis8,
    /// Only Valkey 9
    Valkey,
}

impl Server {
    fn target(self) -> Target {
        match self {
            Self::Redis => Target::Redis7,
            Self::Redis8 => Target::Redis8,
            Self::Valkey => Target::Valkey,
        }
    }
}

/// The file so far, with the keys that not every server can load.
struct Draft {
    writer: Writer<BufWriter<File>>,
    field_expiry: Tally,
    ambiguous_length: Tally,
    producers: Tally,
    arrays: Tally,
    /// JSON documents and Bloom filters.
    modules: Tally,
}

impl Draft {
    /// Returns the number of keys written.
    fn add(&mut self, entries: Vec<Entry>, part: Option<CollectionPart>, now: UnixMs) -> io::Result<usize> {
        let mut count = 0;
        for Entry { key, expires_at, content } in entries {
            count += match content {
                Content::String(value) => self.writer.string(&key, expires_at, &value).map(|()| 1)?,
                Content::Collection(payloads) => {
                    let type_name = payloads.first().and_then(|payload| export::type_name(payload));
                    let written = self.writer.collection(&key, expires_at, payloads, now)?;
                    self.tally(&key, type_name, written)
                }
            };
        }

        if let Some(part) = part
            && let Some(written) = self.writer.collection_part(&part, now)?
        {
            count += self.tally(&part.key, part.type_name(), written);
        }
        Ok(count)
    }

    /// Notes a collection that has just been written. Returns the number of keys that it has added to the file.
    fn tally(&mut self, key: &Bytes, type_name: Option<&str>, written: Written) -> usize {
        match type_name {
            Some("array") => self.arrays.add(key),
            Some("ReJSON-RL" | "MBbloom--") => self.modules.add(key),
            _ => {}
        }

        match written {
            Written::FieldExpiry => self.field_expiry.add(key),
            Written::AmbiguousLength => self.ambiguous_length.add(key),
            Written::Portable | Written::Nothing => {}
        }

        if self.writer.omitted_producers() {
            self.producers.add(key);
        }
        usize::from(written != Written::Nothing)
    }
}

/// Writes and commits the file. Returns the summary as text and JSON.
pub(super) async fn run(
    cluster: &Cluster,
    output: Output,
    server: Server,
    pattern: &[u8],
) -> Result<(String, Json), Failure> {
    if output.file().is_terminal() {
        return Err(Failure::Usage("an RDB file is binary; name a file or redirect the output".into()));
    }

    let cluster = &at_quorum(cluster).0;
    let failure = |error: Error| cluster.failure(&error);
    let mut omissions = Omissions::of_cluster(cluster).await?;
    let causal = CausalKeys::load(cluster).await?;

    let mut writer = Writer::new(BufWriter::with_capacity(BUFFER_BYTES, output.file().try_clone()?), server.target())?;
    let libraries = libraries(cluster, &mut omissions).await.map_err(failure)?;
    for code in &libraries {
        writer.library(code)?;
    }

    let mut draft = Draft {
        writer,
        field_expiry: Tally::default(),
        ambiguous_length: Tally::default(),
        producers: Tally::default(),
        arrays: Tally::default(),
        modules: Tally::default(),
    };
    let mut progress =
        Progress::of("exported", if pattern == b"*" { items::count(cluster).await } else { None }, false);
    let keys = scan::distinct_keys(cluster, cluster.client.databases().await.map_err(failure)?, pattern);
    let mut groups = main_shard::groups(cluster, pattern, keys, dump::WHOLE_BYTES_MAX).await?;
    while let Some(group) = groups.next().await {
        let mut group = group?;
        let large = read_large(cluster, &mut group).await?;
        omissions.inspect(cluster, &causal, &mut group).await.map_err(failure)?;
        let mut entries = read::entries(cluster, &mut group).await.map_err(failure)?;
        entries.extend(large);

        let count;
        (count, draft) = blocking(move || Ok((draft.add(entries, group.part, group.at)?, draft))).await?;
        progress.advance(count);
    }
    let servers = compatible_servers(server, &draft);
    draft.writer.finish()?;
    output.commit()?;

    let (mut summary, mut json) = progress.finish();
    omissions.producers = draft.producers;
    omissions.report(&mut json);
    if !libraries.is_empty() {
        summary += &format!("; {} function libraries", libraries.len());
    }
    json["libraries"] = libraries.len().into();
    json["loads_in"] = servers.clone().into();
    Ok((format!("{summary}; the file loads in {}", servers.join(", ")), json))
}

/// Returns the group's large collection if it can be read in parts. Otherwise reads it into the group.
async fn read_large(cluster: &Cluster, group: &mut Group) -> Result<Option<Entry>, Failure> {
    let Some(key) = group.too_large.take() else { return Ok(None) };
    let entry = read::in_parts(cluster, &key).await?;
    if entry.is_none() {
        group.read(cluster, vec![key.clone()]).await.map_err(|error| match cluster.failure(&error) {
            Failure::Request(reason) => Failure::Request(format!("cannot export {}: {reason}", key_name(&key))),
            other => other,
        })?;
    }
    Ok(entry)
}

/// Returns the source code of each function library.
async fn libraries(cluster: &Cluster, omissions: &mut Omissions) -> Result<Vec<Bytes>, Error> {
    match sources(cluster).await {
        Err(error) if error.kind() == ErrorKind::Denied => {
            omissions.cannot_check("function libraries", &error);
            Ok(Vec::new())
        }
        result => result,
    }
}

/// Returns the servers that can load the file, and warns of the keys that exclude the others.
fn compatible_servers(server: Server, draft: &Draft) -> Vec<&'static str> {
    let Draft { field_expiry, ambiguous_length, arrays, modules, .. } = draft;
    if modules.count > 0 {
        terminal::report(format_args!("warning: the server needs its JSON or Bloom module, because of: {modules}"));
    }
    if arrays.count > 0 {
        terminal::report(format_args!("warning: only Redis 8.8 and later load this file, because of arrays: {arrays}"));
    }
    if field_expiry.count > 0 && server != Server::Valkey {
        terminal::report(format_args!(
            "warning: Valkey refuses this file and needs --target valkey, because of hashes with field expiry: \
             {field_expiry}"
        ));
    }
    if ambiguous_length.count > 0 {
        let affected = match server {
            Server::Redis => "Redis 8.8 and Valkey 9.1 need another --target; they crash",
            Server::Redis8 | Server::Valkey => "Redis 7.4 needs --target redis; servers with its encoding crash",
        };
        terminal::report(format_args!(
            "warning: {affected} when they read these streams, because of a string's length: {ambiguous_length}"
        ));
    }

    let fits_lengths = |is_redis_7: bool| ambiguous_length.count == 0 || is_redis_7 == (server == Server::Redis);
    let servers = [
        ("Redis 7.4", server != Server::Valkey && fits_lengths(true)),
        ("Redis 8", server != Server::Valkey && fits_lengths(false)),
        ("Valkey 9", (server == Server::Valkey || field_expiry.count == 0) && fits_lengths(false)),
    ];
    let has_types =
        |name: &str| name == "Redis 8" || arrays.count == 0 && (modules.count == 0 || server == Server::Valkey);
    servers.into_iter().filter_map(|(name, loads)| (loads && has_types(name)).then_some(name)).collect()
}
