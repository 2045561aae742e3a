//! `XGROUP`, which creates and removes groups and consumers.

use crate::base::notify::Classes;
use crate::base::number::c_text;
use crate::commands::store::Transaction;
use crate::commands::{ErrorText, integer, is};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::Stream;
use crate::types::collection::Editor;
use crate::types::stream::id::Id;
use crate::types::stream::{
    CONSUMER_NAMES, CONSUMER_PENDING, CONSUMERS, GROUP_PENDING, GROUPS, Group, Header, assign_number, open_consumer,
    owned_by,
};

const KEY_REQUIRED: &str = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to \
                            use the MKSTREAM option to create an empty stream automatically.";
/// Longest part of an argument that an error quotes.
const QUOTED_BYTES_MAX: usize = 1_024;

pub(super) fn quoted(arg: &[u8]) -> String {
    format!("'{}'", String::from_utf8_lossy(c_text(arg, QUOTED_BYTES_MAX)))
}

pub(super) fn no_key_or_group(key: &[u8], group: &[u8]) -> String {
    format!("NOGROUP No such key {} or consumer group {}", quoted(key), quoted(group))
}

pub(super) fn no_group(key: &[u8], group: &[u8]) -> ErrorText {
    format!("NOGROUP No such consumer group {} for key name {}", quoted(group), quoted(key)).into()
}

pub(super) fn subcommand_syntax(args: &[&[u8]]) -> ErrorText {
    let container = String::from_utf8_lossy(args[0]).to_uppercase();
    format!("ERR unknown subcommand or wrong number of arguments for {}. Try {container} HELP.", quoted(args[1])).into()
}

fn require_key(stream: &Editor<'_>) -> Result<(), ErrorText> {
    if stream.view().is_empty() { Err(KEY_REQUIRED.into()) } else { Ok(()) }
}

fn require_group<'a>(stream: &Editor<'_>, args: &[&'a [u8]]) -> Result<Group<'a>, ErrorText> {
    require_key(stream)?;
    Group::find(stream.view(), args[3]).ok_or_else(|| no_group(args[2], args[3]))
}

fn remove_owned(stream: &mut Editor<'_>, sections: [usize; 2], owner: u64) {
    for section in sections {
        stream.remove(section, owned_by(stream.section(section), owner));
    }
}

/// Parses `MKSTREAM` and `ENTRIESREAD`.
fn options(args: &[&[u8]]) -> Result<(bool, Option<u64>), ErrorText> {
    let mut rest = args[5..].iter();
    let mut make_stream = false;
    let mut entries_read = None;
    while let Some(name) = rest.next() {
        if is(name, "mkstream") && is(args[1], "create") {
            make_stream = true;
        } else if is(name, "entriesread")
            && let Some(value) = rest.next()
        {
            entries_read = match integer(value)? {
                ..-1 => return Err("ERR value for ENTRIESREAD must be positive or -1".into()),
                count => u64::try_from(count).ok(),
            };
        } else {
            return Err(subcommand_syntax(args));
        }
    }
    Ok((make_stream, entries_read))
}

/// `XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD count]`
pub(super) fn create(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (make_stream, entries_read) = options(args)?;
    tx.update(Stream, |stream| {
        if !make_stream {
            require_key(stream)?;
        }
        if args.len() > 8 {
            return Err(subcommand_syntax(args));
        }
        let last_id = if args[4] == b"$" { Header::load(stream.view()).last_id } else { Id::parse(args[4])? };
        if Group::find(stream.view(), args[3]).is_some() {
            return Err("BUSYGROUP Consumer Group name already exists".into());
        }
        Group { name: args[3], number: assign_number(stream), last_id, entries_read }.save(stream);
        stream.notify(Classes::STREAM, "xgroup-create");
        out.ok();
        Ok(())
    })
}

/// `XGROUP SETID key group id|$ [ENTRIESREAD count]`
pub(super) fn set_id(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (_, entries_read) = options(args)?;
    tx.update(Stream, |stream| {
        let group = require_group(stream, args)?;
        if args.len() > 7 {
            return Err(subcommand_syntax(args));
        }
        let last_id = if args[4] == b"$" { Header::load(stream.view()).last_id } else { Id::parse_bound(args[4], 0)? };
        Group { last_id, entries_read, ..group }.save(stream);
        stream.notify(Classes::STREAM, "xgroup-setid");
        out.ok();
        Ok(())
    })
}

/// `XGROUP DESTROY key group`
pub(super) fn destroy(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let destroyed = tx.update(Stream, |stream| {
        require_key(stream)?;
        let Some(group) = Group::find(stream.view(), args[3]) else { return Ok(0) };
        let consumers: Vec<u64> = group.consumers(stream.view()).map(|consumer| consumer.number).collect();
        for consumer in consumers {
            remove_owned(stream, [CONSUMER_NAMES, CONSUMER_PENDING], consumer);
        }
        remove_owned(stream, [CONSUMERS, GROUP_PENDING], group.number);
        stream.delete(GROUPS, group.name);
        stream.notify(Classes::STREAM, "xgroup-destroy");
        Ok(1)
    })?;
    out.int(destroyed);
    Ok(())
}

/// `XGROUP CREATECONSUMER key group consumer`
pub(super) fn create_consumer(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
) -> Result<(), ErrorText> {
    let now = tx.now();
    tx.update(Stream, |stream| {
        let group = require_group(stream, args)?;
        out.int(group.consumer(stream.view(), args[4]).is_none());
        open_consumer(stream, group, args[4], now);
        Ok(())
    })
}

/// `XGROUP DELCONSUMER key group consumer`
pub(super) fn delete_consumer(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
) -> Result<(), ErrorText> {
    let pending = tx.update(Stream, |stream| {
        let group = require_group(stream, args)?;
        let Some(consumer) = group.consumer(stream.view(), args[4]) else { return Ok(0) };
        let pending: Vec<_> = group.pending(stream.view(), Some(consumer.number), Id::ZERO).collect();
        remove_owned(stream, [CONSUMER_NAMES, CONSUMER_PENDING], consumer.number);
        for entry in &pending {
            group.remove_pending(stream, entry.id);
        }
        stream.delete(CONSUMERS, &group.consumer_key(consumer.name));
        stream.notify(Classes::STREAM, "xgroup-delconsumer");
        Ok(pending.len())
    })?;
    out.int(pending);
    Ok(())
}
