//! Changes strings in place, and records the changes as deltas.

use bytes::Bytes;

use crate::base::counters::Counter;
use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::FRAME_BYTES_MAX;
use crate::base::metadata::ItemMetadata;
use crate::base::size;
use crate::base::system_key::is_system;
use crate::protocol::delta::{Delta, DeltaChange};
use crate::protocol::patch::{self, Splice};
use crate::storage::store::{OutOfMemory, Store, Target};
use crate::storage::table::{ContentBody, Header, PackedRef, Value};
use crate::storage::write::{Mutated, Write, delta_record};

/// A shorter string is always replicated and logged whole.
const DELTA_BYTES_MIN: usize = 256;

/// Decodes splices, if they turn a string of `old_len` bytes into one of `len` bytes.
fn checked_patch(splices: &[u8], old_len: usize, len: usize, marks: ItemMetadata) -> Option<Vec<Splice<'_>>> {
    let patch = patch::decode(splices, FRAME_BYTES_MAX)?;
    (patch::len_after(old_len, &patch) == len && len <= FRAME_BYTES_MAX && marks.encoding() == Encoding::String)
        .then_some(patch)
}

impl Store {
    fn records_delta_of(&self, len: usize) -> bool {
        self.policy.has_string_deltas && self.records_changes() && len >= DELTA_BYTES_MIN
    }

    /// Returns true if a change from `base` to a string of `len` bytes is recorded as a delta.
    pub(in crate::storage) fn uses_delta(&self, base: PackedRef<'_>, len: usize) -> bool {
        let is_string = base.collection_type().is_none() && !base.is_cold();
        self.records_delta_of(len) && is_string && !is_system(base.key())
    }

    /// Patches a string as this node's own write. An absent key counts as empty. An expiry time in the past deletes it.
    pub(in crate::storage) fn write_patch(
        &mut self,
        Target { table, key, now }: Target<'_>,
        patch: &[Splice<'_>],
        deadline: Option<UnixMs>,
        marks: ItemMetadata,
        mutated: Mutated<'_>,
    ) -> Result<Version, OutOfMemory> {
        if deadline.is_some_and(|deadline| deadline <= now) {
            return Ok(self.remove(Target { table, key, now }, mutated));
        }

        let old = self.locate(table, key, now, false).and_then(|at| self.data.tables[table].at(at));
        let old_len = old.map_or(0, |old| old.value().len());
        let len = patch::len_after(old_len, patch);
        let base = match old {
            Some(old) => self.uses_delta(old, len).then(|| old.version()),
            // The delta of a new string omits its padding.
            None => self.records_delta_of(len.saturating_sub(patch::inserted_bytes(patch))).then_some(Version::ZERO),
        };

        // A large string changes in place, and a small one is replaced.
        let is_in_place = old.and_then(PackedRef::shared).is_some();
        let growth = size::allocation(len).saturating_sub(size::allocation(old_len));
        // Padding can be far larger than the command, so it is checked before it is allocated.
        if !self.admits_growth(Target { table, key, now }, growth) {
            self.counters.inc(Counter::OutOfMemory);
            return Err(OutOfMemory);
        }

        let copy =
            (!is_in_place).then(|| patch::apply(Bytes::copy_from_slice(old.map_or(&[], PackedRef::value)), patch));
        let body = copy.as_ref().map(|copy| ContentBody::Live { value: Value::Owned(copy), deadline, marks });
        if !body
            .map_or_else(|| growth == 0 || self.may_grow(table, key, growth), |body| self.has_room(table, key, body))
        {
            self.counters.inc(Counter::OutOfMemory);
            return Err(OutOfMemory);
        }

        self.frequencies.record(key.hash, now);
        let version = self.hlc.stamp(now, self.data.tables[table].version(key).unwrap_or_default());
        let encode =
            |base| Delta { base, change: DeltaChange::Patch { splices: &patch::encode(patch), len, marks } }.encode();
        let delta = base.map(encode);
        let record = delta.as_ref().map(|delta| delta_record(delta, deadline));

        let write = Write::command(table, key, mutated).logged_as(record.as_ref());
        match body {
            Some(body) => self.insert_versioned(write, body, version),
            None => self.patch_versioned(write, patch, Header { version, deadline, marks }),
        }
        Ok(version)
    }

    /// Applies a patch from another node or the log. Returns `None`, and changes nothing, if it does not fit.
    pub(super) fn apply_patch(&mut self, write: Write<'_>, delta: Delta<'_>, entry: EntryRef<'_>) -> Option<()> {
        let (DeltaChange::Patch { splices, len, marks }, BodyRef::Live { deadline, .. }) = (delta.change, entry.body)
        else {
            return None;
        };
        if delta.base == Version::ZERO {
            let value = patch::apply(Bytes::new(), &checked_patch(splices, 0, len, marks)?);
            self.insert_versioned(
                write,
                ContentBody::Live { value: Value::Owned(&value), deadline, marks },
                entry.version,
            );
            return Some(());
        }
        let old = self.data.tables[write.table].peek(write.key).filter(|old| old.collection_type().is_none())?;
        let patch = checked_patch(splices, old.value().len(), len, marks)?;
        let is_ignored = injected_bug!(IgnoredPatch) && old.value().len() == len;
        self.patch_versioned(
            write,
            if is_ignored { &[] } else { &patch },
            Header { version: entry.version, deadline, marks },
        );
        Some(())
    }

    fn patch_versioned(&mut self, write: Write<'_>, patch: &[Splice<'_>], header: Header) {
        let table = write.table;
        let key = write.key;
        let stamp_changed = self.data.patch(write, patch, header);
        self.finish_insert(table, key, stamp_changed);
    }
}
