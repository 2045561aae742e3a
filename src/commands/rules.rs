//! Checks Redis commands against the rules of a run-time user. As in Redis, the check reads the unparsed arguments, and
//! relies on the categories and key flags in the command table.

use bytes::Bytes;

use super::acl::{shown, user_name};
use super::generic::ArgRefs;
use super::parser::parse;
use super::properties::{Flag, Span};
use super::table::{lookup, lookup_full};
use super::{Command, Context, ErrorText, ParseError, access, is, unsupported};
use crate::base::rules::{KeyAccess, Rules, SYNTAX, Selector, UNKNOWN_NAME, is_listed};
use crate::base::user::{Denied, User};
use crate::protocol::resp::value::Value;

/// Commands of Redis 6.2 to 8.8 and Valkey 9.1 that Trellis lacks, besides those for which it suggests an alternative.
const OTHER_ABSENT_COMMANDS: &str = "client|capa client|import-source clusterscan \
    cluster|cancelslotmigrations cluster|flushslot cluster|getslotmigrations cluster|migrateslots cluster|migration \
    cluster|slot-stats cluster|syncslots commandlog host: hotkeys increx pfdebug pfselftest post restore-asking \
    script|show stralgo trimslots xcfgset xidmprecord xnack";

/// Why the rules refuse a command. A key or channel is given by its position among the arguments. If every selector
/// refuses, the greatest reason is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Refusal {
    Command,
    Key(usize),
    Channel(usize),
    /// This option of `SORT` needs read access to all keys.
    SortOption(&'static str),
}

impl Refusal {
    pub(crate) fn kind(self) -> Denied {
        match self {
            Self::Command => Denied::Command,
            Self::Key(_) | Self::SortOption(_) => Denied::Key,
            Self::Channel(_) => Denied::Channel,
        }
    }

    /// The name of the key, channel or command that was refused.
    pub(crate) fn object<'a>(self, command: &Command, args: &'a [Bytes]) -> &'a [u8] {
        match self {
            Self::Key(at) | Self::Channel(at) => &args[at],
            Self::Command | Self::SortOption(_) => command.name.as_bytes(),
        }
    }

    /// The error line. `code` replaces `NOPERM`.
    pub(crate) fn text(self, code: &str, user: &str, command: &Command) -> Bytes {
        match self {
            Self::Command => format!("{code} User {user} has no permissions to run the '{}' command", command.name),
            Self::Key(_) => format!("{code} No permissions to access a key"),
            Self::Channel(_) => format!("{code} No permissions to access a channel"),
            Self::SortOption(name) => format!("ERR {name} option of SORT denied due to insufficient ACL permissions."),
        }
        .into()
    }

    /// The error for a client.
    pub(crate) fn to_error(self, user: &str, command: &'static Command) -> ParseError {
        let is_late = matches!(self, Self::SortOption(_));
        ParseError { command: Some(command), text: command.refusal(self.text("NOPERM", user, command)), is_late }
    }

    /// The error for a queued command that the rules no longer allow at `EXEC`.
    pub(crate) fn to_error_at_exec(self, command: &'static Command) -> ParseError {
        let reason = match self.kind() {
            Denied::Command => "no permission to execute the command or subcommand",
            Denied::Key => "no permission to touch the specified keys",
            Denied::Channel => "no permission to access one of the channels used as arguments",
        };
        let text = format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
             command is no longer allowed for the following reason: {reason}"
        );
        ParseError { command: Some(command), text: text.into(), is_late: true }
    }
}

/// Finds the command or subcommand that `args` starts with.
pub(crate) fn command_of(args: &[Bytes]) -> Option<&'static Command> {
    let command = lookup(args.first()?)?;
    match args.get(1) {
        Some(name) if !command.subcommands.is_empty() => command.subcommand(name),
        _ => Some(command),
    }
}

/// Returns the command and the reason if the rules refuse it. An unknown command or a wrong number of arguments is left
/// to the parser, which rejects it.
pub(crate) fn refusal(rules: &Rules, args: &[Bytes]) -> Option<(&'static Command, Refusal)> {
    let command = command_of(args).filter(|command| command.takes(args.len()))?;
    let mut greatest = Refusal::Command;
    for selector in rules.selectors() {
        greatest = greatest.max(check(selector, command, args).err()?);
    }
    Some((command, greatest))
}

fn check(selector: &Selector, command: &Command, args: &[Bytes]) -> Result<(), Refusal> {
    let first_arg = args.get(1).map_or(&[][..], |arg| arg);
    if !selector.allows_command(command.name, command.categories, first_arg) && !command.has(Flag::NoAuth) {
        return Err(Refusal::Command);
    }
    let mut channels = if command.has(Flag::Publishes) {
        1..2
    } else if command.has(Flag::Subscribes) {
        1..args.len()
    } else if selector.has_all_keys(KeyAccess::READ_WRITE) {
        return Ok(());
    } else {
        return check_keys(selector, command, args);
    };
    let is_refused = |at: &usize| !selector.allows_channel(&args[*at], command.has(Flag::Patterns));
    channels.find(is_refused).map_or(Ok(()), |at| Err(Refusal::Channel(at)))
}

fn check_keys(selector: &Selector, command: &Command, args: &[Bytes]) -> Result<(), Refusal> {
    let is_refused = |at: &usize| {
        let flags = command.key_flags(args, *at);
        let writes = ["insert", "update", "delete"].iter().any(|flag| flags.contains(flag));
        !flags.contains("not_key")
            && !selector.allows_key(&args[*at], KeyAccess { reads: flags.contains("access"), writes })
    };
    // A command whose keys cannot be found fails with a syntax error.
    let found = command.find_keys.and_then(|find| find(&args.iter().map(|arg| &arg[..]).collect::<ArgRefs<'_>>()).ok());
    let refused = match found {
        Some(positions) => positions.into_iter().filter(is_refused).min(),
        None => command.key_indices(args.len()).find(is_refused),
    };
    match refused {
        Some(at) => Err(Refusal::Key(at)),
        None if command.span == Span::Sort && !selector.has_all_keys(KeyAccess::READ) => check_sort_options(&args[2..]),
        None => Ok(()),
    }
}

fn check_sort_options(mut options: &[Bytes]) -> Result<(), Refusal> {
    while let [name, value, ..] = options {
        let length = match () {
            () if is(name, "by") && value.contains(&b'*') => return Err(Refusal::SortOption("BY")),
            () if is(name, "get") => return Err(Refusal::SortOption("GET")),
            () if is(name, "by") || is(name, "store") => 2,
            () if is(name, "limit") => 3,
            () => 1,
        };
        options = options.get(length..).unwrap_or_default();
    }
    Ok(())
}

/// Validates the name in a command rule. A Redis command that Trellis lacks is accepted, because no user can run it.
pub(crate) fn check_name(name: &str, is_allowed: bool) -> Result<(), &'static str> {
    let top = name.split('|').next().unwrap_or_default();
    let is_absent = is_listed(OTHER_ABSENT_COMMANDS, top)
        || is_listed(OTHER_ABSENT_COMMANDS, name)
        || unsupported::alternative(top.as_bytes()).is_some();
    // Rules do not apply on the Sentinel port.
    if is_absent && top != "sentinel" || lookup_full(name.as_bytes()).is_some() {
        return Ok(());
    }
    // `+select|0` allows a command only with this first argument.
    let (Some((command, arg)), true) = (name.rsplit_once('|'), is_allowed) else { return Err(UNKNOWN_NAME) };
    match lookup_full(command.as_bytes()) {
        Some(_) if command.contains('|') => Err("Allowing first-arg of a subcommand is not supported"),
        Some(_) if arg.is_empty() => Err(SYNTAX),
        Some(command) if command.subcommands.is_empty() => Ok(()),
        _ => Err(UNKNOWN_NAME),
    }
}

/// The rules that `ACL SETUSER` would store for a new user, as `ACL LIST` shows them after the name.
///
/// # Errors
/// The error line of `ACL SETUSER`, which omits passwords.
pub fn canonical_rules(name: &[u8], words: &[Bytes]) -> Result<Vec<u8>, Bytes> {
    match user_name(name).and(Rules::default().with(words, check_name)) {
        Ok(rules) => Ok(rules.to_text()),
        Err(ErrorText(line)) => Err(line),
    }
}

/// The reply to `ACL DRYRUN` for the command in `args`.
pub(crate) fn dry_run(user: &User, args: &[Bytes], context: &Context) -> Result<Value, ErrorText> {
    let command = command_of(args).ok_or_else(|| format!("ERR Command '{}' not found", shown(&args[0])))?;
    if !command.takes(args.len()) {
        return Err(format!("ERR wrong number of arguments for '{}' command", command.name).into());
    }
    let Some(rules) = user.rules() else {
        let (_, parsed) = parse(&mut args.iter().cloned().collect(), context).map_err(|error| ErrorText(error.text))?;
        let Err(denied) = access::command(user, command, &parsed) else { return Ok(Value::OK) };
        return Ok(Value::Bulk(access::text(denied, command.name).replacen("NOPERM ", "", 1).into()));
    };
    let Some((_, refusal)) = refusal(&rules, args) else { return Ok(Value::OK) };
    let (verb, noun) = match refusal {
        Refusal::Command => ("run", "' command"),
        Refusal::Key(_) => ("access", "' key"),
        Refusal::Channel(_) => ("access", "' channel"),
        // Redis checks these options only when it executes the command.
        Refusal::SortOption(_) => return Ok(Value::OK),
    };
    let start = format!("User {} has no permissions to {verb} the '", user.name());
    Ok(Value::Bulk([start.as_bytes(), refusal.object(command, args), noun.as_bytes()].concat().into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rules::CATEGORIES;
    use crate::commands::COMMANDS;

    fn refused(rules: &str, line: &'static str) -> Option<Refusal> {
        let args: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
        assert!(command_of(&args).is_some_and(|command| command.takes(args.len())), "{line}");
        refusal(&Rules::from_text(rules.as_bytes()).unwrap(), &args).map(|(_, refusal)| refusal)
    }

    #[test]
    fn each_key_needs_the_access_that_its_flags_state() {
        for (line, expected) in [
            ("SET w 1", None),
            ("SET w 1 GET", Some(Refusal::Key(1))),
            ("EXISTS r w", None),
            ("MGET r w", Some(Refusal::Key(2))),
            ("COPY r w", None),
            ("RENAME r w", Some(Refusal::Key(1))),
            ("ZUNIONSTORE w 2 r other", Some(Refusal::Key(4))),
            ("SORT r STORE w", None),
            ("SORT r STORE r", Some(Refusal::Key(3))),
            ("SORT r BY nosort", None),
            ("SORT r LIMIT 0 1 BY r*", Some(Refusal::SortOption("BY"))),
            ("SORT_RO r ALPHA GET r*", Some(Refusal::SortOption("GET"))),
            ("EVAL_RO script 1 r", None),
            ("EVAL script 1 r", Some(Refusal::Key(3))),
            ("KEYS *", None),
            ("FLUSHALL", None),
        ] {
            assert_eq!(refused("+@all %R~r %W~w", line), expected, "{line}");
        }
    }

    #[test]
    fn a_pattern_subscription_must_equal_a_rule() {
        let refused = |line| refused("+@all &news:*", line);
        assert_eq!([refused("PSUBSCRIBE news:*"), refused("SPUBLISH news:a b"), refused("SUNSUBSCRIBE a")], [None; 3]);
        assert_eq!(
            [refused("PSUBSCRIBE news:* news:a*"), refused("SUBSCRIBE news:a b")],
            [Some(Refusal::Channel(2)); 2]
        );
    }

    #[test]
    fn one_selector_must_allow_the_whole_command() {
        let refused = |line| refused("+mget ~a (+mget +set ~b)", line);
        assert_eq!([refused("MGET a"), refused("SET b 1"), refused("AUTH a b")], [None; 3]);
        assert_eq!([refused("MGET a b"), refused("DEL a")], [Some(Refusal::Key(2)), Some(Refusal::Command)]);
    }

    #[test]
    fn rules_may_name_only_commands_of_redis_or_trellis() {
        for name in ["get", "config|get", "select|0", "psync", "module|load", "trellis"] {
            assert_eq!(check_name(name, true), Ok(()), "{name}");
        }
        for (name, is_allowed) in [("", true), ("sentinel", false), ("config|nope", true), ("select|0", false)] {
            assert_eq!(check_name(name, is_allowed), Err(UNKNOWN_NAME), "{name}");
        }
    }

    #[test]
    fn every_command_has_known_categories() {
        for command in COMMANDS.iter().flat_map(|command| std::iter::once(command).chain(command.subcommands)) {
            let is_known = |category: &str| CATEGORIES.split(' ').any(|known| category == format!("@{known}"));
            assert!(command.categories.split(' ').all(is_known), "{}", command.name);
        }
    }
}
