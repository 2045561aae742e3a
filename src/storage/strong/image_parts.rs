//! Passes the large collections in a copy of a shard on part by part, so that `trellis-cli` never holds one whole.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::wall::WallOffset;
use crate::protocol::delta::{Delta, DeltaChange};
use crate::protocol::dump::{CollectionPart, PART_BYTES, Part};
use crate::protocol::journal::Change;
use crate::types::collection::SECTIONS_MAX;

#[derive(Default)]
pub(super) struct PassedParts {
    /// The section lengths of the collection whose parts are arriving.
    outline: Option<[usize; SECTIONS_MAX]>,
    is_first: bool,
    edits: Vec<u8>,
    ready: VecDeque<CollectionPart>,
    /// Some parts of a collection have been taken, but not the last.
    pub(super) is_within_collection: bool,
}

impl PassedParts {
    /// Takes the parts of outlined collections out of a page, and returns the other changes.
    pub(super) fn extract(&mut self, mut page: &[u8], wall: WallOffset) -> Option<Vec<u8>> {
        let mut others = Vec::new();
        while !page.is_empty() {
            let before = page;
            match (Change::take(&mut page)?, self.outline) {
                (Change::Entry { entry, .. }, _)
                    if let Some(Delta { change: DeltaChange::Outline(lens), .. }) = Delta::of(entry) =>
                {
                    self.outline = Some(lens);
                    self.is_first = true;
                }
                (Change::Part { key, entry, checksum }, Some(lens)) => {
                    self.add_part(key, entry, checksum, lens, wall)?
                }
                _ => others.extend_from_slice(&before[..before.len() - page.len()]),
            }
        }
        Some(others)
    }

    /// Collects a part's edits, and queues them once they fill a part of a backup. Only the last part has a checksum.
    fn add_part(
        &mut self,
        key: &[u8],
        entry: EntryRef<'_>,
        checksum: Option<u64>,
        lens: [usize; SECTIONS_MAX],
        wall: WallOffset,
    ) -> Option<()> {
        let BodyRef::Live { value, deadline, marks } = entry.body else { return None };
        let Encoding::Collection(kind) = marks.encoding() else { return None };

        self.edits.extend_from_slice(value);
        let is_last = checksum.is_some();
        if !is_last && self.edits.len() < PART_BYTES {
            return Some(());
        }

        let is_first = std::mem::take(&mut self.is_first);
        let edits = std::mem::take(&mut self.edits);
        self.ready.push_back(CollectionPart {
            key: Bytes::copy_from_slice(key),
            version: entry.version,
            expires_at: deadline.map(|at| wall.to_wall(at)),
            payload: Part { is_first, checksum, edits: &edits, wall }.pack(kind),
            lens,
            is_last,
        });
        if is_last {
            self.outline = None;
        }
        Some(())
    }

    pub(super) fn take(&mut self) -> Option<CollectionPart> {
        let part = self.ready.pop_front()?;
        self.is_within_collection = !part.is_last;
        Some(part)
    }
}
