//! Parses the read-only `ACL` subcommands. Users are changed in the users file.

use super::session::SessionCommand;
use super::table::{self, Command};
use super::{Context, ErrorText, Parsed, answer, container, for_session, introspect, take};
use crate::base::number::c_text;
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;

const IN_A_FILE: &str = "ERR users are kept in the file that --users-file names: change it and send the node SIGHUP";

pub(super) const COMMANDS: &[Command] = &[Command::new("acl", -2, container)
    .flags("", "@slow")
    .about("server", "6.0.0", "Depends on subcommand.", "A container for Access List Control commands")
    .subcommands(&[
        Command::new("acl|whoami", 2, |_, _| for_session(SessionCommand::WhoAmI))
            .flags("noscript loading stale", "@slow")
            .about("server", "6.0.0", "O(1)", "Return the name of the user associated to the current connection"),
        Command::new("acl|list", 2, |_, _| for_session(SessionCommand::Users { names: false }))
            .flags("admin noscript loading stale", "@admin @slow @dangerous")
            .about("server", "6.0.0", "O(N)", "List the current ACL rules in ACL config file format"),
        Command::new("acl|users", 2, |_, _| for_session(SessionCommand::Users { names: true }))
            .flags("admin noscript loading stale", "@admin @slow @dangerous")
            .about("server", "6.0.0", "O(N)", "List the username of all the configured ACL rules"),
        Command::new("acl|cat", -2, cat).flags("noscript loading stale", "@slow").about(
            "server",
            "6.0.0",
            "O(1)",
            "List the ACL categories or the commands inside a category",
        ),
        Command::new("acl|setuser", -3, in_a_file)
            .flags("admin noscript loading stale", "@admin @slow @dangerous")
            .about("server", "6.0.0", "O(1)", "Refused: users are kept in a file"),
        Command::new("acl|deluser", -3, in_a_file)
            .flags("admin noscript loading stale", "@admin @slow @dangerous")
            .about("server", "6.0.0", "O(1)", "Refused: users are kept in a file"),
        Command::new("acl|help", 2, help).flags("loading stale", "@slow").about(
            "server",
            "6.0.0",
            "O(1)",
            "Show helpful text about the different subcommands",
        ),
    ])];

fn in_a_file(_: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    Err(IN_A_FILE.into())
}

/// Lists all categories, or the commands in one category.
fn cat(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let mut known: Vec<&str> = Vec::new();
    let all = table::COMMANDS.iter().flat_map(|command| std::iter::once(command).chain(command.subcommands));
    for category in all.flat_map(|command| command.categories.split(' ')).filter_map(|name| name.strip_prefix('@')) {
        if !known.contains(&category) {
            known.push(category);
        }
    }
    match &args[2..] {
        [] => answer(Value::Array(known.into_iter().map(Value::bulk).collect())),
        [wanted] if known.iter().any(|name| wanted.eq_ignore_ascii_case(name.as_bytes())) => {
            answer(introspect::list(&introspect::Filter::Category(wanted)))
        }
        [_] => {
            let wanted = take(args, 2);
            Err(ErrorText([b"ERR Unknown category '", c_text(&wanted, 128), b"'"].concat().into()))
        }
        _ => {
            let name = c_text(&args[1], 128);
            let text = [b"ERR unknown subcommand or wrong number of arguments for '", name, b"'. Try ACL HELP."];
            Err(ErrorText(text.concat().into()))
        }
    }
}

fn help(_: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    answer(introspect::help(
        "ACL",
        &[
            "CAT [<category>]",
            "    List all commands that belong to <category>, or all command categories",
            "    when no category is specified.",
            "LIST",
            "    Show users details in config file format.",
            "USERS",
            "    List all the registered usernames.",
            "WHOAMI",
            "    Return the current connection username.",
        ],
    ))
}
