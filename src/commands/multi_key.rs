//! Parses commands whose result depends on multiple keys. The router splits them into single-key operations.

use super::properties::Class;
use super::request::{LcsOptions, LcsOutput, MultiKeyCommand, Request};
use super::{Command, Context, ErrorText, Parsed, SYNTAX, database, integer, is, take};
use crate::base::database::with_prefix;
use crate::base::op::BitOp;
use crate::protocol::resp::Args;

pub(super) const COMMANDS: &[Command] = &[
    Command::new("copy", -3, copy)
        .about(
            "generic",
            "6.2.0",
            "O(N) worst case for collections, where N is the number of nested items. O(1) for string values.",
            "Copy a key",
        )
        .on_keys(Class("write denyoom", "@keyspace @write @slow"), 2, "RW access update")
        .key_notes("the first is read, the second is written")
        .access("RO access", "OW update"),
    Command::new("rename", 3, rename)
        .about("generic", "1.0.0", "O(1)", "Rename a key")
        .on_keys(Class("write", "@keyspace @write @slow"), 2, "RW access delete update")
        .access("RW access delete", "OW update"),
    Command::new("renamenx", 3, renamenx)
        .about("generic", "1.0.0", "O(1)", "Rename a key, only if the new key does not exist")
        .on_keys(Class("write fast", "@keyspace @write @fast"), 2, "RW access delete insert")
        .access("RW access delete", "OW insert"),
    Command::new("lcs", -3, lcs)
        .about(
            "string",
            "7.0.0",
            "O(N*M) where N and M are the lengths of s1 and s2, respectively",
            "Find longest common substring",
        )
        .on_keys(Class("readonly", "@read @string @slow"), 2, "RO access"),
    Command::new("bitop", -4, bitop)
        .about("bitmap", "2.6.0", "O(N)", "Perform bitwise operations between strings")
        .flags("write denyoom", "@write @bitmap @slow")
        .keys(2, -1, 1, "RW access update")
        .key_notes("the first is written, the others are read")
        .access("OW update", "RO access"),
];

fn multi_key(multi_key: MultiKeyCommand) -> Result<Parsed, ErrorText> {
    Ok(Parsed::Request(Request::Several(Box::new(multi_key))))
}

fn copy(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let mut replace = false;
    let mut to = args[2].clone();
    let mut at = 3;
    while let Some(option) = args.get(at) {
        if is(option, "replace") {
            replace = true;
        } else if is(option, "db") && at + 1 < args.len() {
            at += 1;
            to = with_prefix(database::index(&args[at])?, &args[2]);
        } else {
            return Err(SYNTAX.into());
        }
        at += 1;
    }
    if args[1] == to {
        return Err(database::SAME_OBJECT.into());
    }
    multi_key(MultiKeyCommand::Copy { from: take(args, 1), to, replace })
}

fn rename(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    multi_key(MultiKeyCommand::Rename { from: take(args, 1), to: take(args, 2), if_absent: false })
}

fn renamenx(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    multi_key(MultiKeyCommand::Rename { from: take(args, 1), to: take(args, 2), if_absent: true })
}

fn bitop(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let named = [("and", BitOp::And), ("or", BitOp::Or), ("xor", BitOp::Xor), ("not", BitOp::Not)];
    let Some((_, how)) = named.into_iter().find(|(name, _)| is(&args[1], name)) else {
        return super::bitop::parse(args);
    };
    if how == BitOp::Not && args.len() != 4 {
        return Err("ERR BITOP NOT must be called with a single source key.".into());
    }
    let to = take(args, 2);
    multi_key(MultiKeyCommand::BitOp { how, to, from: args.drain(3..).collect() })
}

fn lcs(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    let mut idx = false;
    let mut len = false;
    let mut with_length = false;
    let mut shortest = 0;
    let mut at = 3;
    while let Some(option) = args.get(at) {
        if is(option, "idx") {
            idx = true;
        } else if is(option, "len") {
            len = true;
        } else if is(option, "withmatchlen") {
            with_length = true;
        } else if is(option, "minmatchlen") && at + 1 < args.len() {
            at += 1;
            shortest = usize::try_from(integer(&args[at])?).unwrap_or(0);
        } else {
            return Err(SYNTAX.into());
        }
        at += 1;
    }

    let want = match (idx, len) {
        (true, true) => return Err("ERR If you want both the length and indexes, please just use IDX.".into()),
        (true, false) => LcsOutput::Matches { shortest, with_length },
        (false, true) => LcsOutput::Length,
        (false, false) => LcsOutput::Text,
    };
    let ask = LcsOptions { want, table_bytes_max: context.value_bytes_max };
    multi_key(MultiKeyCommand::Lcs { keys: [take(args, 1), take(args, 2)], ask })
}
