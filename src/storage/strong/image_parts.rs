//! Streams large collections from a leader into a backup, so that `trellis-cli` never holds one whole.
//!
//! In the pages of a shard's copy (`copies.rs`), such a collection arrives as a header ([`DeltaChange::Outline`]) and
//! then as *fragments* ([`Change::Part`]), each with the encoded edits that insert some of its elements. This module
//! joins consecutive fragments into the *parts* that a backup stores ([`CollectionPart`]). A smaller collection has no
//! header, and its fragments stay in the page.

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
pub(super) struct CollectionStream {
    /// From the current collection's header: the number of pairs in each of its sections (its internal maps). `None`
    /// between collections.
    section_lens: Option<[usize; SECTIONS_MAX]>,
    /// No part of the current collection has been queued yet.
    is_first_part: bool,
    /// The fragments that will form the next part.
    edits: Vec<u8>,
    /// Complete parts that wait for [`Self::take`].
    ready: VecDeque<CollectionPart>,
    /// Some parts of a collection have been taken, but not the last.
    pub(super) is_within_collection: bool,
}

impl CollectionStream {
    /// Consumes the headers in a page and the fragments that follow them. Returns the other changes, still encoded, or
    /// `None` if the page is malformed.
    pub(super) fn extract(&mut self, mut page: &[u8], wall: WallOffset) -> Option<Vec<u8>> {
        let mut others = Vec::new();
        while !page.is_empty() {
            let before = page;
            match (Change::take(&mut page)?, self.section_lens) {
                (Change::Entry { entry, .. }, _)
                    if let Some(Delta { change: DeltaChange::Outline(lens), .. }) = Delta::of(entry) =>
                {
                    self.section_lens = Some(lens);
                    self.is_first_part = true;
                }
                (Change::Part { key, entry, checksum }, Some(lens)) => {
                    self.add_fragment(key, entry, checksum, lens, wall)?
                }
                _ => {
                    let change_bytes = before.len() - page.len();
                    others.extend_from_slice(&before[..change_bytes]);
                }
            }
        }
        Some(others)
    }

    /// Buffers a fragment, and queues a part once the buffer has [`PART_BYTES`] or the collection ends. Only the last
    /// fragment has a checksum. Returns `None` if the entry is not a collection.
    fn add_fragment(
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

        let is_first = std::mem::take(&mut self.is_first_part);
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
            self.section_lens = None;
        }
        Some(())
    }

    pub(super) fn take(&mut self) -> Option<CollectionPart> {
        let part = self.ready.pop_front()?;
        self.is_within_collection = !part.is_last;
        Some(part)
    }
}
