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
                    let EntryRef { version, body: BodyRef::Live { value, deadline, marks } } = entry else {
                        return None;
                    };
                    let Encoding::Collection(kind) = marks.encoding() else { return None };
                    self.edits.extend_from_slice(value);
                    if checksum.is_some() || self.edits.len() >= PART_BYTES {
                        let is_first = std::mem::take(&mut self.is_first);
                        let edits = &std::mem::take(&mut self.edits);
                        let payload = Part { is_first, checksum, edits, wall }.pack(kind);
                        let key = Bytes::copy_from_slice(key);
                        let expires_at = deadline.map(|at| wall.to_wall(at));
                        self.ready.push_back(CollectionPart {
                            key,
                            version,
                            expires_at,
                            payload,
                            lens,
                            is_last: checksum.is_some(),
                        });
                        self.outline = checksum.is_none().then_some(lens);
                    }
                }
                _ => others.extend_from_slice(&before[..before.len() - page.len()]),
            }
        }
        Some(others)
    }

    pub(super) fn take(&mut self) -> Option<CollectionPart> {
        self.ready.pop_front().inspect(|part| self.is_within_collection = !part.is_last)
    }
}
