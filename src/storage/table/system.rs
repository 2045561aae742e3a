//! Changes to a partition's system keys, which also maintain the job index.

use super::Table;
use super::digest::{Digest, stable_hash};
use super::entries::Key;
use super::job_index::JobIndex;
use super::packed::{Packed, PackedRef};
use super::segment::{Segment, Usage};
use crate::base::database::{self, DATABASES};
use crate::base::hlc::{UnixMs, Version};
use crate::base::system_key::is_system;
use crate::protocol::keyspace::Keyspaces;

/// Expired records are invisible at once. Removing them later lets one scan of a segment find many.
const SWEEP_DELAY_MS: u64 = 5_000;

/// State derived from a partition's system keys.
#[derive(Default)]
pub(super) struct SystemKeys {
    index: JobIndex,
    /// The partition's digest after a flush.
    digest: Digest,
    /// Lower bound of the records' expiry times.
    earliest: Option<UnixMs>,
    /// The flush version of each database.
    flushed: [Version; DATABASES as usize],
}

impl Table {
    pub(in crate::storage) fn job_index(&self) -> Option<&JobIndex> {
        self.system.as_ref().map(|system| &system.index)
    }

    pub(in crate::storage) fn digest_without_system_keys(&mut self) -> u64 {
        let system = self.system.as_ref().map_or(0, |system| system.digest.root(Version::ZERO).sum);
        self.digest().root(Version::ZERO).sum.wrapping_sub(system)
    }

    /// The version up to which `FLUSHALL` or `FLUSHDB` has deleted `key`.
    #[inline]
    pub(in crate::storage) fn flush_version_for(&self, key: &[u8], keyspaces: &Keyspaces) -> Version {
        let flush = match &self.system {
            _ if is_system(key) => Version::ZERO,
            Some(system) => self.flush_version.max(system.flushed[usize::from(database::split(key).0)]),
            None => self.flush_version,
        };
        keyspaces.flushed_up_to(key, flush)
    }

    /// Raises the flush version of a database, and removes the entries that it covers.
    pub(in crate::storage) fn flush_database(
        &mut self,
        database: u8,
        version: Version,
        keyspaces: &Keyspaces,
        usage: &mut Usage,
    ) {
        let flushed = &mut self.system.get_or_insert_default().flushed[usize::from(database)];
        *flushed = version.max(*flushed);
        for segment in 0..self.segments.len() {
            for entry in
                self.change(segment, usage, |s| s.flush_database(database, |key| keyspaces.flushed_up_to(key, version)))
            {
                self.remove_from_digest(entry.get());
            }
        }
    }

    /// Applies `change`, which may affect only `key`.
    #[inline(never)]
    pub(super) fn change_system<R>(
        &mut self,
        key: Key<'_>,
        usage: &mut Usage,
        change: impl FnOnce(&mut Segment) -> R,
    ) -> R {
        let segment = self.segment_of(key);
        let (result, old, new) = self.with_system_part(segment, usage, |part, index| {
            let version =
                |part: &Segment| part.peek(key).map(PackedRef::version).or_else(|| part.tombstone_entries(key));
            let old = version(part);
            if let Some(entry) = part.peek(key) {
                index.remove(key.bytes, entry.value());
            }
            let result = change(part);
            if let Some(entry) = part.peek(key) {
                index.insert(key.bytes, entry.value());
            }
            (result, old, version(part))
        });
        self.update_system_digests(key.bytes, old, new);
        self.written(new.unwrap_or_default());
        self.split_if_large(segment, key, usage);
        result
    }

    /// Runs `change` on a segment's system keys and accounts for their memory.
    fn with_system_part<R>(
        &mut self,
        segment: usize,
        usage: &mut Usage,
        change: impl FnOnce(&mut Segment, &mut JobIndex) -> R,
    ) -> R {
        let (system, segment) = (self.system.get_or_insert_default(), &mut self.segments[segment]);
        let part = segment.system.get_or_insert_with(|| Box::new(Segment::new(&self.hash, segment.depth)));
        usage.system_bytes -= part.usage().bytes() + system.index.bytes();
        let result = change(part, &mut system.index);
        usage.system_bytes += part.usage().bytes() + system.index.bytes();
        system.earliest = system.earliest.into_iter().chain([part.earliest]).min();
        result
    }

    fn update_system_digests(&mut self, key: &[u8], old: Option<Version>, new: Option<Version>) {
        let hash = stable_hash(key);
        self.update_digest(Some(hash), old, new);
        self.system.get_or_insert_default().digest.change(hash, old, new);
    }

    /// Drops up to `limit` tombstones with versions up to `up_to`, and returns their number.
    pub(super) fn drop_system_tombstones(&mut self, up_to: Version, limit: usize, usage: &mut Usage) -> usize {
        let mut dropped = 0;
        for segment in 0..self.segments.len() {
            if self.segments[segment].system.is_some() && dropped < limit {
                let is_due = |tombstone: PackedRef<'_>| tombstone.version() <= up_to;
                for tombstone in self.with_system_part(segment, usage, |part, _| part.collect(is_due, limit - dropped))
                {
                    self.update_system_digests(tombstone.get().key(), Some(tombstone.get().version()), None);
                    dropped += 1;
                }
            }
        }
        dropped
    }

    /// Removes the expired records of one segment and returns the number of records examined. With `keep`, those above
    /// the GC watermark leave tombstones.
    pub(in crate::storage) fn sweep_system(&mut self, now: UnixMs, keep: bool, usage: &mut Usage) -> usize {
        let is_due = |earliest: UnixMs| earliest.saturating_add(SWEEP_DELAY_MS) <= now;
        let Some(system) = self.system.as_mut().filter(|system| system.earliest.is_some_and(is_due)) else { return 0 };
        let parts =
            self.segments.iter().enumerate().filter_map(|(n, segment)| Some((segment.system.as_ref()?.earliest, n)));
        let first = parts.min();
        system.earliest = first.map(|(earliest, _)| earliest);
        let Some((_, segment)) = first.filter(|(earliest, _)| is_due(*earliest)) else { return 0 };
        let (examined, expired) = self.with_system_part(segment, usage, |part, index| {
            let (examined, expired) = (part.len(), part.sweep(now, usize::MAX));
            expired.iter().map(Packed::get).for_each(|entry| index.remove(entry.key(), entry.value()));
            (examined, expired)
        });
        for entry in expired.iter().map(Packed::get) {
            self.update_system_digests(entry.key(), Some(entry.version()), None);
            if keep && entry.version() > self.gc.up_to {
                self.insert_tombstone(self.hash.of(entry.key()), entry.version(), usage);
            }
        }
        examined
    }

    /// [`Table::take_segments`] for a partition with system keys, which stay in place.
    pub(super) fn take_around_system_keys(&mut self) -> Option<Vec<Segment>> {
        let system = self.system.as_ref()?;
        self.live = 0;
        if let Some(digest) = &mut self.digest {
            **digest = system.digest.clone();
        }
        let take = |segment: &mut Segment| {
            let mut taken = std::mem::replace(segment, Segment::new(&self.hash, segment.depth));
            segment.system = taken.system.take();
            taken
        };
        Some(self.segments.iter_mut().map(take).collect())
    }

    /// Removes the system keys for the caller to free. [`Table::take_segments`] must follow, to reset the digest.
    pub(in crate::storage) fn take_system_keys(&mut self, usage: &mut Usage) -> Vec<Segment> {
        usage.system_bytes -= self.system.take().map_or(0, |system| system.index.bytes());
        usage.system_bytes -= self.segments.iter().map(Segment::system_bytes).sum::<usize>();
        self.segments.iter_mut().filter_map(|segment| Some(*segment.system.take()?)).collect()
    }
}
