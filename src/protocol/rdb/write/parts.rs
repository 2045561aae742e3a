//! Writes a collection as its parts arrive. A type whose encoding needs all of the collection is assembled first.

use std::io::{Error, Result, Write};

use super::{DAMAGED, HASH, Head, LIST, SET, SORTED_SET, Writer, Written};
use crate::base::hlc::UnixMs;
use crate::protocol::dump::{CollectionPart, Part};
use crate::types::collection::dict::{self, LARGE};
use crate::types::collection::{Collection, CollectionType, Edit, SECTIONS_MAX};
use crate::types::sorted_set::{BY_SCORE, decode_order_key};
use crate::types::{list, shift_times};

/// The RDB type of a collection that has all its elements in one section, and that section.
fn plain_layout(kind: CollectionType, lens: &[usize; SECTIONS_MAX]) -> Option<(u8, usize)> {
    let (rdb_type, section) = match kind {
        CollectionType::List => (LIST, list::ELEMENTS),
        CollectionType::Set => (SET, LARGE),
        // The later sections have the expiry times of fields.
        CollectionType::Hash if lens[LARGE + 1..].iter().all(|len| *len == 0) => (HASH, LARGE),
        CollectionType::SortedSet => (SORTED_SET, BY_SCORE),
        _ => return None,
    };
    (lens[section] > 0).then_some((rdb_type, section))
}

impl<W: Write> Writer<W> {
    /// Like [`Self::collection`], for one part. Returns a result with the last one. No other key may come between them.
    #[doc(hidden)]
    pub fn collection_part(&mut self, from: &CollectionPart, now: UnixMs) -> Result<Option<Written>> {
        let (kind, part) = Part::unpack(&from.payload).ok_or_else(|| Error::other(DAMAGED))?;
        let head = Head { key: &from.key, expires_at: from.expires_at };
        let Some((rdb_type, section)) = plain_layout(kind, &from.lens) else {
            return self.assemble_part(head, kind, &part, now);
        };

        if part.is_first {
            self.omitted_producers = false;
            self.key(Some(head), rdb_type)?;
            self.out.count(from.lens[section])?;
        }

        let mut edits = part.edits;
        for edit in std::iter::from_fn(|| Edit::take(&mut edits)).filter(|edit| edit.section == section) {
            for pair in edit.pairs() {
                match rdb_type {
                    LIST => self.out.string(pair.key),
                    SET => self.out.string(dict::unhashed(pair.key)),
                    HASH => self.out.string(dict::unhashed(pair.key)).and_then(|()| self.out.string(pair.value)),
                    _ => {
                        let (score, member) = decode_order_key(pair.key);
                        self.out.string(member).and_then(|()| self.out.bytes(&score.to_le_bytes()))
                    }
                }?;
            }
        }

        if edits.is_empty() { Ok(from.is_last.then_some(Written::Portable)) } else { Err(Error::other(DAMAGED)) }
    }

    fn assemble_part(
        &mut self,
        head: Head<'_>,
        kind: CollectionType,
        part: &Part<'_>,
        now: UnixMs,
    ) -> Result<Option<Written>> {
        let mut collection = self.assembled.take().unwrap_or_else(|| Collection::new(kind));
        let is_valid = collection.apply_encoded(part.edits).is_some();
        if !is_valid || part.checksum.is_some_and(|checksum| checksum != collection.view().checksum()) {
            return Err(Error::other(DAMAGED));
        } else if part.checksum.is_none() {
            self.assembled = Some(collection);
            return Ok(None);
        }
        shift_times(&mut collection.edit(None), part.wall.0);
        self.whole_collection(head, &collection, now).map(Some)
    }
}
