//! The internal commands that carry history requests. A keyspace with history intercepts them; elsewhere they fail.

use super::{Command, generic};
use crate::base::op::Op;
use crate::protocol::history::{NO_HISTORY, Request};
use crate::protocol::record::{decode, encode};

const PREFIX: &[u8] = b"trellis.history.";
pub(super) const READ: Command = intercepted("trellis.history.read", "", &["get"]);
pub(super) const SET: Command = intercepted("trellis.history.set", "write denyoom", &["set"]);
pub(super) const DELETE: Command = intercepted("trellis.history.delete", "write", &["del"]);

const fn intercepted(name: &'static str, flags: &'static str, equivalent: &'static [&'static str]) -> Command {
    Command::generic(name, 2, |_, _, _| Err(NO_HISTORY.into())).flags(flags, "").equivalent(equivalent)
}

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
    generic::is_internal(op, PREFIX)
}

/// Decodes the result of [`op`]. The request must match the command, because permissions were checked against that.
pub(crate) fn request(op: &Op) -> Option<Request> {
    generic::internal_argument(op, PREFIX).and_then(decode).filter(|request| generic::calls(op, command(request)))
}
