//! Parses connection commands such as `PING`, `HELLO` and `AUTH`, which the session executes.

use super::action::{Hello, SessionCommand};
use super::client::client_name;
use super::database::select;
use super::properties::{Flag, Special};
use super::{Command, Context, ErrorText, Parsed, SYNTAX, answer, for_session, is, take, wrong_arity};
use crate::base::number::c_text;
use crate::base::reply::Wire;
use crate::protocol::resp::value::Value;
use crate::protocol::resp::{Args, number};

pub(super) const COMMANDS: &[Command] = &[
    Command::new("ping", -1, ping)
        .about("connection", "1.0.0", "O(1)", "Ping the server")
        .flags("fast", "@fast @connection")
        .tips("request_policy:all_shards response_policy:all_succeeded")
        .with(Flag::WhileSubscribed)
        .with(Flag::OnSentinel),
    Command::new("echo", 2, |args, _| answer(Value::Bulk(take(args, 1))))
        .about("connection", "1.0.0", "O(1)", "Echo the given string")
        .flags("loading stale fast", "@fast @connection"),
    Command::new("hello", -1, hello)
        .about("connection", "6.0.0", "O(1)", "Handshake with Redis")
        .flags("noscript loading stale fast no_auth allow_busy", "@fast @connection")
        .with(Flag::OnSentinel)
        .with(Flag::Setup),
    Command::new("select", 2, select)
        .about("connection", "1.0.0", "O(1)", "Change the selected database for the current connection")
        .flags("loading stale fast", "@fast @connection")
        .with(Flag::Setup)
        .special(Special::Select),
    Command::new("quit", -1, |_, _| for_session(SessionCommand::Quit))
        .about("connection", "1.0.0", "O(1)", "Close the connection")
        .flags("noscript loading stale fast no_auth allow_busy", "@fast @connection")
        .with(Flag::WhileSubscribed)
        .with(Flag::OnSentinel),
    Command::new("reset", 1, |_, _| for_session(SessionCommand::Reset))
        .about("connection", "6.2.0", "O(1)", "Reset the connection")
        .flags("noscript loading stale fast no_auth allow_busy", "@fast @connection")
        .with(Flag::WhileSubscribed)
        .with(Flag::OnSentinel),
    Command::new("auth", -2, auth)
        .about("connection", "1.0.0", "O(N)", "Authenticate to the server")
        .flags("noscript loading stale fast no_auth allow_busy", "@fast @connection")
        .with(Flag::OnSentinel)
        .with(Flag::Setup),
];

fn ping(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    match args.len() {
        1 => for_session(SessionCommand::Ping(None)),
        2 => for_session(SessionCommand::Ping(Some(take(args, 1)))),
        _ => Err(wrong_arity("ping")),
    }
}

fn hello(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let mut hello = Hello::default();
    if let Some(version) = args.get(1) {
        let version = number::integer(version).ok_or("ERR Protocol version is not an integer or out of range")?;
        hello.wire = Some(match version {
            2 => Wire::Resp2,
            3 => Wire::Resp3,
            _ => return Err("NOPROTO unsupported protocol version".into()),
        });
    }

    let mut at = 2;
    while at < args.len() {
        let more = args.len() - at - 1;
        if more >= 2 && is(&args[at], "auth") {
            hello.auth = Some((take(args, at + 1), take(args, at + 2)));
            at += 3;
        } else if more >= 1 && is(&args[at], "setname") {
            hello.name = Some(client_name(take(args, at + 1))?);
            at += 2;
        } else {
            let option = c_text(&args[at], usize::MAX);
            return Err(ErrorText([b"ERR Syntax error in HELLO option '", option, b"'"].concat().into()));
        }
    }

    for_session(SessionCommand::Hello(hello))
}

fn auth(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    match args.len() {
        2 => for_session(SessionCommand::Auth { user: None, password: take(args, 1) }),
        3 => for_session(SessionCommand::Auth { user: Some(take(args, 1)), password: take(args, 2) }),
        _ => Err(SYNTAX.into()),
    }
}
