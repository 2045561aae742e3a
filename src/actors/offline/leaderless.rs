//! Reads the snapshot, the logs and the cold store, which hold the leaderless keys and the cluster's records.

use std::io;
use std::path::Path;

use bytes::Bytes;

use super::{Context, without_place};
use crate::base::hlc::{Hlc, UnixMs, Version};
use crate::base::limits::VALUE_BYTES_MAX;
use crate::disk::cold_copy::ColdCopy;
use crate::disk::damage::{Damage, DamagedFile};
use crate::disk::{COLD, ColdStore, Directory, subdirectory};
use crate::protocol::journal::{Change, FILE_HEAD_BYTES};
use crate::storage::{ShardImage, Store, StoreConfig};

pub(super) struct Leaderless {
    pub(super) directory: Directory,
    pub(super) image: ShardImage,
    /// `None` if the snapshot refers to no offloaded value and there is no cold store.
    pub(super) cold: Option<ColdCopy>,
    pub(super) cold_damage: Option<Damage>,
    /// The offloaded values that the snapshot refers to, and that are readable.
    pub(super) offloaded: Vec<(Bytes, Version)>,
    /// The keys whose values are missing from the files.
    pub(super) lost_keys: usize,
    /// The bytes of a damaged snapshot that belong to no intact block.
    pub(super) lost_snapshot_bytes: usize,
    pub(super) newest_write_ms: UnixMs,
}

impl Leaderless {
    pub(super) fn read(mut directory: Directory, context: &Context, scratch: &Path) -> io::Result<Self> {
        if context.is_set_aside && directory.data_files()?.is_empty() {
            // The node record names a log, but only other files were set aside.
            directory.damage.log = None;
        }

        let mut store = Store::new(StoreConfig::unlimited(VALUE_BYTES_MAX, rand::random()), Hlc::new(0, u64::MAX));
        store.wall = context.wall;
        store.start_with_keyspaces(context.keyspaces.clone());
        store.begin_replay();

        let cold = ColdStore::is_in(&context.path).then(|| ColdCopy::open(&context.path, scratch)).transpose()?;
        let mut offloaded = Vec::new();
        let mut newest = Version::ZERO;
        let mut lost_snapshot_bytes = 0;
        let mut apply = |change: &Change<'_>| {
            // The check below reports a value that cannot be read.
            if let Some(((key, version), cold)) = store.cold_base(change).zip(cold.as_ref())
                && let Ok(Some(value)) = cold.read(key, version)
            {
                store.load_value(key, version, &value);
            }
            if let Change::Cold { key, version, .. } = change {
                offloaded.push((Bytes::copy_from_slice(key), *version));
            }
            newest = newest.max(written_version(change));
            store.replay(change, context.now);
        };

        if let Some(damage) = &directory.damage.snapshot {
            let snapshot = DamagedFile::read(&*subdirectory(context.path.clone()), &damage.file)?;
            lost_snapshot_bytes = snapshot.len().saturating_sub(FILE_HEAD_BYTES);
            for mut block in snapshot.intact_blocks() {
                lost_snapshot_bytes = lost_snapshot_bytes.saturating_sub(block.end() - block.offset);
                while let Some(change) = Change::take(&mut block.content) {
                    apply(&change);
                }
            }
        }
        directory.replay(&mut apply).map_err(without_place)?;

        let lost_keys = store.lost_keys();
        let image = ShardImage::of(store);
        let newest_write_ms = newest.unix_ms();
        let mut read = Self {
            directory,
            image,
            cold,
            cold_damage: None,
            offloaded,
            lost_keys,
            lost_snapshot_bytes,
            newest_write_ms,
        };
        read.check_offloaded(context, scratch)?;
        Ok(read)
    }

    /// Reads every offloaded value, and drops the keys of those that are missing or damaged.
    fn check_offloaded(&mut self, context: &Context, scratch: &Path) -> io::Result<()> {
        if self.cold.is_none() && !self.offloaded.is_empty() {
            self.cold = Some(ColdCopy::open(&context.path, scratch)?);
        }
        let Some(cold) = &self.cold else { return Ok(()) };
        let mut is_damaged = !cold.is_open();
        for (key, version) in std::mem::take(&mut self.offloaded) {
            match cold.read(&key, version) {
                Ok(Some(_)) => {
                    self.offloaded.push((key, version));
                    continue;
                }
                Ok(None) => {}
                Err(error) if error.kind() == io::ErrorKind::InvalidData => is_damaged = true,
                Err(error) => return Err(error),
            }
            if self.image.store.is_cold(&key) == Some(version) {
                self.image.store.evict_missing(&key, version);
                self.lost_keys += 1;
            }
        }
        self.cold_damage = is_damaged.then(|| Damage::new(COLD, 0));
        Ok(())
    }

    pub(super) fn damage(&self) -> impl Iterator<Item = &Damage> {
        self.directory.damage.iter().chain(&self.cold_damage)
    }
}

fn written_version(change: &Change<'_>) -> Version {
    match change {
        Change::Entry { entry, .. } | Change::Part { entry, .. } => entry.version,
        Change::Cold { version, .. } | Change::Floor { version, .. } => *version,
        Change::Gone { .. } | Change::Past { .. } | Change::Given { .. } | Change::FieldExpiry { .. } => Version::ZERO,
    }
}
