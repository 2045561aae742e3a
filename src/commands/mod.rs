//! Redis commands, one file per family, and the table that indexes them.
//!
//! A family of key commands holds their syntax, key positions, flags, execution and keyspace events. Execution runs
//! against `store::Transaction`, which `storage` implements. Error texts and the order of checks match Redis.
//!
//! Imports go down these layers: `request`, `action`, `properties` and `spec`; argument parsing and `generic`; the
//! families; `table`; and the modules that look commands up, such as `parser`, `dispatch`, `rules`, `plan` and
//! `session`. ADR 0026 explains how to add a command.

use bytes::Bytes;

use self::action::{PubSubCommand, SessionCommand, TransactionCommand};
use self::request::Request;
use crate::base::hlc::UnixMs;
use crate::base::number::{self, NOT_AN_INTEGER};
use crate::base::op::{Op, OpKind};
use crate::base::reply::ReplyKind;
use crate::protocol::resp::Args;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;

pub mod access;
pub(crate) mod acl;
mod action;
mod array;
mod bitop;
pub(crate) mod bits;
pub(crate) mod blocking;
mod bloom;
pub(crate) mod causal;
pub(crate) mod client;
mod cluster;
pub(crate) mod conditions;
mod connection;
pub(crate) mod database;
pub(crate) mod database_op;
pub(crate) mod dispatch;
mod elements;
pub(crate) mod equivalents;
pub(crate) mod eval;
pub(crate) mod eval_listing;
pub(crate) mod expiry;
mod expiry_args;
pub(crate) mod functions;
pub(crate) mod generic;
mod geo;
pub(crate) mod hash;
pub(crate) mod history;
mod hyperloglog;
mod increx;
pub mod introspect;
pub(crate) mod json;
pub(crate) mod keys;
#[cfg(feature = "server")]
pub(crate) mod libraries;
pub(crate) mod list;
pub(crate) mod local_copy;
pub(crate) mod locking;
mod module;
pub(crate) mod moves;
pub(crate) mod msetex;
mod multi_key;
pub(crate) mod numbers;
pub(crate) mod objects;
mod observe;
pub(crate) mod overlay;
mod parser;
pub(crate) mod per_key;
pub(crate) mod plan;
pub(crate) mod properties;
mod pubsub;
pub(crate) mod replay;
pub mod request;
pub(crate) mod restore;
pub(crate) mod restore_part;
pub(crate) mod rules;
mod scope;
mod script_user;
pub(crate) mod scripting;
mod search;
pub(crate) mod sentinel;
mod sequence;
mod server;
pub mod session;
pub(crate) mod set;
pub(crate) mod sort;
pub(crate) mod sorted_set;
mod spec;
pub(crate) mod steps;
pub(crate) mod store;
pub(crate) mod stream;
pub(crate) mod strings;
pub(crate) mod sync;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod tracking;
mod transaction;
#[doc(hidden)]
pub mod unsupported;
pub(crate) mod untouched;
pub(crate) mod upgrade;

pub(crate) use crate::base::error::ErrorText;
pub(crate) use parser::get_or_set;
pub use parser::parse;
#[doc(hidden)]
pub use rules::canonical_rules;
pub use spec::{Command, Keys};
pub use table::{COMMANDS, lookup, lookup_full};

/// A parsed command, classified by the component that executes it.
#[derive(Clone, Debug, PartialEq)]
pub enum Parsed {
    /// A request for the router.
    Request(Request),
    /// A command that the connection's session executes.
    Session(SessionCommand),
    /// A transaction command, such as `MULTI` or `WATCH`.
    Transaction(TransactionCommand),
    /// A pub/sub command.
    PubSub(PubSubCommand),
}

/// A command that was rejected without being executed.
#[derive(Clone, Debug)]
pub struct ParseError {
    /// The command, if its name is known.
    pub command: Option<&'static Command>,
    /// The error line, including its code.
    pub text: Bytes,
    /// True if Redis detects this error only at execution. `MULTI` then queues the command, and `EXEC` returns the
    /// error.
    pub is_late: bool,
}

impl ParseError {
    pub(crate) fn late(command: &'static Command, text: ErrorText) -> Self {
        Self { command: Some(command), text: text.0, is_late: true }
    }

    /// Returns the error reply.
    pub fn reply(&self) -> Value {
        Value::error(self.text.clone())
    }
}

/// The node state that parsing depends on.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    /// The current time, used to reject relative expiry times that overflow.
    pub now: UnixMs,
    /// The maximum length of a value.
    pub value_bytes_max: usize,
}

impl ErrorText {
    /// Returns the first error among the replies.
    pub(crate) fn check(replies: &ReplyBuf) -> Result<(), Self> {
        let Some(n) = (0..replies.replies()).find(|n| replies.kind(*n) == Some(ReplyKind::Error)) else {
            return Ok(());
        };
        let line = replies.slices(n..n + 1).flatten().skip(1).copied().take_while(|byte| *byte != b'\r');
        Err(Self(line.collect()))
    }
}

const SYNTAX: &str = "ERR syntax error";
/// The error for an operation whose value does not have the format that its kind requires.
const MALFORMED: &str = "ERR malformed operation";

fn wrong_arity(name: &str) -> ErrorText {
    format!("ERR wrong number of arguments for '{name}' command").into()
}

/// The parser of a container command. The arity check rejects a missing subcommand before this runs.
fn container(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    Err(wrong_arity(&String::from_utf8_lossy(&args[0]).to_lowercase()))
}

/// Bounds the length of a name or pattern, because the cost of each comparison grows with it.
fn check_length(what: &str, text: &[u8], bytes_max: usize) -> Result<(), ErrorText> {
    if text.len() <= bytes_max {
        return Ok(());
    }
    Err(format!("ERR a {what} may have at most {bytes_max} bytes, nothing was done").into())
}

/// Moves an argument out.
fn take(args: &mut Args, index: usize) -> Bytes {
    std::mem::take(&mut args[index])
}

/// Wraps a command for the session.
fn for_session(command: SessionCommand) -> Result<Parsed, ErrorText> {
    Ok(Parsed::Session(command))
}

fn answer(value: Value) -> Result<Parsed, ErrorText> {
    for_session(SessionCommand::Answer(value))
}

fn one(key: Bytes, act: OpKind) -> Parsed {
    Parsed::Request(Request::One(Op::new(key, act)))
}

fn one_with_value(args: &mut Args, act: OpKind, value: usize) -> Parsed {
    Parsed::Request(Request::One(Op { key: take(args, 1), act, value: take(args, value) }))
}

/// Compares an argument with an option name, ignoring case.
fn is(arg: &[u8], name: &str) -> bool {
    arg.eq_ignore_ascii_case(name.as_bytes())
}

fn integer(arg: &[u8]) -> Result<i64, ErrorText> {
    number::integer(arg).ok_or_else(|| NOT_AN_INTEGER.into())
}
