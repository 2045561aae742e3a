//! The internal commands that carry causal requests. A causal keyspace intercepts them; elsewhere they fail.

use super::{Command, generic};
use crate::base::op::Op;
use crate::protocol::causal::Request;
use crate::protocol::record::{decode, encode};

const NOT_CAUSAL: &str = "NOTCAUSAL the key is not in a causal keyspace";

pub(super) const GET: Command =
    Command::generic("trellis.causal.get", 2, |_, _, _| Err(NOT_CAUSAL.into())).equivalent(&["get"]);
pub(super) const PUT: Command = Command::generic("trellis.causal.put", 2, |_, _, _| Err(NOT_CAUSAL.into()))
    .flags("write denyoom", "")
    .equivalent(&["set"]);
pub(super) const DELETE: Command = Command::generic("trellis.causal.delete", 2, |_, _, _| Err(NOT_CAUSAL.into()))
    .flags("write", "")
    .equivalent(&["del"]);

fn command(request: &Request) -> &'static Command {
    match request {
        Request::Get { .. } => &GET,
        Request::Put { .. } => &PUT,
        Request::Delete { .. } => &DELETE,
    }
}

/// Returns true for the result of [`Request::op`]. It uses only its own key, so native clients may send it.
pub(crate) fn is_op(op: &Op) -> bool {
    generic::name(op).is_some_and(|name| name.starts_with(b"trellis.causal."))
        && generic::other_keys(&op.value).next().is_none()
}

/// Decodes the result of [`Request::op`]. The request must match the command, because permissions were checked against
/// that.
pub(crate) fn request(op: &Op) -> Option<Request> {
    if is_op(op) {
        decode(generic::only_argument(op)?).filter(|request| generic::calls(op, command(request)))
    } else {
        None
    }
}

impl Request {
    /// Builds the operation. Its reply is a bulk string for [`Reply::decode`].
    pub fn op(&self, database: u8, key: &[u8]) -> Op {
        let command = command(self);
        generic::build(database, command.writes(), &[key], &[command.name.as_bytes(), &encode(self)])
    }
}
