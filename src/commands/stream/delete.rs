//! `XDEL`, `XDELEX` and `XACKDEL`, and the ways in which a deletion treats consumer groups.

use crate::base::notify::Classes;
use crate::commands::sequence::at_least;
use crate::commands::store::{Access, Transaction};
use crate::commands::{ErrorText, SYNTAX, is};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::Stream;
use crate::types::collection::{CollectionRef, Editor};
use crate::types::stream::id::Id;
use crate::types::stream::{ENTRIES, GROUPS, Group, Header, entry_key};

/// Replies for one ID.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// What a deletion does about the groups that have yet to read or acknowledge an entry.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum References {
    /// `KEEPREF`: the entry stays in their pending lists.
    #[default]
    Keep,
    /// `DELREF`: it is removed from their pending lists.
    Delete,
    /// `ACKED`: it is not deleted.
    Respect,
}

impl References {
    pub(super) fn parse(arg: &[u8]) -> Option<Self> {
        let names = [("keepref", Self::Keep), ("delref", Self::Delete), ("acked", Self::Respect)];
        names.into_iter().find(|(name, _)| is(arg, name)).map(|(_, references)| references)
    }

    /// Prepares the deletion of an entry. Returns false if the entry must stay.
    pub(super) fn release(self, stream: &mut Editor<'_>, id: Id) -> bool {
        match self {
            Self::Keep => true,
            Self::Delete => {
                for index in 0..stream.section(GROUPS).len() {
                    let Group { number, last_id, entries_read, .. } =
                        Group::decode(stream.section(GROUPS).get(index).unwrap_or_default());
                    // Pending lists are found by number, and the name would borrow the stream.
                    Group { name: &[], number, last_id, entries_read }.remove_pending(stream, id);
                }
                true
            }
            Self::Respect => {
                let stream = stream.view();
                groups(stream).all(|group| id <= group.last_id && group.find_pending(stream, id).is_none())
            }
        }
    }
}

pub(super) fn groups(stream: CollectionRef<'_>) -> impl Iterator<Item = Group<'_>> {
    stream.section(GROUPS).iter().map(Group::decode)
}

/// Updates the counters, which were loaded before these entries were deleted.
fn record_deleted(stream: &mut Editor<'_>, header: Header, deleted: &[Id]) {
    if let Some(highest) = deleted.iter().max() {
        Header { max_deleted_id: header.max_deleted_id.max(*highest), ..header }.save(stream);
        stream.notify(Classes::STREAM, "xdel");
    }
}

/// `XDEL key id [id ...]`
pub(super) fn xdel(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let deleted = tx.update(Stream, |stream| {
        if stream.view().is_empty() {
            return Ok(0);
        }
        let mut ids = Id::parse_all(&args[2..])?;
        let header = Header::load(stream.view());
        ids.retain(|id| stream.delete(ENTRIES, &entry_key(*id)));
        record_deleted(stream, header, &ids);
        Ok(ids.len())
    })?;
    out.int(deleted);
    Ok(())
}

/// Parses `[KEEPREF|DELREF|ACKED] IDS count id...`, in either order.
fn parse_options<'a>(mut rest: &'a [&'a [u8]]) -> Result<(References, &'a [&'a [u8]]), ErrorText> {
    let mut references = None;
    let mut ids = None;
    while let Some(name) = rest.split_off_first() {
        if references.is_none()
            && let Some(named) = References::parse(name)
        {
            references = Some(named);
        } else if is(name, "ids")
            && let Some(count) = rest.split_off_first()
        {
            let count = at_least(count, 1, "ERR Number of IDs must be a positive integer")?;
            ids = Some(rest.split_off(..count).ok_or("ERR The `numids` parameter must match the number of arguments")?);
        } else {
            return Err(SYNTAX.into());
        }
    }
    Ok((references.unwrap_or_default(), ids.ok_or(SYNTAX)?))
}

/// `XDELEX key options...`
pub(super) fn xdelex(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    delete_each(tx, None, &args[2..], out)
}

/// `XACKDEL key group options...`
pub(super) fn xackdel(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    // Redis counts the lookup as a read.
    tx.read(Stream, Access::Read)?;
    delete_each(tx, Some(args[2]), &args[3..], out)
}

/// Deletes entries and reports on each. With a group, takes only its pending entries, and acknowledges them.
fn delete_each(
    tx: &mut dyn Transaction,
    group_name: Option<&[u8]>,
    options: &[&[u8]],
    out: &mut ReplyWriter<'_>,
) -> Result<(), ErrorText> {
    tx.update(Stream, |stream| {
        let (references, ids) = parse_options(options)?;
        let group = group_name.and_then(|name| Group::find(stream.view(), name));

        out.array(ids.len());
        if stream.view().is_empty() || group_name.is_some() && group.is_none() {
            for _ in ids {
                out.int(NOT_FOUND);
            }
            return Ok(());
        }

        let header = Header::load(stream.view());
        let mut deleted = Vec::new();
        for id in Id::parse_all(ids)? {
            out.int(if group.is_some_and(|group| !group.remove_pending(stream, id)) {
                NOT_FOUND
            } else if !references.release(stream, id) {
                STILL_NEEDED
            } else if stream.delete(ENTRIES, &entry_key(id)) {
                deleted.push(id);
                DELETED
            } else {
                group.map_or(NOT_FOUND, |_| DELETED)
            });
        }

        record_deleted(stream, header, &deleted);
        Ok(())
    })
}
