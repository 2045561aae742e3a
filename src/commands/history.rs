//! The internal commands that carry history requests. A keyspace with history intercepts them; elsewhere they fail.

use super::{Command, generic};
use crate::base::op::Op;
use crate::protocol::history::{NO_HISTORY, Request};
use crate::protocol::record::{decode, encode};

pub(super) const READ: Command =
    Command::generic("trellis.history.read", 2, |_, _, _| Err(NO_HISTORY.into())).equivalent(&["get"]);
pub(super) const SET: Command = Command::generic("trellis.history.set", 2, |_, _, _| Err(NO_HISTORY.into()))
    .flags("write denyoom", "")
    .equivalent(&["set"]);
pub(super) const DELETE: Command = Command::generic("trellis.history.delete", 2, |_, _, _| Err(NO_HISTORY.into()))
    .flags("write", "")
    .equivalent(&["del"]);

fn command(request: &Request) -> &'static Command {
    match request {
        Request::List { .. } | Request::Read(_) => &READ,
        Request::Write(write) if write.value.is_some() => &SET,
        Request::Write(_) => &DELETE,
    }
}

pub(crate) fn op(database: u8, key: &[u8], request: &Request) -> Op {
    let command = command(request);
    generic::build(database, command.writes(), &[key], &[command.name.as_bytes(), &encode(request)])
}

/// Returns true for the result of [`op`]. It uses only its own key, so native clients may send it.
pub(crate) fn is_op(op: &Op) -> bool {
    generic::name(op).is_some_and(|name| name.starts_with(b"trellis.history."))
        && generic::other_keys(&op.value).next().is_none()
}

/// Decodes the result of [`op`]. The request must match the command, because permissions were checked against that.
pub(crate) fn request(op: &Op) -> Option<Request> {
    if is_op(op) {
        decode(generic::only_argument(op)?).filter(|request| generic::calls(op, command(request)))
    } else {
        None
    }
}
