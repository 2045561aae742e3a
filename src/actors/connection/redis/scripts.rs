//! Resolves scripting commands when they are due: turns `EVAL`, `EVALSHA` and `FCALL` into operations, and answers
//! `SCRIPT` and `FUNCTION`.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::batch::{self, PendingBatch};
use super::functions::{self, Staged};
use super::script_members::{NO_SCRIPT, cached, compile, find, manage, parse_sha};
use crate::actors::connection::{ConnectionContext, ConnectionState, Incoming, login};
use crate::actors::store::shards::remix;
use crate::base::database::{RESERVED_KEY, is_reserved, stored_key};
use crate::base::feature::Feature;
use crate::base::limits::{KEY_BYTES_MAX, TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX};
use crate::base::number;
use crate::base::op::Op;
use crate::base::user::{Right, User};
use crate::commands::database::scope;
use crate::commands::eval::{Client, Invocation, Script, Sources};
use crate::commands::generic::{ArgRefs, TOO_LARGE};
use crate::commands::properties::Special;
use crate::commands::request::Request;
use crate::commands::scripting::{key_count, may_write, take_deferred};
use crate::commands::session::SessionCommand;
use crate::commands::session::transaction::{Queued, ReadyTransaction};
use crate::commands::{Command, ErrorText, ParseError, Parsed, access};
use crate::protocol::keyspace::{Keyspaces, Scope};
use crate::protocol::resp::Args;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::Store;

/// A batch is sent early at this size, because each `EVALSHA` or `FCALL` grows by its source.
const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Copying a source of this size costs less than keeping it beside the batch.
const COPIED_SOURCE_BYTES_MAX: usize = 1024;

/// Resolves a scripting command that follows the requests in `run`.
pub(super) async fn resolve_next(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    command: &'static Command,
    deferred: (u8, Args),
    run: &mut PendingBatch,
    out: &mut ReplyBuf,
) -> Incoming {
    if run.bytes > BATCH_BYTES_MAX || command.special == Special::Function {
        batch::flush(context, entry, run, out).await;
    }
    run.now = None;
    resolve(context, entry, command, deferred, None, &mut run.bytes).await.map(|parsed| (command, parsed))
}

/// Resolves the scripting commands of a transaction, in order. Changes of libraries are left for [`resolve_change`].
pub(super) async fn resolve_queued(
    context: &ConnectionContext,
    entry: &ConnectionState,
    taken: &mut ReadyTransaction,
) -> Result<(), &'static str> {
    // Commands that change the session split the transaction.
    let omits_sources = context.handles.view.load().supports(Feature::LongRequests) && !taken.changes_session();
    let mut sources = Sources::default();
    let mut staged = None;

    for queued in &mut taken.queue {
        if changes_libraries(queued.command) {
            if let Some((_, args)) = queued.parsed.clone().as_mut().ok().and_then(take_deferred)
                && let Err(text) = Box::pin(functions::stage(context, entry, queued.command, &args, &mut staged)).await
            {
                queued.parsed = Err(ParseError::late(queued.command, text));
            }
        } else if let Some(deferred) = queued.parsed.as_mut().ok().and_then(take_deferred) {
            queued.parsed = resolve(context, entry, queued.command, deferred, staged.as_ref(), &mut taken.bytes).await;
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

/// Stores a transaction's change of libraries, once the transaction has run. Leaves any other command as it is.
pub(super) async fn resolve_change(context: &ConnectionContext, entry: &ConnectionState, queued: &mut Queued) {
    if changes_libraries(queued.command)
        && let Some(deferred) = queued.parsed.as_mut().ok().and_then(take_deferred)
    {
        queued.parsed = Box::pin(resolve(context, entry, queued.command, deferred, None, &mut 0)).await;
    }
}

fn changes_libraries(command: &Command) -> bool {
    command.writes() && command.special == Special::Function
}

/// Returns a request or a reply. Adds the size of a cached source to `bytes`.
async fn resolve(
    context: &ConnectionContext,
    entry: &ConnectionState,
    command: &'static Command,
    (database, args): (u8, Args),
    staged: Option<&Staged>,
    bytes: &mut usize,
) -> Result<Parsed, ParseError> {
    let answer = |reply| Parsed::Session(SessionCommand::Answer(reply));
    let result = match command.special {
        Special::Script => Box::pin(manage(context, entry, command.word(), &args[1..])).await.map(answer),
        Special::Function => Box::pin(functions::execute(context, entry, command, &args, staged)).await.map(answer),
        _ => eval(context, entry, command, database, &args, staged, bytes).await.map(Parsed::Request),
    };
    result.map_err(|text| ParseError::late(command, text))
}

async fn eval(
    context: &ConnectionContext,
    entry: &ConnectionState,
    command: &'static Command,
    database: u8,
    args: &[Bytes],
    staged: Option<&Staged>,
    bytes: &mut usize,
) -> Result<Request, ErrorText> {
    let mut function = None;
    if command.special == Special::FunctionCall {
        function = Some(functions::find(context, staged, &args[0]).await?);
        number::integer(&args[1]).ok_or("ERR Bad number of keys provided")?;
    }
    let sha = if command.special == Special::EvalSha { Some(parse_sha(&args[0]).ok_or(NO_SCRIPT)?) } else { None };
    let args: ArgRefs<'_> = args.iter().map(|arg| &arg[..]).collect();
    let (keys, values) = split_keys(&args)?;

    let script = match (function, sha) {
        (Some(function), _) => function,
        (None, Some(sha)) => find(context, &sha).await.ok_or(NO_SCRIPT)?,
        (None, None) => compile(context, args[0])?,
    };
    if sha.is_some() || script.function.is_some() {
        *bytes += script.source.len();
    }

    let session = entry.session.borrow();
    let mut call = invocation(command, &script, (keys, values), session.login().user().map(Arc::as_ref))?;
    let handles = &context.handles;
    let is_untouched = session.is_untouched;
    let monitor = if handles.services().monitors.any() { handles.identity.node.as_str().as_bytes() } else { b"" };

    let is_read_only = session.is_read_only && call.writes;
    call.writes &= !is_read_only;
    if is_read_only && script.declares_writes == Some(true) {
        return Err("READONLY Can not run script with write flag on readonly replica".into());
    }
    if (is_untouched || is_read_only || !monitor.is_empty()) && handles.view.load().supports(Feature::ExtendedCommands)
    {
        call.client = Client { is_untouched, is_read_only, monitor };
    }

    route(context, call, database, |request| {
        let permitted = login::permitted(context, entry, Ok((command, Parsed::Request(request.clone()))));
        permitted.map(drop).map_err(|error| ErrorText(error.text))
    })
}

/// Returns the request of a valid and permitted `EVALSHA` whose script is cached, for the caller to add to `run`. Has no
/// effect otherwise. `args` starts with the command's name.
pub(super) fn cached_call(
    context: &ConnectionContext,
    command: &Command,
    args: &[&[u8]],
    user: Option<&User>,
    database: u8,
    run: &mut PendingBatch,
) -> Option<Request> {
    if command.special != Special::EvalSha || !command.takes(args.len()) || run.bytes > BATCH_BYTES_MAX {
        return None;
    }
    let script = cached(context, &parse_sha(args[1])?)?;
    let mut call = invocation(command, &script, split_keys(&args[1..]).ok()?, user).ok()?;
    call.omits_source = script.source.len() > COPIED_SOURCE_BYTES_MAX && context.router.has_all_keys();
    let is_permitted = |request: &Request| user.is_none_or(|user| access::request(user, request).is_ok());
    let request =
        route(context, call, database, |request| if is_permitted(request) { Ok(()) } else { Err("".into()) }).ok()?;
    if call.omits_source {
        run.sources.insert(&script);
    }
    // An omitted source counts too, because a retry adds it.
    run.bytes += script.source.len();
    Some(request)
}

/// `KEYS` and `ARGV`.
type Arguments<'a> = (&'a [&'a [u8]], &'a [&'a [u8]]);

/// Checks the arguments after the command's name.
fn split_keys<'a>(args: &'a [&'a [u8]]) -> Result<Arguments<'a>, ErrorText> {
    let (keys, values) = args[2..].split_at(key_count(args[1], args.len() - 2)?);
    if keys.iter().any(|key| key.len() > KEY_BYTES_MAX) {
        return Err(format!("ERR key exceeds the limit of {KEY_BYTES_MAX} bytes").into());
    }
    if keys.iter().any(|key| is_reserved(key)) {
        return Err(RESERVED_KEY.into());
    }
    if args.iter().chain(keys).map(|arg| arg.len()).sum::<usize>() > VALUE_BYTES_MAX / 2 {
        return Err(TOO_LARGE.into());
    }
    Ok((keys, values))
}

fn invocation<'a>(
    command: &Command,
    script: &'a Script,
    (keys, args): Arguments<'a>,
    user: Option<&'a User>,
) -> Result<Invocation<'a>, ErrorText> {
    if script.declares_writes == Some(true) && !may_write(command) {
        return Err("ERR Can not execute a script with write flag using *_ro command.".into());
    }
    let writes = may_write(command)
        && script.declares_writes != Some(false)
        && user.is_none_or(|user| user.right() >= Right::Write);
    Ok(Invocation { script, keys, args, user, writes, client: Client::default(), omits_source: false })
}

/// Builds the request, whose key decides where the script runs. `authorize` checks a user's access to the declared keys.
fn route(
    context: &ConnectionContext,
    call: Invocation<'_>,
    database: u8,
    authorize: impl FnOnce(&Request) -> Result<(), ErrorText>,
) -> Result<Request, ErrorText> {
    let view = context.handles.view.load();
    let keyspaces = &view.keyspaces;
    let keys = call.keys;
    let arena = &mut *context.arena.borrow_mut();

    let (home, declared) = declared_keys(keyspaces, database, keys, view.supports(Feature::Transactions));
    let mut request = Request::One(call.to_op(&declared, arena));
    if call.user.is_some() && !keys.is_empty() {
        authorize(&request)?;
    }

    // `KEYS` may hold other names, such as a namespace. Next to a strong keyspace, the first key accessed decides.
    let is_strong = |scope| matches!(scope, Scope::Group(_));
    let is_in_one_group = home.is_some_and(is_strong) && declared.len() == keys.len();
    if !is_in_one_group
        && !keyspaces.has_only_main_shard()
        && keyspaces.iter().any(|rule| rule.shards > 0 && (rule.has_database(database) || home.is_none()))
    {
        let complete = Invocation { omits_source: false, ..call };
        let keyless = Op { key: stored_key(database, b""), ..complete.to_op(&[], arena) };
        let clock = context.handles.clock;
        let seed = remix(clock.unix_us()) ^ context.handles.services().next_ticket();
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
/// if the script accesses them. Without keyspaces, the scope is of no use and is not computed.
fn declared_keys<'a>(
    keyspaces: &Keyspaces,
    database: u8,
    keys: &[&'a [u8]],
    has_locks: bool,
) -> (Option<Scope>, ArgRefs<'a>) {
    if keyspaces.is_empty() && has_locks {
        return (None, ArgRefs::from_slice(keys));
    }
    let scope_of = |key: &[u8]| {
        if database == 0 || keyspaces.is_empty() {
            keyspaces.scope(key)
        } else {
            keyspaces.scope(&stored_key(database, key))
        }
    };
    let home = keys.first().copied().map(scope_of);
    let is_lockable = |scope| has_locks && matches!(scope, Some(Scope::Partition(_)));
    let is_with_home = |scope| scope == home || is_lockable(scope) && is_lockable(home);
    (home, keys.iter().copied().filter(|key| is_with_home(Some(scope_of(key)))).collect())
}
