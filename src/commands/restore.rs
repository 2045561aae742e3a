//! The operation that stores a collection from its Trellis payload, for `RESTORE` and for copies between partitions.

use bytes::Bytes;

use super::restore_part::{self, BAD_FORMAT};
use super::store::{Access, Transaction};
use super::strings::BUSY_KEY;
use super::{Command, ErrorText, MALFORMED, generic, is};
use crate::base::database;
use crate::base::formats::Formats;
use crate::base::notify::Classes;
use crate::base::op::{Expiry, Op, SetReply, When};
use crate::protocol::record::{decode, encode};
use crate::protocol::resp::writer::ReplyWriter;
use crate::protocol::{dump, rdb};
use crate::types::stream::producers;
use crate::types::{is_valid, shift_times};

pub(super) const BAD_PAYLOAD: &str = "ERR DUMP payload version or checksum are wrong";

/// `options payload`
pub(super) const RESTORE: Command = Command::generic("trellis.restore", 3, |tx, args, out| run(tx, args, false, out))
    .flags("write denyoom", "")
    .extended_if(is_extended)
    .equivalent(&["restore"]);
/// The same for a payload that a node has produced. It skips the validation.
pub(super) const IMPORT: Command = Command::generic("trellis.import", 3, |tx, args, out| run(tx, args, true, out))
    .flags("write denyoom", "")
    .extended_if(is_extended);

/// These mean the same as in `OpKind::Set`.
type Options = (Expiry, When, SetReply);

/// Returns true for a payload that release 0.3.0 cannot store.
fn is_extended(args: &[&[u8]]) -> bool {
    dump::collection_type(args[2]).is_some_and(|kind| Formats::of_type(kind).contains(Formats::V6))
        || dump::unpack_collection(args[2]).is_some_and(producers::are_used)
}

pub(crate) fn op(key: Bytes, options: Options, payload: &[u8]) -> Op {
    Op { key, ..generic::build(0, true, &[b""], &[RESTORE.name.as_bytes(), &encode(&options), payload]) }
}

/// Replaces a key with a collection, or a part of one, that a node has packed.
pub(crate) fn import(key: Bytes, expiry: Expiry, payload: &[u8]) -> Op {
    let options: Options = (expiry, When::Always, SetReply::Done);
    Op { key, ..generic::build(0, true, &[b""], &[IMPORT.name.as_bytes(), &encode(&options), payload]) }
}

/// Returns true for the result of [`op`]. It uses only its own key, so native clients may send it. The value size limit
/// does not apply, because a collection can grow beyond it.
pub(crate) fn is_op(op: &Op) -> bool {
    generic::name(op) == Some(RESTORE.name.as_bytes()) && generic::other_keys(&op.value).next().is_none()
}

/// Returns true for a native client's `RESTORE` of a collection.
pub(crate) fn is_command(args: &[Bytes]) -> bool {
    let is_collection = |payload: &[u8]| dump::collection_type(payload).is_some() || rdb::is_collection(payload);
    matches!(args, [name, _, _, payload, ..] if is(database::split(name).1, "restore") && is_collection(payload))
}

/// Converts a payload of Redis or Valkey to one of Trellis. Returns `None` for any other payload.
pub(crate) fn convert(payload: &[u8], value_bytes_max: usize) -> Result<Option<Bytes>, ErrorText> {
    let Some(value) = rdb::decode_dump(payload, value_bytes_max as u64) else { return Ok(None) };
    let reason = match value {
        Ok(rdb::Value::String(value)) if value.len() <= value_bytes_max => return Ok(Some(dump::pack(&value, 0))),
        Ok(rdb::Value::String(_)) => format!("the string exceeds the limit of {value_bytes_max} bytes"),
        Ok(rdb::Value::Collection(payload, _)) => return Ok(Some(payload)),
        Ok(rdb::Value::Empty) => return Err(BAD_FORMAT.into()),
        Ok(rdb::Value::Unsupported(reason)) => reason,
        Err(error) => error.to_string(),
    };
    Err(format!("{BAD_FORMAT}: {reason}").into())
}

fn run(tx: &mut dyn Transaction, args: &[&[u8]], is_trusted: bool, out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (expiry, when, answer): Options = decode(args[1]).ok_or(MALFORMED)?;
    let expires_at = if let Expiry::Until(at) = expiry { Some(tx.deadline(at)) } else { None };
    if let Some(part) = dump::Part::unpack(args[2]) {
        let options = restore_part::Options { replaces: when == When::Always, expires_at, is_trusted };
        return restore_part::run(tx, part, &options).map(|()| out.ok());
    }

    let existed = tx.get(Access::Update).is_some();
    let stores = !existed || when == When::Always;
    if stores {
        // Validation searches the collection, which takes linear time while it is encoded.
        let mut collection = dump::unpack_collection(args[2]).ok_or(BAD_PAYLOAD)?.to_collection();
        if !is_trusted && !is_valid(collection.view()) {
            return Err(BAD_FORMAT.into());
        } else if answer == SetReply::Restored {
            shift_times(&mut collection.edit(None), -tx.wall().0);
        }

        tx.put_collection(&collection, expires_at)?;
        if expires_at.is_none_or(|at| at > tx.now()) {
            notify(tx, answer, existed);
        } else if existed {
            tx.notify(Classes::GENERIC, "del");
        }
    }

    match answer {
        SetReply::Restored if stores => out.ok(),
        SetReply::Restored => return Err(BUSY_KEY.into()),
        _ => out.int(stores),
    }
    Ok(())
}

pub(super) fn notify(tx: &mut dyn Transaction, answer: SetReply, existed: bool) {
    if existed {
        // Redis deletes the destination first, so it is always new.
        tx.notify(Classes::NEW, "new");
    }
    let event = match answer {
        SetReply::Copied => "copy_to",
        SetReply::Moved => "rename_to",
        _ => "restore",
    };
    tx.notify(Classes::GENERIC, event);
}
