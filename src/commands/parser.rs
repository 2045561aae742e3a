//! Looks a command up in the table, checks its arity and keys, and calls its handler.

use bytes::Bytes;

use super::request::Request;
use super::spec::Handler;
use super::table::{self, COMMANDS, TABLE};
use super::{Command, Context, ParseError, Parsed, answer, generic, introspect, strings, take, wrong_arity};
use crate::base::database::{RESERVED_KEY, is_reserved};
use crate::base::limits::KEY_BYTES_MAX;
use crate::base::number::c_text;
use crate::base::op::{Expiry, Op, OpKind, SetReply, When};
use crate::protocol::resp::Args;
use crate::protocol::resp::decode::OVERSIZED;

/// Looks up and parses the command in `args`. May move arguments out of `args`.
///
/// # Errors
/// Returns [`ParseError`] if the command is unknown or its arguments are invalid.
///
/// # Panics
/// Panics if `args` is empty. The decoder never produces an empty command.
#[inline]
pub fn parse(args: &mut Args, context: &Context) -> Result<(&'static Command, Parsed), ParseError> {
    let name = args.first().expect("a command has a name");
    if let Some((command, act)) = args.get(1).and_then(|key| get_or_set(name, key, args.len())) {
        let value = args.get_mut(2).map(std::mem::take).unwrap_or_default();
        return Ok((command, Parsed::Request(Request::One(Op { key: take(args, 1), act, value }))));
    }
    parse_any(args, context)
}

/// Recognizes a valid `GET`, or `SET` without options. `count` includes the name.
#[inline]
pub(crate) fn get_or_set(name: &[u8], key: &[u8], count: usize) -> Option<(&'static Command, OpKind)> {
    let &[a, b, c] = name else { return None };
    match ([a | 0x20, b | 0x20, c | 0x20], count) {
        _ if key.len() > KEY_BYTES_MAX || is_reserved(key) => None,
        ([b'g', b'e', b't'], 2) => Some((&COMMANDS[strings::GET], OpKind::Get)),
        ([b's', b'e', b't'], 3) => {
            Some((&COMMANDS[strings::SET], strings::set(Expiry::Clear, When::Always, SetReply::Done)))
        }
        _ => None,
    }
}

fn parse_any(args: &mut Args, context: &Context) -> Result<(&'static Command, Parsed), ParseError> {
    let Some(mut command) = table::lookup(&args[0]) else {
        let text = if args[0] == OVERSIZED {
            format!(
                "ERR a value may have at most {} bytes (--max-value-size), nothing was done",
                context.value_bytes_max
            )
            .into()
        } else {
            unknown_command(args)
        };
        return Err(ParseError { command: None, text, is_late: false });
    };

    let fail = |command, text| Err(ParseError { command: Some(command), text, is_late: false });
    if !command.subcommands.is_empty() && args.len() > 1 {
        match command.subcommand(&args[1]) {
            Some(sub) => command = sub,
            None => return fail(command, unknown_subcommand(command, &args[1])),
        }
    }

    if !command.takes(args.len()) {
        return fail(command, command.refusal(wrong_arity(command.name).0));
    }
    if command.key_indices(args.len()).any(|index| args[index].len() > KEY_BYTES_MAX) {
        return fail(command, format!("ERR key exceeds the limit of {KEY_BYTES_MAX} bytes").into());
    }
    if command.key_indices(args.len()).any(|index| is_reserved(&args[index])) {
        return fail(command, RESERVED_KEY.into());
    }

    let parsed = match command.handler {
        Handler::Parse(parse) => parse(args, context),
        Handler::Generic(_) => generic::encode(command, args),
        Handler::Introspect(describe) => describe(&TABLE, args).and_then(answer),
        Handler::Help(lines) => answer(introspect::help(command, lines)),
    };
    match parsed {
        Ok(parsed) => Ok((command, parsed)),
        Err(text) => Err(ParseError::late(command, text)),
    }
}

pub(super) fn unknown_subcommand(command: &Command, name: &[u8]) -> Bytes {
    let container = command.name.to_uppercase();
    let name = c_text(name, 128);
    [b"ERR unknown subcommand '", name, b"'. Try ", container.as_bytes(), b" HELP."].concat().into()
}

/// Builds Redis's error for an unknown command, which quotes the name and the first arguments.
pub(super) fn unknown_command(args: &Args) -> Bytes {
    const SHOWN_BYTES_MAX: usize = 128;
    let mut shown = Vec::new();
    for arg in args.iter().skip(1) {
        if shown.len() >= SHOWN_BYTES_MAX {
            break;
        }
        let room = SHOWN_BYTES_MAX - shown.len();
        shown.push(b'\'');
        shown.extend_from_slice(c_text(arg, room));
        shown.extend_from_slice(b"' ");
    }
    let name = c_text(args.first().map_or(&[], |name| name), SHOWN_BYTES_MAX);
    if let Some(advice) = super::unsupported::alternative(name) {
        return [b"ERR unknown command '", name, b"': ", advice.as_bytes()].concat().into();
    }
    [b"ERR unknown command '", name, b"', with args beginning with: ", &shown].concat().into()
}
