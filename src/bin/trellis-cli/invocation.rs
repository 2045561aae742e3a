//! Parses a command line. It first rewrites the `redis-cli` syntax that clap cannot express: `-h HOST`, command names
//! in any case, and Redis commands whose arguments may look like options.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, CommandFactory, Subcommand};

use trellis::commands::{lookup, unsupported};
use trellis::config::redact;
use trellis::options::parse_redacted;

use crate::arguments::{Arguments, Command};
use crate::commands::redis::bulk;
use crate::connection::address::Address;
use crate::connection::options::{URL_VARIABLE, variable};

/// Parses a command line, including the program name.
pub(crate) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Arguments, clap::Error> {
    let args: Vec<OsString> = args.into_iter().collect();
    if args.len() <= 1 && variable(URL_VARIABLE).is_none() {
        return Err(Arguments::command()
            .arg_required_else_help(true)
            .try_get_matches_from(args)
            .expect_err("no arguments"));
    }

    parse_redacted(rewrite(args.clone())?).map_err(|error| {
        let swapped = match args.get(1..3) {
            Some([command, node]) if error.use_stderr() => command.to_str().zip(node.to_str()),
            _ => None,
        };
        let is_host_and_port = |node: &str| !node.contains('/') && Address::parse(node).is_ok();
        match swapped.filter(|(command, node)| Command::has_subcommand(command) && is_host_and_port(node)) {
            Some((command, node)) => usage(format!("the node comes first: trellis-cli {node} {command}")),
            None => error,
        }
    })
}

fn usage(message: String) -> clap::Error {
    Arguments::command().error(ErrorKind::UnknownArgument, message)
}

/// Finds the option that `word` names.
fn option<'a>(root: &'a clap::Command, word: &str) -> Option<&'a Arg> {
    root.get_arguments().find(|arg| match word.strip_prefix("--") {
        Some(long) => arg.get_long() == Some(long) || arg.get_all_aliases().is_some_and(|all| all.contains(&long)),
        // `-c` takes no value, so it can precede another short option, as in `-cp 5000`.
        None => arg.get_short().is_some_and(|short| word == format!("-{short}") || word == format!("-c{short}")),
    })
}

/// Skips the options and the address to find the command, and puts `redis --` before a Redis command.
fn rewrite(mut args: Vec<OsString>) -> Result<Vec<OsString>, clap::Error> {
    let root = Arguments::command();
    let mut index = 1;
    let mut has_address = false;
    let mut is_literal = false;

    let name = loop {
        let Some(word) = args.get(index).map(|word| word.to_string_lossy().into_owned()) else { return Ok(args) };
        let has_value = args.get(index + 1).is_some_and(|next| !next.to_string_lossy().starts_with('-'));
        match word.as_str() {
            "--" => {
                args.remove(index);
                is_literal = true;
            }
            "-h" if has_value && !has_address => args[index] = "--host".into(),
            _ if word.starts_with('-') => {
                index += 1 + usize::from(option(&root, &word).is_some_and(|arg| arg.get_action().takes_values()));
            }
            _ if !has_address && word.contains([':', '/']) => {
                has_address = true;
                index += 1;
            }
            _ => break word.to_ascii_lowercase(),
        }
    };

    // The built-in `restore` takes a directory, and Redis's a key and a TTL.
    let has_ttl = args.get(index + 2).is_some_and(|ttl| ttl.to_string_lossy().parse::<i64>().is_ok());
    if Command::has_subcommand(&name) && !(name == "restore" && has_ttl) {
        if is_literal && root.find_subcommand(&name).is_some_and(|command| !command.has_subcommands()) {
            args.insert(index + 1, "--".into());
        }
        args[index] = name.into();
    } else if lookup(name.as_bytes()).is_some() || unsupported::alternative(name.as_bytes()).is_some() {
        if !is_literal && args[index..].contains(&"--help".into()) {
            return Err(usage(format!("`{name}` is a Redis command; `trellis-cli command docs {name}` describes it")));
        }
        let mut words = args[index..].iter().filter_map(|word| word.to_str()).filter(|word| word.starts_with("--"));
        let applies = |arg: &Arg| arg.get_help_heading() != Some(bulk::HEADING);
        let is_option = |word: &&str| option(&root, word.split('=').next().unwrap_or(word)).is_some_and(applies);
        if let Some(word) = words.find(is_option).filter(|_| !is_literal).and_then(|word| word.split('=').next()) {
            return Err(usage(format!("put {word} before `{name}`; to send it as data, put `--` before `{name}`")));
        }
        args.splice(index..index, ["redis".into(), "--".into()]);
    } else if !has_address && name != "help" {
        let name = redact::address(&name);
        return Err(usage(format!("`{}` is neither a command nor an address with a port", name.escape_debug())));
    }
    Ok(args)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Arguments, clap::Error> {
        super::parse(["trellis-cli"].into_iter().chain(line.split(' ')).map(OsString::from))
    }

    #[test]
    fn the_forms_of_redis_cli_select_a_node() {
        for (line, server, database) in [
            ("-h a -p 7 GET k", "a:7", 0),
            ("--port 7 -n 2 get k", "localhost:7", 2),
            ("-h ::1 get k", "[::1]:5000", 0),
            ("-cu redis://a/3 get k", "a:6379", 3),
            ("-s t.sock get k", "./t.sock", 0),
            ("/run/t.sock Get k", "/run/t.sock", 0),
        ] {
            let arguments = parse(line).unwrap();
            let (endpoint, selected) = arguments.connect.resolve().unwrap();
            assert_eq!((&*endpoint.server, selected), (server, database), "{line}");
            assert!(matches!(arguments.command, Some(Command::Get { .. })), "{line}");
        }
        for line in ["-h", "a:1 -h", "a:1 put -h", "-h --json"] {
            assert_eq!(parse(line).unwrap_err().kind(), ErrorKind::DisplayHelp, "{line}");
        }
        for line in ["-h a:1 get k", "-n 16 get k", "rediss://a get k"] {
            assert!(parse(line).unwrap().connect.resolve().is_err(), "{line}");
        }
    }

    #[test]
    fn everything_after_a_redis_command_is_data() {
        for (line, expected) in [
            ("a:1 SET k -h", "SET k -h"),
            ("-a set --json lrange a:b 0 -1", "lrange a:b 0 -1"),
            ("a:1 -- rpush k --json --", "rpush k --json --"),
            ("rpush k --scan --count", "rpush k --scan --count"),
            ("restore k 0 payload", "restore k 0 payload"),
            ("BGSAVE", "BGSAVE"),
        ] {
            let Some(Command::Redis { args }) = parse(line).unwrap().command else { panic!("{line}") };
            assert_eq!(args.join(" ".as_ref()), expected);
        }
        assert!(matches!(parse("-- a:1 keyspace list").unwrap().command, Some(Command::Keyspace(_))));
        assert!(parse("gett k").unwrap_err().to_string().contains("`gett` is neither a command nor an address"));
        assert!(matches!(parse("restore dir --replace").unwrap().command, Some(Command::Restore { .. })));
        assert!(parse("rpush k a --consistency=all").unwrap_err().to_string().contains("put --consistency before"));
    }
}
