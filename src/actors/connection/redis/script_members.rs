//! Executes `SCRIPT`, and exchanges requests about scripts and functions with the other members. A loaded script goes to
//! all live members, and a node that lacks a script asks them for it.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::actors::connection::{ConnectionContext, ConnectionState, login};
use crate::actors::pubsub::{SubscriberCounts, members};
use crate::base::user::{Denied, Right};
use crate::commands::eval::{Script, Sha, sha1_hex};
use crate::commands::{ErrorText, access};
use crate::protocol::native::frame::Call;
use crate::protocol::native::{Answer, Ask};
use crate::protocol::record;
use crate::protocol::resp::value::Value;
use crate::script::timer::Kind;

pub(super) const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
const NOT_BUSY: &str = "NOTBUSY No scripts in execution right now.";

/// The first byte of `Ask::Script`. It precedes a source, a SHA-1 or nothing. `SubscriberCounts` uses 6.
const LOAD: u8 = 0;
const FETCH: u8 = 1;
const FLUSH: u8 = 2;
const KILL: u8 = 3;
const KILL_FUNCTIONS: u8 = 4;
pub(super) const RUNNING_FUNCTION: u8 = 5;

pub(super) async fn manage(
    context: &ConnectionContext,
    entry: &ConnectionState,
    subcommand: &str,
    args: &[Bytes],
) -> Result<Value, ErrorText> {
    match subcommand {
        "load" => {
            let script = load(context, &args[0])?;
            // A member that misses the script fetches it when it needs it.
            ask_all(context, LOAD, &script.source).await;
            Ok(Value::Bulk(Bytes::copy_from_slice(&script.sha)))
        }
        "exists" => {
            let mut found = Vec::new();
            for sha in args.iter().map(|arg| parse_sha(arg)) {
                found.push(Value::Int(match sha {
                    Some(sha) => find(context, &sha).await.is_some().into(),
                    None => 0,
                }));
            }
            Ok(Value::Array(found))
        }
        "kill" => {
            require_all_writes(entry, "script|kill")?;
            kill(context, Kind::Script).await
        }
        _ => {
            require_all_writes(entry, "script|flush")?;
            let answers = ask_all(context, FLUSH, b"").await;
            context.handles.services().scripts.flush();
            if answers.contains(&None) {
                Err("NOQUORUM some members did not flush their scripts, applied: unknown".into())
            } else {
                Ok(Value::OK)
            }
        }
    }
}

/// Stops the long scripts or functions on all nodes.
pub(super) async fn kill(context: &ConnectionContext, kind: Kind) -> Result<Value, ErrorText> {
    let was_here = context.handles.live.scripts.kill(kind);
    let answers = ask_all(context, if kind == Kind::Script { KILL } else { KILL_FUNCTIONS }, b"").await;
    if was_here || answers.iter().any(Option::is_some) { Ok(Value::OK) } else { Err(NOT_BUSY.into()) }
}

/// Fails unless a user from the file may write every key, because the command affects the scripts of all users. The
/// rules of a run-time user name the command itself.
pub(super) fn require_all_writes(entry: &ConnectionState, command: &'static str) -> Result<(), ErrorText> {
    let session = entry.session.borrow();
    let user = session.login().user().filter(|user| !user.has_rules());
    let allowed = user.map_or(Ok(()), |user| user.needs(Right::Write).and(user.needs_all_keys()));
    allowed.map_err(|_| access::text(Denied::Command, command).into_owned().into())
}

pub(super) fn parse_sha(arg: &[u8]) -> Option<Sha> {
    let mut sha = Sha::try_from(arg).ok()?;
    sha.make_ascii_lowercase();
    Some(sha)
}

pub(super) fn cached(context: &ConnectionContext, sha: &Sha) -> Option<Arc<Script>> {
    context.handles.services().scripts.get(&mut context.scripts.borrow_mut(), sha)
}

pub(super) fn compile(context: &ConnectionContext, source: &[u8]) -> Result<Arc<Script>, ErrorText> {
    if let Some(script) = cached(context, &sha1_hex(source)) {
        return Ok(script);
    }
    let script = Arc::new(Script::compile(source)?);
    context.handles.services().scripts.add_evaluated(&script);
    Ok(script)
}

fn load(context: &ConnectionContext, source: &[u8]) -> Result<Arc<Script>, ErrorText> {
    let script = compile(context, source)?;
    context.handles.services().scripts.add_loaded(&script);
    Ok(script)
}

pub(super) async fn find(context: &ConnectionContext, sha: &Sha) -> Option<Arc<Script>> {
    if let Some(script) = cached(context, sha) {
        return Some(script);
    }
    let mut answers = ask_members(context, FETCH, sha);
    loop {
        if let Some(source) = answers.next().await? {
            return load(context, &source).ok();
        }
    }
}

pub(super) async fn ask_all(context: &ConnectionContext, action: u8, payload: &[u8]) -> Vec<Option<Bytes>> {
    ask_members(context, action, payload).collect().await
}

/// Yields each live member's reply, or `None` if it fails.
fn ask_members(
    context: &ConnectionContext,
    action: u8,
    payload: &[u8],
) -> FuturesUnordered<impl Future<Output = Option<Bytes>> + use<>> {
    let view = context.handles.view.load();
    let call = Call::ask(&Ask::Script(&[&[action], payload].concat()));
    let peers = members(&view).filter(|(.., is_alive)| *is_alive);
    let wait = context.handles.clock.round_trip.link_stall();
    peers.map(|(peer, ..)| context.handles.call_peer(peer, call.clone(), wait)).collect()
}

/// Handles `Ask::Script`.
pub(in crate::actors::connection) fn answer(
    context: &ConnectionContext,
    entry: &ConnectionState,
    request: &[u8],
    reply: &impl Fn(Answer<'_>),
) {
    match request {
        _ if !entry.is_peer() => reply(login::MEMBERS_ONLY),
        [LOAD, source @ ..] if load(context, source).is_ok() => reply(Answer::Reply(b"")),
        [FETCH, sha @ ..] => {
            let script = parse_sha(sha).and_then(|sha| cached(context, &sha));
            reply(script.as_ref().map_or(Answer::Failed(NO_SCRIPT), |script| Answer::Reply(&script.source)));
        }
        [KILL] if context.handles.live.scripts.kill(Kind::Script) => reply(Answer::Reply(b"")),
        [KILL_FUNCTIONS] if context.handles.live.scripts.kill(Kind::Function) => reply(Answer::Reply(b"")),
        [RUNNING_FUNCTION] if let Some(running) = context.handles.live.scripts.running_function() => {
            reply(Answer::Reply(&record::encode(&running)));
        }
        [KILL | KILL_FUNCTIONS | RUNNING_FUNCTION] => reply(Answer::Failed(NOT_BUSY)),
        [SubscriberCounts::ACTION, body @ ..] if let Some(counts) = record::decode::<SubscriberCounts>(body) => {
            context.handles.hub.do_send(counts);
            reply(Answer::Reply(b""));
        }
        [FLUSH] => {
            context.handles.services().scripts.flush();
            reply(Answer::Reply(b""));
        }
        _ => reply(Answer::Failed("ERR invalid script request")),
    }
}
