//! Generic commands, which travel to the coordinator as a name and arguments in [`OpKind::Command`].
//!
//! The operation's value holds every argument, starting with the name, each after its length as a little-endian `u32`.
//! The key is left empty there, because the operation already carries it.

use bytes::{Buf, BufMut, Bytes};

use super::store::{CommandResult, Transaction};
use super::table::{self, Command, Handler, Run, c_text};
use super::{Context, ErrorText, MALFORMED, Parsed, take, wrong_arity};
use crate::base::op::{Op, OpKind};
use crate::protocol::request::Request;
use crate::protocol::resp::Args;

/// Bounds the memory that decoding one operation allocates.
const ARGS_MAX: usize = 1 << 20;
const TOO_LARGE: &str = "ERR the arguments together exceed the maximum allowed size (proto-max-bulk-len)";

fn key_index(command: &Command) -> usize {
    command.keys.expect("a generic command declares its key").first
}

/// Builds the operation. The arguments share one value, so the value size limit applies to their total.
pub(super) fn encode(command: &Command, args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    let key = take(args, key_index(command));
    let bytes = args.iter().map(|arg| size_of::<u32>() + arg.len()).sum();
    if bytes > context.value_bytes_max || args.len() > ARGS_MAX {
        return Err(TOO_LARGE.into());
    }
    let mut value = Vec::with_capacity(bytes);
    for arg in args.iter() {
        value.put_u32_le(u32::try_from(arg.len()).map_err(|_| TOO_LARGE)?);
        value.put_slice(arg);
    }
    let act = OpKind::Command { writes: command.writes() };
    Ok(Parsed::Request(Request::One(Op { key, act, value: value.into() })))
}

fn decode(mut value: Bytes) -> Option<Args> {
    let mut args = Args::new();
    while args.len() < ARGS_MAX {
        let len = value.try_get_u32_le().ok()? as usize;
        args.push((len <= value.len()).then(|| value.split_to(len))?);
        if value.is_empty() {
            return Some(args);
        }
    }
    None
}

/// Finds and validates the command in an operation, which may come from a newer node or from a native client.
pub(crate) fn resolve(op: &Op) -> Result<(Run, Args), ErrorText> {
    let mut args = decode(op.value.clone()).ok_or(MALFORMED)?;
    let command = table::lookup_executable(&args[0])
        .map(|command| args.get(1).and_then(|name| command.subcommand(name)).unwrap_or(command));
    let Some(command @ &Command { handler: Handler::Generic(run), .. }) = command else {
        let name = String::from_utf8_lossy(c_text(&args[0], 128));
        return Err(format!("ERR unknown command '{name}' on the key's coordinator; upgrade every member").into());
    };
    if !command.takes(args.len()) {
        return Err(wrong_arity(command.name));
    }
    // Permissions and leases were checked against the operation's flag.
    if command.writes() != op.act.writes() {
        return Err(MALFORMED.into());
    }
    args[key_index(command)] = op.key.clone();
    Ok((run, args))
}

pub(crate) fn run(tx: &mut dyn Transaction, op: &Op) -> CommandResult {
    let (run, args) = resolve(op)?;
    run(tx, &args)
}
