//! Copies a huge value to a key of another partition without sending it, if one store has both keys.
//!
//! The source is no declared key of these operations. Its transaction has locked it, and commits the copy first.

use bytes::Bytes;

use super::store::{Access, Transaction};
use super::{Command, ErrorText, MALFORMED, generic, restore};
use crate::base::hlc::Version;
use crate::base::op::{Op, SetReply, When};
use crate::protocol::record::{decode, encode};
use crate::protocol::resp::writer::ReplyWriter;

/// `source version`. Replies 1 if the store has that value.
pub(super) const PROBE: Command = Command::generic("trellis.hasvalue", 3, run_probe).flags("readonly", "");
/// `source version options`. Replies 1 if it has stored that value.
pub(super) const COPY: Command = Command::generic("trellis.copyvalue", 4, run_copy).flags("write", "");

pub(crate) fn probe(target: Bytes, source: &[u8], version: Version) -> Op {
    Op { key: target, ..generic::build(0, false, &[b""], &[PROBE.name.as_bytes(), source, &encode(&version)]) }
}

/// `when` and `answer` mean the same as in `OpKind::Set`.
pub(crate) fn copy(target: Bytes, source: &[u8], version: Version, when: When, answer: SetReply) -> Op {
    let args = [COPY.name.as_bytes(), source, &encode(&version), &encode(&(when, answer))];
    Op { key: target, ..generic::build(0, true, &[b""], &args) }
}

/// The stored key and version that an operation copies, if it is a [`copy`].
pub(crate) fn source(op: &Op) -> Option<(&[u8], Version)> {
    let mut args = generic::args(op)?;
    args.next().filter(|name| *name == COPY.name.as_bytes())?;
    Some((args.next()?, decode(args.next()?)?))
}

fn run_probe(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    out.int(tx.has_version(args[1], decode(args[2]).ok_or(MALFORMED)?));
    Ok(())
}

fn run_copy(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (when, answer): (When, SetReply) = decode(args[3]).ok_or(MALFORMED)?;
    let existed = tx.get(Access::Update).is_some();
    let stores = !existed || when == When::Always;
    if stores {
        tx.put_version(args[1], decode(args[2]).ok_or(MALFORMED)?)?;
        restore::notify(tx, answer, existed);
    }
    out.int(stores);
    Ok(())
}
