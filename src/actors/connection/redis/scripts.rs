//! Executes `SCRIPT`, and turns `EVAL` and `EVALSHA` into operations. A loaded script goes to all live members, and a
//! node that lacks a script asks them for it.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use smallvec::SmallVec;

use super::batch::{self, PendingBatch};
use crate::actors::connection::{ConnectionContext, ConnectionState, Incoming, login};
use crate::actors::pubsub::{decode_response, members};
use crate::actors::replication::CallPeer;
use crate::actors::store::shards::remix;
use crate::base::database::{RESERVED_KEY, is_reserved, stored_key};
use crate::base::feature::Feature;
use crate::base::limits::{KEY_BYTES_MAX, LINK_STALL_MAX, TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX};
use crate::base::op::Op;
use crate::base::user::{Denied, Right};
use crate::commands::database::scope;
use crate::commands::eval::{Script, Sha, Sources, sha1_hex};
use crate::commands::generic::TOO_LARGE;
use crate::commands::request::Request;
use crate::commands::scripting::{key_count, may_write, take_deferred};
use crate::commands::session::SessionCommand;
use crate::commands::session::transaction::ReadyTransaction;
use crate::commands::{Command, ErrorText, ParseError, Parsed, access};
use crate::protocol::keyspace::{Keyspaces, Scope};
use crate::protocol::native::frame::Call;
use crate::protocol::native::{Answer, Ask};
use crate::protocol::resp::Args;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;
use crate::storage::Store;

/// A batch is sent early at this size, because each `EVALSHA` grows by the source of its script.
const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
const NOT_BUSY: &str = "NOTBUSY No scripts in execution right now.";

/// The first byte of `Ask::Script`. It precedes a source, a SHA-1 or nothing.
const LOAD: u8 = 0;
const FETCH: u8 = 1;
const FLUSH: u8 = 2;
const KILL: u8 = 3;

/// Resolves a scripting command that follows the requests in `run`.
pub(super) async fn resolve_next(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    (command, deferred): (&'static Command, (u8, Args)),
    run: &mut PendingBatch,
    out: &mut ReplyBuf,
) -> Incoming {
    if run.bytes > BATCH_BYTES_MAX {
        batch::flush(context, entry, run, out).await;
    }
    run.now = None;
    resolve(context, entry, command, deferred, &mut run.bytes).await.map(|parsed| (command, parsed))
}

/// Resolves the scripting commands of a transaction, in order.
pub(super) async fn resolve_queued(
    context: &ConnectionContext,
    entry: &ConnectionState,
    taken: &mut ReadyTransaction,
) -> Result<(), &'static str> {
    // Commands that change the session split the transaction.
    let omits_sources = context.handles.view.load().supports(Feature::LongRequests) && !taken.changes_session();
    let mut sources = Sources::default();
    for queued in &mut taken.queue {
        if let Some(deferred) = queued.parsed.as_mut().ok().and_then(take_deferred) {
            queued.parsed = resolve(context, entry, queued.command, deferred, &mut taken.bytes).await;
            if let (true, Ok(Parsed::Request(Request::One(op)))) = (omits_sources, &mut queued.parsed) {
                taken.bytes = taken.bytes.saturating_sub(sources.omit(op));
            }
        }
        if taken.bytes > TRANSACTION_BYTES_MAX {
            return Err("EXECABORT Transaction discarded because of: its scripts are too large, send it in parts");
        }
    }
    Ok(())
}

/// Returns a request or a reply. Adds the size of a cached source to `bytes`.
async fn resolve(
    context: &ConnectionContext,
    entry: &ConnectionState,
    command: &'static Command,
    (database, args): (u8, Args),
    bytes: &mut usize,
) -> Result<Parsed, ParseError> {
    let result = match command.name.strip_prefix("script|") {
        Some(name) => Box::pin(manage(context, entry, name, &args[1..]))
            .await
            .map(|reply| Parsed::Session(SessionCommand::Answer(reply))),
        None => eval(context, entry, command, (database, &args), bytes).await.map(Parsed::Request),
    };
    result.map_err(|text| ParseError { command: Some(command), text: text.0, is_late: true })
}

async fn eval(
    context: &ConnectionContext,
    entry: &ConnectionState,
    command: &'static Command,
    (database, args): (u8, &[Bytes]),
    bytes: &mut usize,
) -> Result<Request, ErrorText> {
    let sha = command.name.starts_with("evalsha").then(|| parse_sha(&args[0]).ok_or(NO_SCRIPT)).transpose()?;
    let (keys, values) = args[2..].split_at(key_count(&args[1], args.len() - 2)?);
    if keys.iter().any(|key| key.len() > KEY_BYTES_MAX) {
        return Err(format!("ERR key exceeds the limit of {KEY_BYTES_MAX} bytes").into());
    }
    if keys.iter().any(|key| is_reserved(key)) {
        return Err(RESERVED_KEY.into());
    }
    if args.iter().chain(keys).map(Bytes::len).sum::<usize>() > VALUE_BYTES_MAX / 2 {
        return Err(TOO_LARGE.into());
    }
    let script = match sha {
        Some(sha) => find(context, &sha).await.inspect(|script| *bytes += script.source.len()).ok_or(NO_SCRIPT)?,
        None => compile(context, &args[0])?,
    };
    if script.declares_writes == Some(true) && !may_write(command) {
        return Err("ERR Can not execute a script with write flag using *_ro command.".into());
    }
    let session = entry.session.borrow();
    let user = session.login().user().map(Arc::as_ref);
    let writes = may_write(command)
        && script.declares_writes != Some(false)
        && user.is_none_or(|user| user.right() >= Right::Write);
    let view = context.handles.view.load();
    let keyspaces = &view.keyspaces;
    let (home, declared) = declared_keys(keyspaces, database, keys, view.supports(Feature::Transactions));
    let mut request = Request::One(script.to_op(&declared, (keys, values), user, writes));
    if user.is_some() && !keys.is_empty() {
        login::permitted(context, entry, Ok((command, Parsed::Request(request.clone()))))
            .map_err(|error| ErrorText(error.text))?;
    }
    // `KEYS` may hold other names, such as a namespace. Next to a strong keyspace, the first key accessed decides.
    let is_strong = |scope| matches!(scope, Scope::Group(_));
    let is_in_one_group = home.is_some_and(is_strong) && declared.len() == keys.len();
    if !is_in_one_group && keyspaces.iter().any(|rule| rule.shards > 0 && (rule.database == database || home.is_none()))
    {
        let keyless = Op { key: stored_key(database, b""), ..script.to_op(&[], (keys, values), user, writes) };
        let clock = context.handles.clock;
        let seed = remix(clock.unix_us()) ^ context.handles.census.next_ticket();
        if let Some(op) = Store::locate_script(&keyless, keyspaces.clone(), seed, move || clock.unix_us())
            && let found = keyspaces.scope(&op.key)
            && home.is_none_or(|home| home != found && (is_strong(home) || is_strong(found)))
        {
            return Ok(Request::One(op));
        }
    }
    scope(&mut request, database).map(|()| request)
}

/// Returns the scope of the first key, and the keys that can be isolated together with it. The others are an error only
/// if the script accesses them.
fn declared_keys<'a>(
    keyspaces: &Keyspaces,
    database: u8,
    keys: &'a [Bytes],
    has_locks: bool,
) -> (Option<Scope>, SmallVec<[&'a Bytes; 8]>) {
    let scope_of = |key: &Bytes| {
        if database == 0 || keyspaces.is_empty() {
            keyspaces.scope(key)
        } else {
            keyspaces.scope(&stored_key(database, key))
        }
    };
    let home = keys.first().map(scope_of);
    let is_lockable = |scope| has_locks && matches!(scope, Some(Scope::Partition(_)));
    let is_with_home = |scope| scope == home || is_lockable(scope) && is_lockable(home);
    (home, keys.iter().filter(|key| is_with_home(Some(scope_of(key)))).collect())
}

async fn manage(
    context: &ConnectionContext,
    entry: &ConnectionState,
    subcommand: &str,
    args: &[Bytes],
) -> Result<Value, ErrorText> {
    match subcommand {
        "load" => {
            let script = load(context, &args[0])?;
            // A member that misses the script fetches it when it needs it.
            ask_members(context, LOAD, &script.source).count().await;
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
            let was_here = context.handles.live.scripts.kill();
            let answers: Vec<_> = ask_members(context, KILL, b"").collect().await;
            if was_here || answers.iter().any(Option::is_some) { Ok(Value::OK) } else { Err(NOT_BUSY.into()) }
        }
        _ => {
            require_all_writes(entry, "script|flush")?;
            let answers: Vec<_> = ask_members(context, FLUSH, b"").collect().await;
            context.handles.census.scripts.flush();
            if answers.contains(&None) {
                Err("NOQUORUM some members did not flush their scripts, applied: unknown".into())
            } else {
                Ok(Value::OK)
            }
        }
    }
}

/// Fails unless the user may write every key, because the command affects the scripts of all users.
fn require_all_writes(entry: &ConnectionState, command: &'static str) -> Result<(), ErrorText> {
    let session = entry.session.borrow();
    let allowed = session.login().user().map_or(Ok(()), |user| user.needs(Right::Write).and(user.needs_all_keys()));
    allowed.map_err(|_| access::text(Denied::Command, command).into_owned().into())
}

fn parse_sha(arg: &[u8]) -> Option<Sha> {
    Some(Sha::try_from(arg).ok()?.map(|digit| digit.to_ascii_lowercase()))
}

fn cached(context: &ConnectionContext, sha: &Sha) -> Option<Arc<Script>> {
    context.handles.census.scripts.get(&mut context.scripts.borrow_mut(), sha)
}

fn compile(context: &ConnectionContext, source: &[u8]) -> Result<Arc<Script>, ErrorText> {
    if let Some(script) = cached(context, &sha1_hex(source)) {
        return Ok(script);
    }
    Script::compile(source).map(Arc::new).inspect(|script| context.handles.census.scripts.add_evaluated(script))
}

fn load(context: &ConnectionContext, source: &[u8]) -> Result<Arc<Script>, ErrorText> {
    compile(context, source).inspect(|script| context.handles.census.scripts.add_loaded(script))
}

async fn find(context: &ConnectionContext, sha: &Sha) -> Option<Arc<Script>> {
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

/// Yields each live member's reply, or `None` if it fails.
fn ask_members(
    context: &ConnectionContext,
    action: u8,
    payload: &[u8],
) -> FuturesUnordered<impl Future<Output = Option<Vec<u8>>> + use<>> {
    let (view, call) = (context.handles.view.load(), Call::ask(&Ask::Script(&[&[action], payload].concat())));
    let peers = members(&view).filter(|(.., is_alive)| *is_alive);
    let calls =
        peers.map(|(peer, ..)| context.handles.local.replications[0].send(CallPeer { peer, call: call.clone() }));
    calls
        .map(|sent| async move {
            let response = tokio::time::timeout(LINK_STALL_MAX, sent).await.ok()?;
            decode_response(
                response,
                |answer| if let Answer::Reply(bytes) = answer { Some(bytes.to_vec()) } else { None },
            )
        })
        .collect()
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
        [KILL] if context.handles.live.scripts.kill() => reply(Answer::Reply(b"")),
        [KILL] => reply(Answer::Failed(NOT_BUSY)),
        [FLUSH] => {
            context.handles.census.scripts.flush();
            reply(Answer::Reply(b""));
        }
        _ => reply(Answer::Failed("ERR invalid script request")),
    }
}
