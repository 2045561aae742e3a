//! A partition's system keys, and the flush versions of its databases.

use super::Table;
use super::packed::Packed;
use super::segment::{Segment, Usage};
use crate::base::database::{self, DATABASES};
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;
use crate::base::system_key::{self, Kind, is_system};
use crate::protocol::keyspace::Keyspaces;

/// Expired records are invisible at once. Removing them later lets one scan of a segment find many.
const SWEEP_DELAY_MS: u64 = 5_000;

/// State derived from a partition's system keys.
#[derive(Default)]
pub(super) struct SystemKeys {
    /// Lower bound of the records' expiry times.
    earliest: Option<UnixMs>,
    /// The flush version of each database.
    flushed: [Version; DATABASES as usize],
}

/// The database and partition, if `key` is the record of a flush.
pub(in crate::storage) fn flushed_by(key: &[u8]) -> Option<(u8, Partition)> {
    let [database @ 0..DATABASES] = system_key::name(Kind::Flush, key)? else { return None };
    Some((*database, Partition::of(key)))
}

impl Table {
    /// The version up to which `FLUSHALL` or `FLUSHDB` has deleted `key`.
    #[inline]
    pub(crate) fn flush_version_for(&self, key: &[u8], keyspaces: &Keyspaces) -> Version {
        let flush = match &self.system {
            _ if is_system(key) => Version::ZERO,
            Some(system) => self.flush_version.max(system.flushed[usize::from(database::split(key).0)]),
            None => self.flush_version,
        };
        keyspaces.flushed_up_to(key, flush)
    }

    /// Raises the flush version of a database, and removes the entries that it covers.
    pub(crate) fn flush_database(
        &mut self,
        database: u8,
        version: Version,
        keyspaces: &Keyspaces,
        usage: &mut Usage,
    ) -> Vec<Packed> {
        let flushed = &mut self.system.get_or_insert_default().flushed[usize::from(database)];
        *flushed = version.max(*flushed);
        let flush =
            |segment: &mut Segment| segment.flush_database(database, |key| keyspaces.flushed_up_to(key, version));
        (0..self.segments.len()).flat_map(|segment| self.change(segment, usage, flush)).collect()
    }

    /// Applies `change` to a segment's system keys, and accounts for their memory.
    #[inline(never)]
    pub(super) fn change_system<R>(
        &mut self,
        segment: usize,
        usage: &mut Usage,
        change: impl FnOnce(&mut Segment) -> R,
    ) -> R {
        let system = self.system.get_or_insert_default();
        let segment = &mut self.segments[segment];
        let part = segment.system.get_or_insert_with(|| Box::new(Segment::new(&self.hash, segment.depth)));
        usage.system_bytes -= part.usage().bytes();
        let result = change(part);
        usage.system_bytes += part.usage().bytes();
        system.earliest = system.earliest.into_iter().chain([part.earliest]).min();
        result
    }

    /// Removes the expired records of one segment. Also returns the number of records examined.
    pub(crate) fn sweep_system(&mut self, now: UnixMs, usage: &mut Usage) -> Option<(usize, Vec<Packed>)> {
        let is_due = |earliest: UnixMs| earliest.saturating_add(SWEEP_DELAY_MS) <= now;
        let system = self.system.as_mut().filter(|system| system.earliest.is_some_and(is_due))?;
        let parts =
            self.segments.iter().enumerate().filter_map(|(n, segment)| Some((segment.system.as_ref()?.earliest, n)));
        let first = parts.min();
        system.earliest = first.map(|(earliest, _)| earliest);
        let (_, segment) = first.filter(|(earliest, _)| is_due(*earliest))?;
        Some(self.change_system(segment, usage, |part| (part.len(), part.sweep(now, usize::MAX))))
    }

    /// Removes the system keys for the caller to free.
    pub(crate) fn take_system_keys(&mut self, usage: &mut Usage) -> Vec<Segment> {
        self.system = None;
        usage.system_bytes -= self.segments.iter().map(Segment::system_bytes).sum::<usize>();
        self.segments.iter_mut().filter_map(|segment| Some(*segment.system.take()?)).collect()
    }
}
