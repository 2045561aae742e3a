//! The syntax and replies of `ACL`. The connection executes the subcommands that need the node's users.

use bytes::Bytes;

use super::action::SessionCommand;
use super::properties::Special;
use super::spec::{Command, Parse, Table};
use super::tracking::defer;
use super::{Context, ErrorText, Parsed, for_session, integer, introspect, is};
use crate::base::limits::USER_BYTES_MAX;
use crate::base::number::c_text;
use crate::base::rules::CATEGORIES;
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;

const NOTHING_TO_LOAD: &str = "ERR run-time users are always current; send the node SIGHUP to reload --users-file";
const PASSWORD_BITS_DEFAULT: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;
const LOG_COUNT_DEFAULT: usize = 10;

pub(super) const COMMANDS: &[Command] =
    &[Command::container("acl", "server", "6.0.0", "A container for Access List Control commands").subcommands(&[
        Command::new("acl|whoami", 2, |_, _| for_session(SessionCommand::WhoAmI))
            .about("server", "6.0.0", "O(1)", "Return the name of the user associated to the current connection")
            .flags("noscript loading stale", "@slow"),
        for_admins("acl|list", 2, |_, _| for_session(SessionCommand::Users { names: false }))
            .summary("List the current ACL rules in ACL config file format"),
        for_admins("acl|users", 2, |_, _| for_session(SessionCommand::Users { names: true }))
            .summary("List the username of all the configured ACL rules"),
        Command::introspect("acl|cat", -2, cat)
            .about("server", "6.0.0", "O(1)", "List the ACL categories or the commands inside a category")
            .flags("noscript loading stale", "@slow"),
        deferred("acl|setuser", -3, defer).summary("Create or change a user on all nodes"),
        deferred("acl|deluser", -3, defer).summary("Delete users and disconnect them"),
        deferred("acl|getuser", 3, defer).summary("List the rules of a user"),
        deferred("acl|dryrun", -4, defer).about("server", "7.0.0", "O(1)", "Check whether a user may run a command"),
        deferred("acl|log", -2, defer_one).summary("List this node's recent denials"),
        deferred("acl|save", 2, defer).about("server", "6.0.0", "O(1)", "Confirm that this node persists users"),
        for_admins("acl|load", 2, |_, _| Err(NOTHING_TO_LOAD.into())).about(
            "server",
            "6.0.0",
            "O(1)",
            "Refused: send SIGHUP",
        ),
        Command::new("acl|genpass", -2, defer_one)
            .about("server", "6.0.0", "O(1)", "Generate a random password")
            .flags("noscript loading stale", "@slow")
            .special(Special::Acl),
        Command::help("acl|help", HELP, "@slow", "server", "6.0.0"),
    ])];

const fn for_admins(name: &'static str, arity: i32, parse: Parse) -> Command {
    Command::new(name, arity, parse)
        .about("server", "6.0.0", "O(N)", "")
        .flags("admin noscript loading stale", "@admin @slow @dangerous")
}

/// Defines a subcommand that needs the node's users.
const fn deferred(name: &'static str, arity: i32, parse: Parse) -> Command {
    for_admins(name, arity, parse).special(Special::Acl)
}

/// A client's text for an error.
pub(crate) fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(c_text(text, 128)).into_owned()
}

/// Validates the name of a run-time user.
pub(crate) fn user_name(name: &[u8]) -> Result<&str, ErrorText> {
    if name.iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0) {
        return Err("ERR Usernames can't contain spaces or null characters".into());
    }
    match str::from_utf8(name) {
        Ok(text) if (1..=USER_BYTES_MAX).contains(&name.len()) && name.iter().all(u8::is_ascii_graphic) => Ok(text),
        _ => Err(format!("ERR a user name must be 1 to {USER_BYTES_MAX} printable ASCII characters").into()),
    }
}

fn at_most_one_argument(args: &[Bytes]) -> Result<(), ErrorText> {
    if args.len() <= 3 {
        return Ok(());
    }
    Err(format!("ERR unknown subcommand or wrong number of arguments for '{}'. Try ACL HELP.", shown(&args[1])).into())
}

fn defer_one(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    at_most_one_argument(args)?;
    defer(args, context)
}

/// Lists all categories, or the commands in one category.
fn cat(table: &Table, args: &[Bytes]) -> Result<Value, ErrorText> {
    at_most_one_argument(args)?;
    match args.get(2) {
        None => Ok(Value::Array(CATEGORIES.split(' ').map(Value::bulk).collect())),
        Some(wanted) if CATEGORIES.split(' ').any(|name| is(wanted, name)) => {
            Ok(introspect::list(table, &introspect::Filter::Category(wanted)))
        }
        Some(wanted) => Err(format!("ERR Unknown category '{}'", shown(wanted)).into()),
    }
}

/// The number of hexadecimal digits that `ACL GENPASS [bits]` returns.
pub(crate) fn password_digits(args: &[Bytes]) -> Result<usize, ErrorText> {
    match args.first().map_or(Ok(PASSWORD_BITS_DEFAULT), |bits| integer(bits))? {
        bits @ 1..=PASSWORD_BITS_MAX => Ok((bits as usize).div_ceil(4)),
        _ => Err(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {PASSWORD_BITS_MAX}"
        )
        .into()),
    }
}

/// The number of entries that `ACL LOG [count | RESET]` returns, or `None` for `RESET`.
pub(crate) fn log_count(args: &[Bytes]) -> Result<Option<usize>, ErrorText> {
    match args.first() {
        None => Ok(Some(LOG_COUNT_DEFAULT)),
        Some(arg) if is(arg, "reset") => Ok(None),
        Some(arg) => Ok(Some(integer(arg)?.try_into().unwrap_or(0))),
    }
}

const HELP: &[&str] = &[
    "CAT [<category>]",
    "    List all commands that belong to <category>, or all command categories",
    "    when no category is specified.",
    "DELUSER <username> [<username> ...]",
    "    Delete users on all nodes, and disconnect them.",
    "DRYRUN <username> <command> [<arg> ...]",
    "    Check whether the user may run the command, without running it.",
    "GENPASS [<bits>]",
    "    Generate a random password, of 256 bits by default.",
    "GETUSER <username>",
    "    Show the rules of a user.",
    "LIST",
    "    Show users details in config file format.",
    "LOG [<count> | RESET]",
    "    Show or clear this node's recent denials and failed logins.",
    "SAVE",
    "    Confirm that this node persists users. Each change is saved when it is made.",
    "SETUSER <username> [<rule> ...]",
    "    Create or change a user on all nodes.",
    "USERS",
    "    List all the registered usernames.",
    "WHOAMI",
    "    Return the current connection username.",
];
