//! Parses `CLIENT` subcommands, which the session and the node's connections execute.

use bytes::Bytes;

use super::action::SessionCommand;
use super::action::control::{ClientFilter, ClientKind, KillFilter, Pause, Replies};
use super::properties::{Flag, Special};
use super::spec::{Command, Parse};
use super::tracking::{Options, defer, switch};
use super::{Context, ErrorText, Parsed, SYNTAX, answer, check_length, for_session, integer, is, take};
use crate::base::limits::CLIENT_NAME_BYTES_MAX;
use crate::base::number::c_text;
use crate::protocol::resp::value::Value;
use crate::protocol::resp::{Args, number};

const BAD_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";

pub(super) const COMMANDS: &[Command] =
    &[Command::container("client", "connection", "2.4.0", "A container for client connection commands")
        .with(Flag::OnSentinel)
        .subcommands(&[
            subcommand("client|id", 2, |_, _| for_session(SessionCommand::ClientId))
                .about("connection", "5.0.0", "O(1)", "Returns the client ID for the current connection")
                .with(Flag::OnSentinel),
            subcommand("client|setname", 3, client_setname)
                .about("connection", "2.6.9", "O(1)", "Set the current connection name")
                .with(Flag::OnSentinel)
                .with(Flag::Setup),
            subcommand("client|getname", 2, |_, _| for_session(SessionCommand::ClientName))
                .about("connection", "2.6.9", "O(1)", "Get the current connection name")
                .with(Flag::OnSentinel),
            subcommand("client|setinfo", 4, client_setinfo)
                .about("connection", "7.2.0", "O(1)", "Sets information specific to the client or connection")
                .with(Flag::OnSentinel)
                .with(Flag::Setup),
            subcommand("client|info", 2, |_, _| for_session(SessionCommand::ClientInfo))
                .about("connection", "6.2.0", "O(1)", "Returns information about the current client connection.")
                .tips("nondeterministic_output")
                .with(Flag::OnSentinel),
            for_admins("client|list", -2, client_list)
                .about("connection", "2.4.0", "O(N)", "Get the list of client connections")
                .tips("nondeterministic_output"),
            for_admins("client|kill", -3, client_kill)
                .about("connection", "2.4.0", "O(N)", "Kill the connection of a client")
                .special(Special::Kill),
            for_admins("client|pause", -3, client_pause).about(
                "connection",
                "3.0.0",
                "O(1)",
                "Stop processing commands from clients for some time",
            ),
            for_admins("client|unpause", 2, |_, _| for_session(SessionCommand::ClientUnpause)).about(
                "connection",
                "6.2.0",
                "O(N)",
                "Resume processing of clients that were paused",
            ),
            for_admins("client|no-evict", 3, client_no_evict).about(
                "connection",
                "7.0.0",
                "O(1)",
                "Set client eviction mode for the current connection",
            ),
            for_admins("client|unblock", -3, client_unblock)
                .about("connection", "5.0.0", "O(log N)", "Unblock a client blocked in a blocking command")
                .special(Special::Unblock),
            subcommand("client|reply", 3, client_reply)
                .about("connection", "3.2.0", "O(1)", "Instruct the server whether to reply to commands")
                .with(Flag::Setup),
            subcommand("client|no-touch", 3, client_no_touch)
                .about("connection", "7.2.0", "O(1)", "Choose whether the connection's reads affect eviction")
                .special(Special::NoTouch),
            subcommand("client|tracking", -3, client_tracking)
                .about("connection", "6.0.0", "O(1)", "Turn invalidation messages on or off")
                .with(Flag::OnSentinel)
                .special(Special::Tracking),
            subcommand("client|trackinginfo", 2, defer)
                .about("connection", "6.2.0", "O(1)", "Return information about server assisted caching")
                .special(Special::TrackingInfo),
            subcommand("client|getredir", 2, defer)
                .about("connection", "6.0.0", "O(1)", "Get tracking notifications redirection client ID if any")
                .special(Special::GetRedirect),
            subcommand("client|caching", 3, defer)
                .about("connection", "6.0.0", "O(1)", "Choose whether the keys of the next command are tracked")
                .special(Special::Caching),
            Command::help("client|help", CLIENT_HELP, "@slow @connection", "connection", "5.0.0")
                .with(Flag::KeepsCaching),
        ])];

/// Defines a subcommand that affects only the current connection.
const fn subcommand(name: &'static str, arity: i32, parse: Parse) -> Command {
    Command::new(name, arity, parse).flags("noscript loading stale", "@slow @connection").with(Flag::KeepsCaching)
}

const fn for_admins(name: &'static str, arity: i32, parse: Parse) -> Command {
    subcommand(name, arity, parse).flags("admin noscript loading stale", "@admin @slow @dangerous @connection")
}

fn client_setname(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    for_session(SessionCommand::ClientSetName(client_name(take(args, 2))?))
}

fn client_setinfo(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let what = take(args, 2);
    let text = take(args, 3);
    let of_library = [("lib-name", true), ("lib-ver", false)].into_iter().find(|(name, _)| is(&what, name));
    let Some((name, is_name)) = of_library else {
        let shown = c_text(&what, usize::MAX);
        return Err(ErrorText([b"ERR Unrecognized option '", shown, b"'"].concat().into()));
    };
    check_length(name, &text, CLIENT_NAME_BYTES_MAX)?;
    if !printable(&text) {
        return Err(format!("ERR {name} cannot contain spaces, newlines or special characters.").into());
    }
    for_session(if is_name { SessionCommand::ClientLibName(text) } else { SessionCommand::ClientLibVersion(text) })
}

fn client_list(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let filter = match (args.len(), args.get(2)) {
        (2, _) => ClientFilter::All,
        (4, Some(option)) if is(option, "type") => ClientFilter::Kind(kind(&args[3])?),
        (4.., Some(option)) if is(option, "id") => {
            let ids = args[3..].iter().map(|id| number::integer(id).ok_or("ERR Invalid client ID"));
            // A negative ID matches no client.
            let ids = ids.map(|id| id.map(|id| u64::try_from(id).unwrap_or(0)));
            ClientFilter::Ids(ids.collect::<Result<_, _>>()?)
        }
        _ => return Err(SYNTAX.into()),
    };
    for_session(SessionCommand::ClientList(filter))
}

fn client_kill(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    if args.len() == 3 {
        let addr = Some(take(args, 2));
        return for_session(SessionCommand::ClientKill(KillFilter { addr, by_address: true, ..KillFilter::default() }));
    }
    match kill_options(&args[2..])? {
        (filter, None) => for_session(SessionCommand::ClientKill(filter)),
        // `KillFilter` is a released type and has no age, so the connection parses the options again.
        (_, Some(_)) => defer(args, context),
    }
}

/// Parses the options of `CLIENT KILL` into a filter and the seconds of `MAXAGE`.
pub(crate) fn kill_options(options: &[Bytes]) -> Result<(KillFilter, Option<u64>), ErrorText> {
    let mut filter = KillFilter { skip_me: true, ..KillFilter::default() };
    let mut age_s = None;
    for option in options.chunks(2) {
        let [name, value] = option else { return Err(SYNTAX.into()) };
        let value = value.clone();
        match &name.to_ascii_lowercase()[..] {
            b"maxage" => {
                let seconds = number::integer(&value).ok_or("ERR maxage is not an integer or out of range")?;
                let seconds = u64::try_from(seconds).ok().filter(|seconds| *seconds > 0);
                age_s = Some(seconds.ok_or("ERR maxage should be greater than 0")?);
            }
            b"id" => {
                let id = number::integer(&value).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
                filter.id = Some(id.ok_or("ERR client-id should be greater than 0")?);
            }
            b"addr" => filter.addr = Some(value),
            b"laddr" => filter.laddr = Some(value),
            b"type" => filter.kind = Some(kind(&value)?),
            b"user" => filter.user = Some(value),
            b"skipme" if is(&value, "yes") => filter.skip_me = true,
            b"skipme" if is(&value, "no") => filter.skip_me = false,
            _ => return Err(SYNTAX.into()),
        }
    }
    Ok((filter, age_s))
}

fn kind(name: &[u8]) -> Result<ClientKind, ErrorText> {
    match &name.to_ascii_lowercase()[..] {
        b"normal" => Ok(ClientKind::Normal),
        b"pubsub" => Ok(ClientKind::PubSub),
        b"master" | b"slave" | b"replica" => Ok(ClientKind::Nobody),
        _ => Err(ErrorText([b"ERR Unknown client type '", c_text(name, usize::MAX), b"'"].concat().into())),
    }
}

fn client_pause(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let writes_only = match args.get(3) {
        _ if args.len() > 4 => return Err(subcommand_error("PAUSE")),
        None => false,
        Some(mode) if is(mode, "all") => false,
        Some(mode) if is(mode, "write") => true,
        Some(_) => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL".into()),
    };
    let timeout = number::integer(&args[2]).ok_or("ERR timeout is not an integer or out of range")?;
    let timeout_ms = u64::try_from(timeout).map_err(|_| "ERR timeout is negative")?;
    for_session(SessionCommand::ClientPause(Pause { timeout_ms, writes_only }))
}

fn subcommand_error(name: &str) -> ErrorText {
    format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try CLIENT HELP.").into()
}

fn client_reply(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let modes = [("on", Replies::On), ("off", Replies::Off), ("skip", Replies::SkipNext)];
    let mode = modes.into_iter().find(|(name, _)| is(&args[2], name)).ok_or(SYNTAX)?;
    for_session(SessionCommand::ClientReply(mode.1))
}

/// Has no effect, because clients are not evicted under `maxmemory`.
fn client_no_evict(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    switch(&args[2]).and_then(|_| answer(Value::OK))
}

fn client_no_touch(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    switch(&args[2])?;
    defer(args, context)
}

fn client_tracking(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    Options::parse(&args[2..])?;
    defer(args, context)
}

/// Checks the arguments. The connection replaces the reply if the client is blocked.
fn client_unblock(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    match &args[3..] {
        [] => {}
        [reason] if is(reason, "timeout") || is(reason, "error") => {}
        [_] => return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into()),
        _ => return Err(subcommand_error("UNBLOCK")),
    }
    integer(&args[2])?;
    answer(Value::Int(0))
}

const CLIENT_HELP: &[&str] = &[
    "CACHING (YES|NO)",
    "    Enable/disable tracking of the keys for next command in OPTIN/OPTOUT modes.",
    "GETREDIR",
    "    Return the client ID we are redirecting to when tracking is enabled.",
    "GETNAME",
    "    Return the name of the current connection.",
    "ID",
    "    Return the ID of the current connection.",
    "INFO",
    "    Return information about the current client connection.",
    "KILL <ip:port>",
    "    Kill connection made from <ip:port>.",
    "KILL <option> <value> [<option> <value> [...]]",
    "    Kill connections. Options are:",
    "    * ADDR (<ip:port>|<unixsocket>:0)",
    "      Kill connections made from the specified address",
    "    * LADDR (<ip:port>|<unixsocket>:0)",
    "      Kill connections made to specified local address",
    "    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)",
    "      Kill connections by type.",
    "    * USER <username>",
    "      Kill connections authenticated by <username>.",
    "    * SKIPME (YES|NO)",
    "      Skip killing current connection (default: yes).",
    "    * MAXAGE <seconds>",
    "      Kill connections that are at least this old.",
    "LIST [options ...]",
    "    Return information about client connections. Options:",
    "    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)",
    "      Return clients of specified type.",
    "UNPAUSE",
    "    Stop the current client pause, resuming traffic.",
    "PAUSE <timeout> [WRITE|ALL]",
    "    Suspend all, or just write, clients for <timeout> milliseconds.",
    "REPLY (ON|OFF|SKIP)",
    "    Control the replies sent to the current connection.",
    "SETINFO <option> <value>",
    "    Set client meta attr. Options are:",
    "    * LIB-NAME: the client lib name.",
    "    * LIB-VER: the client lib version.",
    "SETNAME <name>",
    "    Assign the name <name> to the current connection.",
    "UNBLOCK <clientid> [TIMEOUT|ERROR]",
    "    Unblock the specified blocked client.",
    "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]",
    "         [OPTIN] [OPTOUT] [NOLOOP]",
    "    Control server assisted client side caching.",
    "TRACKINGINFO",
    "    Report tracking status for the current connection.",
    "NO-EVICT (ON|OFF)",
    "    Protect current client connection from eviction.",
    "NO-TOUCH (ON|OFF)",
    "    Will not touch LRU/LFU stats when this mode is on.",
];

/// Validates a client name, which must fit in one field of a `CLIENT LIST` line.
pub(super) fn client_name(name: Bytes) -> Result<Bytes, ErrorText> {
    check_length("name", &name, CLIENT_NAME_BYTES_MAX)?;
    if printable(&name) { Ok(name) } else { Err(BAD_NAME.into()) }
}

/// Returns true if the text is printable ASCII without spaces.
fn printable(text: &[u8]) -> bool {
    text.iter().all(|byte| matches!(byte, b'!'..=b'~'))
}
