//! Commands on the entries of a stream: `XLEN`, `XRANGE`, `XREVRANGE` and `XSETID`.

use crate::base::notify::Classes;
use crate::commands::store::{Access, Transaction};
use crate::commands::{ErrorText, SYNTAX, integer, is};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::Stream;
use crate::types::collection::{CollectionRef, Pair};
use crate::types::stream::id::Id;
use crate::types::stream::{ENTRIES, Header, entry_id, entry_key, fields, index_after};

pub(super) const NO_KEY: &str = "ERR no such key";

/// Parses a count. A negative one means 0.
pub(super) fn count_arg(arg: &[u8]) -> Result<usize, ErrorText> {
    Ok(usize::try_from(integer(arg)?).unwrap_or(0))
}

/// Writes an ID and its fields, which are null if the entry is deleted.
pub(super) fn write_entry(out: &mut ReplyWriter<'_>, stream: CollectionRef<'_>, id: Id, entry: Option<&[u8]>) {
    out.array(2);
    id.write(out);
    let Some(entry) = entry else { return out.null_array() };
    let strings = fields(stream, entry);
    out.array(strings.clone().count());
    for string in strings {
        out.bulk(string);
    }
}

pub(super) fn write_entries<'a>(
    out: &mut ReplyWriter<'_>,
    stream: CollectionRef<'_>,
    entries: impl ExactSizeIterator<Item = Pair<'a>>,
) {
    out.array(entries.len());
    for entry in entries {
        write_entry(out, stream, entry_id(entry), Some(entry.value));
    }
}

/// `XLEN key`
pub(super) fn xlen(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    out.int(tx.read(Stream, Access::Read)?.section(ENTRIES).len());
    Ok(())
}

/// `XRANGE key start end [COUNT count]` and `XREVRANGE key end start [COUNT count]`
pub(super) fn xrange(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let is_reverse = is(args[0], "xrevrange");
    let (start, end) = if is_reverse { (args[3], args[2]) } else { (args[2], args[3]) };
    let start = Id::parse_start(start)?;
    let end = Id::parse_end(end)?;
    let mut count = usize::MAX;
    for option in args[4..].chunks(2) {
        match option {
            [name, value] if is(name, "count") => count = count_arg(value)?,
            _ => return Err(SYNTAX.into()),
        }
    }
    let stream = tx.read(Stream, Access::Read)?;
    let entries = stream.section(ENTRIES);
    let entries = entries.range(entries.search(&entry_key(start)).0..index_after(entries, &entry_key(end)));
    if count == 0 && !stream.is_empty() {
        out.null_array();
    } else if is_reverse {
        write_entries(out, stream, entries.rev().take(count));
    } else {
        write_entries(out, stream, entries.take(count));
    }
    Ok(())
}

/// `XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]`
pub(super) fn xsetid(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let last_id = Id::parse(args[2])?;
    let mut added = None;
    let mut deleted = Id::ZERO;
    let at_least = |id: Id, name: &str| {
        if last_id < id { Err(format!("ERR The ID specified in XSETID is smaller than {name}")) } else { Ok(id) }
    };

    for option in args[3..].chunks(2) {
        match option {
            [name, value] if is(name, "entriesadded") => {
                added = Some(u64::try_from(integer(value)?).map_err(|_| "ERR entries_added must be positive")?);
            }
            [name, value] if is(name, "maxdeletedid") => {
                deleted = at_least(Id::parse(value)?, "the provided max_deleted_entry_id")?;
            }
            _ => return Err(SYNTAX.into()),
        }
    }

    tx.update(Stream, |stream| {
        if stream.view().is_empty() {
            return Err(NO_KEY.into());
        }

        let header = Header::load(stream.view());
        let entries = stream.section(ENTRIES);
        at_least(header.max_deleted_id, "current max_deleted_entry_id")?;
        at_least(entries.last().map_or(Id::ZERO, entry_id), "the target stream top item")?;
        let entries_added = added.unwrap_or(header.entries_added);
        if entries_added < entries.len() as u64 {
            return Err("ERR The entries_added specified in XSETID is smaller than the target stream length".into());
        }

        let max_deleted_id = if deleted == Id::ZERO { header.max_deleted_id } else { deleted };
        Header { last_id, max_deleted_id, entries_added, ..header }.save(stream);
        stream.notify(Classes::STREAM, "xsetid");
        out.ok();
        Ok(())
    })
}

impl Id {
    pub(super) fn write(self, out: &mut ReplyWriter<'_>) {
        let mut text = [b'-'; 41];
        let mut len = 0;
        let mut buffer = itoa::Buffer::new();
        for part in [self.ms(), self.sequence()] {
            let digits = buffer.format(part).as_bytes();
            text[len..][..digits.len()].copy_from_slice(digits);
            len += digits.len() + 1;
        }
        out.bulk(&text[..len - 1]);
    }
}
