//! Converts the contents of a directory to the parts of a backup.

use std::io;
use std::path::PathBuf;

use bytes::Bytes;

use super::StoredData;
use crate::actors::catalog::record as catalog_record;
use crate::actors::control::keyspaces::to_json;
use crate::base::entry::BodyRef;
use crate::base::slot::{Partition, Slot};
use crate::base::system_key::{self, Kind, is_system};
use crate::disk::chunks;
use crate::protocol::backup::{Record, Section, Shard, keyspace_key};
use crate::protocol::blob::{Name, References, State, Upload};
use crate::protocol::catalog::Catalog;
use crate::protocol::history::Hash;
use crate::protocol::hook::HookTable;
use crate::protocol::record::{decode, encode};
use crate::storage::{ImageBlock, ShardImage};

/// The values that are converted together, and so the offloaded ones that are in memory at a time.
const BATCH_BYTES: usize = 8 << 20;

/// A part of a backup.
pub enum BackupPart {
    /// One block of encoded entries, and their number.
    Entries(Vec<u8>, usize),
    /// One block of records.
    Records(Vec<Record>),
    /// A blob, and the files of its chunks in order.
    Blob(Hash, Vec<PathBuf>),
    /// Says what the backup lacks.
    Warning(String),
}

type Sink<'a> = &'a mut dyn FnMut(BackupPart) -> io::Result<()>;

impl StoredData {
    /// Returns false if damage forbids a backup. The node record cannot be repaired, so a backup does without it.
    pub fn allows_backup(&self) -> bool {
        self.damage().len() == usize::from(self.leaderless.directory.damage.node.is_some())
    }

    /// Passes everything to `sink`, including the log entries beyond the commit index.
    ///
    /// # Errors
    /// An error of `sink`, or a value cannot be read or converted.
    pub fn back_up(mut self, sink: Sink<'_>) -> io::Result<()> {
        for rule in self.context.keyspaces.active().filter(|rule| !rule.is_built_in()) {
            sink(BackupPart::Records(vec![(keyspace_key(&rule.name), to_json(rule).to_string().into())]))?;
        }
        for partition in Partition::all() {
            let (records, keys): (Vec<_>, Vec<_>) =
                self.leaderless_keys(partition).into_iter().partition(|key| is_system(key));
            self.save_keys(&keys, sink)?;
            for section in [Section::Jobs, Section::Routes] {
                let keys = Vec::from_iter(records.iter().filter(|key| Section::of(key) == Some(section)).cloned());
                self.save_keys(&keys, sink)?;
            }
            for record in records.iter().filter_map(|key| self.blob(key)) {
                sink(record)?;
            }
        }
        let hooks = self.save_replicas(sink)?;
        let record =
            |(id, hook): (&String, _)| (system_key::new(Kind::Hooks, Slot(0), id.as_bytes()), encode(hook).into());
        sink(BackupPart::Records(hooks.hooks.iter().map(record).collect()))?;
        sink(BackupPart::Records(Vec::from_iter(self.catalog_record())))
    }

    fn save_keys(&mut self, mut keys: &[Bytes], sink: Sink<'_>) -> io::Result<()> {
        let image = &mut self.leaderless.image;
        while !keys.is_empty() {
            let (batch, rest) = keys.split_at(image.store.fitting(keys, BATCH_BYTES));
            let offloaded = Vec::from_iter(batch.iter().filter_map(|key| Some((key, image.store.is_cold(key)?))));
            for (key, version) in &offloaded {
                let value = self.leaderless.cold.as_ref().map_or(Ok(None), |cold| cold.read(key, *version))?;
                let value = value.ok_or_else(|| io::Error::other("an offloaded value has disappeared"))?;
                image.store.load_value(key, *version, &value);
            }
            for block in image.blocks_of_keys(batch, self.context.now) {
                if let ImageBlock::Entries(entries, count) = block.map_err(io::Error::other)? {
                    sink(BackupPart::Entries(entries, count))?;
                }
            }
            for (key, version) in offloaded {
                image.store.unload_value(key, version, false);
            }
            keys = rest;
        }
        Ok(())
    }

    /// Returns the latest hook table, of which each group has a copy.
    fn save_replicas(&mut self, sink: Sink<'_>) -> io::Result<HookTable> {
        let context = &self.context;
        let mut hooks = self.leaderless.image.store.hooks().clone();
        let backed_up = std::mem::take(&mut self.replicas).into_iter().filter(|it| it.is_backed_up(context));
        for mut replica in backed_up {
            replica.apply_whole_log()?;
            let image = ShardImage::of(replica.machine.store);
            if image.store.hooks().revision > hooks.revision {
                hooks = image.store.hooks().clone();
            }
            // History can be restored only into its keyspace.
            let rule = context.keyspaces.get(replica.group.keyspace).filter(|rule| rule.is_active && rule.history > 0);
            let shard = rule.map(|rule| Shard { keyspace: rule.name.clone(), number: replica.group.shard });
            for block in image.blocks(shard.is_some()) {
                match (block.map_err(io::Error::other)?, &shard) {
                    (ImageBlock::Entries(entries, count), _) => sink(BackupPart::Entries(entries, count))?,
                    (ImageBlock::Verbatim(entries), Some(shard)) => {
                        sink(BackupPart::Records(vec![(shard.key(), entries.into())]))?;
                    }
                    (ImageBlock::Verbatim(_), None) => {}
                }
            }
        }
        Ok(hooks)
    }

    fn record(&self, key: &[u8]) -> Option<&[u8]> {
        match self.leaderless.image.store.peek(key)?.body {
            BodyRef::Live { value, .. } => Some(value),
            BodyRef::Tombstone => None,
        }
    }

    /// The blob that a system key names, if it has a finished upload.
    fn blob(&self, key: &[u8]) -> Option<BackupPart> {
        let name = str::from_utf8(system_key::name(Kind::Blob, key)?).ok()?;
        let Name::Blob(hash) = Name::parse(name)? else { return None };
        let references: References = decode(self.record(key)?)?;
        let mut uploads =
            references.into_iter().filter_map(|id| decode::<Upload>(self.record(&Name::Upload(id).key())?));
        let upload = uploads.find(|upload| upload.state == State::Finished(hash))?;
        let directory = self.context.path.join(chunks::DIRECTORY);
        let files = Vec::from_iter(upload.chunks.iter().map(|(chunk, _)| directory.join(chunk.to_string())));
        Some(match files.iter().all(|file| file.exists()) {
            true => BackupPart::Blob(hash, files),
            false => {
                BackupPart::Warning(format!("blob {hash} is left out, because the directory lacks some of its chunks"))
            }
        })
    }

    /// The later of the catalog's file and its record, unless it has only settings.
    fn catalog_record(&self) -> Option<Record> {
        let key = catalog_record::key();
        let bootstrap = self.context.me().map(|me| me.held.founding);
        let stored = self.record(&key).and_then(|stored| Catalog::decode(Bytes::copy_from_slice(stored)).ok());
        let newer = stored.as_ref().filter(|stored| stored.version().supersedes(self.catalog.version(), bootstrap));
        let latest = newer.unwrap_or(&self.catalog);
        latest.has_user_entries().then(|| (key, latest.encoded().clone()))
    }
}
