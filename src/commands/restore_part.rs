//! Restores a collection in parts, so that no request or log entry has to hold all of it.
//!
//! Each part is an ordinary edit of the key. Until the last one, the collection is marked as incomplete, and commands
//! refuse it. Repeating a part has no effect.

use super::ErrorText;
use super::store::{Access, Transaction};
use super::strings::BUSY_KEY;
use crate::base::hlc::UnixMs;
use crate::protocol::dump::Part;
use crate::types::collection::{Collection, CollectionType, Edit, Editor, INCOMPLETE, PACKED_BYTES_MAX};
use crate::types::{is_valid, shift_times};

pub(super) const BAD_FORMAT: &str = "ERR Bad data format";
pub(crate) const IS_INCOMPLETE: &str = "LOADING the key is being restored, nothing was done";

/// How a part is stored.
pub(super) struct Options {
    pub(super) replaces: bool,
    pub(crate) expires_at: Option<UnixMs>,
    /// The parts come from a node, so the result needs no validation.
    pub(super) is_trusted: bool,
}

pub(super) fn run(
    tx: &mut dyn Transaction,
    (kind, part): (CollectionType, Part<'_>),
    options: &Options,
) -> Result<(), ErrorText> {
    let is_resumable = tx.incomplete_type().is_some();
    if !is_resumable && tx.get(Access::Update).is_some() && !(part.is_first && options.replaces) {
        return Err(BUSY_KEY.into());
    } else if part.is_first {
        let mut empty = Collection::new(kind);
        // Only a large collection is checked for the mark, so the mark alone must make it one.
        empty.edit(None).push(INCOMPLETE, b"", &[0; 2 * PACKED_BYTES_MAX]);
        tx.put_collection(&empty, None)?;
    } else if tx.incomplete_type() != Some(kind) {
        return Err("ERR the earlier parts of the collection are missing, nothing was done".into());
    }

    // The parts of a conversion stay in their cluster.
    let shift_ms =
        if part.checksum.is_none() || options.is_trusted { 0 } else { part.wall.0.saturating_sub(tx.wall().0) };
    let mut is_appended = false;
    tx.update_incomplete(kind, &mut |editor| {
        is_appended = append(editor, &part, options.is_trusted).map(|()| shift_times(editor, shift_ms)).is_some();
    })?;

    if !is_appended {
        tx.delete();
        return Err(BAD_FORMAT.into());
    } else if part.checksum.is_some() && options.expires_at.is_some() {
        tx.set_expiry(options.expires_at);
    }
    Ok(())
}

/// Returns `None` if the part does not continue the collection, or completes an invalid one.
fn append(editor: &mut Editor<'_>, part: &Part<'_>, is_trusted: bool) -> Option<()> {
    let mut edits = part.edits;
    while !edits.is_empty() {
        let mut edit = Edit::take(&mut edits).filter(|edit| edit.section <= INCOMPLETE && edit.remove == 0)?;
        // The mark precedes the pairs of its section.
        edit.index = edit.index.checked_add(usize::from(edit.section == INCOMPLETE))?;
        match editor.section(edit.section).len() {
            len if len == edit.index => editor.apply(edit),
            len if edit.index.checked_add(edit.inserted)? <= len => {}
            _ => return None,
        }
    }
    let Some(checksum) = part.checksum else { return Some(()) };
    editor.remove(INCOMPLETE, 0..1);
    (editor.view().checksum() == checksum && (is_trusted || is_valid(editor.view()))).then_some(())
}
