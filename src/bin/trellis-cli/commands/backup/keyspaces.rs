//! Saves and restores the definitions of keyspaces and the data of strong ones.

use std::io;

use serde::Deserialize;
use serde_json::Value as Json;

use trellis::base::database::split;
use trellis::protocol::backup::{Request, Section, Shard, ShardTask, keyspace_key};
use trellis::storage::{ImageBlock, ShardImage};

use super::summary::Counts;
use crate::archive::blocking;
use crate::archive::reader::Reader;
use crate::archive::writer::Writer;
use crate::connection::admin::{reason, send};
use crate::connection::cluster::Cluster;
use crate::connection::retry::ATTEMPTS_MAX;
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::terminal;
use crate::scan::main_shard::{MainShard, NAME, Piece, Stop};

/// The fields of a definition that matter to a backup.
#[derive(Deserialize)]
pub(super) struct Keyspace {
    name: String,
    db: u8,
    prefix: String,
    mode: String,
    /// `None` unless the data is copied by shard.
    shards: Option<u16>,
    history: Json,
    #[serde(default)]
    immutable: bool,
}

impl Keyspace {
    fn parse(definition: &[u8]) -> Result<Self, Failure> {
        serde_json::from_slice(definition).map_err(|error| Failure::Request(format!("unreadable keyspace: {error}")))
    }

    fn shards(&self) -> impl Iterator<Item = Shard> {
        (0..self.shards.unwrap_or(0)).map(|number| Shard { keyspace: self.name.clone(), number })
    }

    fn has_history(&self) -> bool {
        self.history != false
    }
}

/// Returns true if [`save`] has copied the shard of a stored key.
pub(super) fn is_saved(keyspaces: &[Keyspace], stored: &[u8]) -> bool {
    let (db, key) = split(stored);
    let matching = keyspaces.iter().filter(|keyspace| keyspace.db == db && key.starts_with(keyspace.prefix.as_bytes()));
    matching.max_by_key(|keyspace| keyspace.prefix.len()).is_some_and(|keyspace| keyspace.shards.is_some())
}

fn failure(action: &str, keyspace: &str, reason: &str) -> Failure {
    Failure::Request(format!("cannot {action} keyspace `{keyspace}`: {reason}"))
}

/// Appends all definitions and strong data.
pub(super) async fn save(
    cluster: &Cluster,
    mut to: Writer,
    progress: &mut Progress,
    counts: &mut Counts,
) -> Result<(Writer, Vec<Keyspace>), Failure> {
    let mut keyspaces = Vec::new();
    for definition in definitions(cluster).await? {
        let mut keyspace = Keyspace::parse(definition.as_bytes())?;
        let record = (keyspace_key(&keyspace.name), definition.into());
        to = blocking(move || to.add_records(&[record])).await?;

        for shard in keyspace.shards().collect::<Vec<_>>() {
            let Some(image) = read_shard(cluster, &shard).await? else {
                let name = shard.keyspace;
                terminal::report(format!(
                    "warning: keyspace `{name}` is saved key by key and without history; use an admin"
                ));
                keyspace.shards = None;
                counts.omitted = true;
                break;
            };
            progress.advance(image.key_count());
            to = write_image(to, image, shard, keyspace.has_history()).await?;
        }
        keyspaces.push(keyspace);
    }

    counts.keyspaces = keyspaces.len();
    Ok((to, keyspaces))
}

/// Appends the keys of strong mode, as ordinary keys. Returns the shard that was read, if any.
pub(super) async fn save_main_shard(
    cluster: &Cluster,
    mut to: Writer,
    progress: &mut Progress,
) -> Result<(Writer, Option<MainShard>), Failure> {
    let start = to.mark();
    let done = progress.done;
    let mut attempts = 1;

    while let Some(mut shard) = MainShard::open(cluster, true).await? {
        let stop = loop {
            match shard.next(cluster).await {
                Ok(Some(Piece::Keys(keys))) => {
                    progress.advance(keys.key_count());
                    to = write_image(to, *keys, Shard { keyspace: NAME.into(), number: 0 }, false).await?;
                }
                Ok(Some(Piece::Part(part))) => {
                    progress.advance(part.is_last.into());
                    to = blocking(move || to.add_encoded(&part.to_block(), 1)).await?;
                }
                Ok(None) => return Ok((to, Some(shard))),
                Err(stop) => break stop,
            }
        };

        if attempts == ATTEMPTS_MAX || !matches!(stop, Stop::Interrupted(_)) {
            return Err(stop.into());
        }
        progress.print("the copy was interrupted, and starts again");
        to = to.rewind(start)?;
        progress.done = done;
        attempts += 1;
    }
    Ok((to, None))
}

async fn write_image(to: Writer, image: ShardImage, shard: Shard, has_history: bool) -> io::Result<Writer> {
    blocking(move || {
        image.blocks(has_history).try_fold(to, |to, block| match block.map_err(io::Error::other)? {
            ImageBlock::Entries(entries, count) => to.add_encoded(&entries, count),
            ImageBlock::Verbatim(entries) => to.add_records(&[(shard.key(), entries.into())]),
        })
    })
    .await
}

async fn definitions(cluster: &Cluster) -> Result<Vec<String>, Failure> {
    match cluster.page(b"v1/keyspaces").await? {
        (200, list) => {
            let all = list["keyspaces"].as_array().into_iter().flatten();
            Ok(all.filter(|definition| definition["state"] == "active").map(Json::to_string).collect())
        }
        (status, body) => Err(Failure::Request(format!("cannot list keyspaces: {}", reason(status, &body)))),
    }
}

/// Returns `None` if the user is not an admin.
async fn read_shard(cluster: &Cluster, shard: &Shard) -> Result<Option<ShardImage>, Failure> {
    let start = || (rand::random(), 0, ShardImage::new(rand::random()));
    let (mut copy, mut page, mut image) = start();
    let mut attempts = 1;

    loop {
        let (status, body) = send(cluster, &Request::Shard(shard.clone(), ShardTask::Read { copy, page })).await?;
        match image.add(&body) {
            Some(true) => return Ok(Some(image)),
            Some(false) => page += 1,
            None if status == 403 => return Ok(None),
            None if status == 409 && attempts < ATTEMPTS_MAX => {
                (copy, page, image) = start();
                attempts += 1;
            }
            None => return Err(failure("save", &shard.keyspace, reason(status, &body))),
        }
    }
}

/// Creates the keyspaces. An existing one keeps its options unless `replace` is set, but must store the same keys in
/// the same way.
pub(super) async fn create(cluster: &Cluster, from: &mut Reader, replace: bool) -> Result<Vec<Keyspace>, Failure> {
    let mut keyspaces = Vec::new();
    for offset in from.blocks_of(Section::Keyspaces) {
        for (_, definition) in from.read_records(offset)? {
            let keyspace = Keyspace::parse(&definition)?;
            let (_, present) = cluster.page(format!("GET v1/keyspaces/{}", keyspace.name).as_bytes()).await?;

            let layout =
                |of: &Keyspace| (of.db, of.prefix.clone(), of.mode.clone(), of.shards, of.has_history(), of.immutable);
            // Old options could trim the existing history, or bring back a removed signer.
            let replace = replace && !keyspace.has_history();
            if replace || !Keyspace::deserialize(&present).is_ok_and(|present| layout(&present) == layout(&keyspace)) {
                let request = [format!("PUT v1/keyspaces/{}\n", keyspace.name).as_bytes(), &definition].concat();
                if let (status @ 300.., body) = cluster.page(&request).await? {
                    return Err(failure("restore", &keyspace.name, reason(status, &body)));
                }
            }
            keyspaces.push(keyspace);
        }
    }
    Ok(keyspaces)
}

/// Restores the keyspaces with history. Returns false if one was skipped because it is not empty.
pub(super) async fn restore_histories(
    cluster: &Cluster,
    from: &mut Reader,
    keyspaces: &[Keyspace],
    progress: &mut Progress,
) -> Result<bool, Failure> {
    let mut skipped = Vec::new();
    for keyspace in keyspaces.iter().filter(|keyspace| keyspace.has_history()) {
        for shard in keyspace.shards() {
            if let (status @ 300.., body) = send(cluster, &Request::Shard(shard, ShardTask::CheckEmpty)).await? {
                terminal::report(format!("cannot restore keyspace `{}`: {}", keyspace.name, reason(status, &body)));
                skipped.push(&keyspace.name);
                break;
            }
        }
    }

    for offset in from.blocks_of(Section::Shards) {
        for (key, entries) in from.read_records(offset)? {
            let shard =
                Shard::from_key(&key).ok_or_else(|| Failure::Usage("the backup has an unreadable record".into()))?;
            if skipped.contains(&&shard.keyspace) {
                continue;
            }

            let (status, body) = send(cluster, &Request::Shard(shard.clone(), ShardTask::Write(entries))).await?;
            let stored =
                body["stored"].as_u64().ok_or_else(|| failure("restore", &shard.keyspace, reason(status, &body)))?;
            progress.advance(stored as usize);
        }
    }
    Ok(skipped.is_empty())
}
