//! The internal commands that carry causal requests. A causal keyspace intercepts them; elsewhere they fail.

use super::{Command, generic};
use crate::base::op::Op;
use crate::protocol::causal::Request;
use crate::protocol::record::{decode, encode};

const NOT_CAUSAL: &str = "NOTCAUSAL the key is not in a causal keyspace";

const PREFIX: &[u8] = b"trellis.causal.";
pub(super) const GET: Command = intercepted("trellis.causal.get", "", &["get"]);
pub(super) const PUT: Command = intercepted("trellis.causal.put", "write denyoom", &["set"]);
pub(super) const DELETE: Command = intercepted("trellis.causal.delete", "write", &["del"]);

const fn intercepted(name: &'static str, flags: &'static str, equivalent: &'static [&'static str]) -> Command {
    Command::generic(name, 2, |_, _, _| Err(NOT_CAUSAL.into())).flags(flags, "").equivalent(equivalent)
}

fn command(request: &Request) -> &'static Command {
    match request {
        Request::Get { .. } => &GET,
        Request::Put { .. } => &PUT,
        Request::Delete { .. } => &DELETE,
    }
}

/// Returns true for the result of [`Request::op`]. It uses only its own key, so native clients may send it.
pub(crate) fn is_op(op: &Op) -> bool {
    generic::is_internal(op, PREFIX)
}

/// Decodes the result of [`Request::op`]. The request must match the command, because permissions were checked against
/// that.
pub(crate) fn request(op: &Op) -> Option<Request> {
    generic::internal_argument(op, PREFIX).and_then(decode).filter(|request| generic::calls(op, command(request)))
}

impl Request {
    /// Builds the operation. Its reply is a bulk string for [`Reply::decode`].
    pub fn op(&self, database: u8, key: &[u8]) -> Op {
        let command = command(self);
        generic::build(database, command.writes(), &[key], &[command.name.as_bytes(), &encode(self)])
    }
}
