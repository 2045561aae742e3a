//! `CLIENT TRACKING`. A connection enters its keys in the node's table before it reads them. The poller matches the
//! cluster's changes against the table, and the connection sends the invalidations between batches. Only tracking
//! connections lock the table.

mod poller;

use std::sync::{Arc, Weak};

use bytes::Bytes;

use crate::actors::connection::services::mailbox::{Mailbox, StaleKeys};
use crate::actors::connection::services::tracking::Poller;
use crate::actors::connection::{ConnectionContext, ConnectionState, Connections};
use crate::base::database;
use crate::base::op::{Op, OpKind, SetReply};
use crate::base::reply::{ReplyKind, Wire};
use crate::commands::properties::{Flag, Special};
use crate::commands::request::Request;
use crate::commands::scripting::may_write;
use crate::commands::tracking::Options;
use crate::commands::{Command, ErrorText, generic, tracking as syntax};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;

/// The commands to which `CLIENT CACHING` applies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caching {
    None,
    Next,
    Transaction,
}

/// The state of a connection that has tracking on.
pub(in crate::actors::connection) struct TrackingClient {
    options: Options,
    caching: Caching,
    redirect: Option<Weak<Mailbox>>,
    _poller: Arc<Poller>,
}

/// Executes `CLIENT TRACKING`.
pub(in crate::actors::connection) async fn switch(
    context: &ConnectionContext,
    entry: &ConnectionState,
    args: &[Bytes],
) -> Result<Value, ErrorText> {
    let Some(options) = Options::parse(args)? else {
        stop(context, entry);
        return Ok(Value::OK);
    };

    let mailbox = entry.open_mailbox().ok_or("ERR CLIENT TRACKING needs a Redis connection")?;
    let mut redirect = None;
    if let Some(id) = options.redirect {
        let user = entry.session.borrow().login().name().to_owned();
        let found = context.handles.visit_connections(move |actor| find_mailbox(actor, id, &user)).await;
        redirect =
            Some(found.into_iter().flatten().next().ok_or("ERR The client ID you want redirect to does not exist")?);
    }

    let options = options.merge(entry.tracking.borrow().as_ref().map(|client| &client.options))?;
    let _poller = poller::shared(&context.handles).await;

    let mut session = entry.session.borrow_mut();
    if session.is_in_transaction() {
        // The reads of an atomic transaction have already run.
        mailbox.post(|mail| mail.own.add_all());
    }
    session.redirect = Some(options.redirect.unwrap_or(0));
    context.handles.services().tracking.table().add_client(session.id(), mailbox, &options);
    entry.tracking.replace(Some(Box::new(TrackingClient { options, caching: Caching::None, redirect, _poller })));
    Ok(Value::OK)
}

pub(in crate::actors::connection) fn stop(context: &ConnectionContext, entry: &ConnectionState) {
    if entry.tracking.take().is_some() {
        let mut session = entry.session.borrow_mut();
        session.redirect = None;
        context.handles.services().tracking.table().remove_client(session.id());
    }
}

/// Executes `CLIENT CACHING`, `GETREDIR` or `TRACKINGINFO`.
pub(in crate::actors::connection) fn query(
    entry: &ConnectionState,
    command: &Command,
    args: &[Bytes],
) -> Result<Value, ErrorText> {
    let mut client = entry.tracking.borrow_mut();
    let options = client.as_ref().map(|client| &client.options);
    if let [arg] = args {
        syntax::check_caching(options, arg)?;
        if let Some(client) = client.as_mut()
            && client.caching == Caching::None
        {
            client.caching = Caching::Next;
        }
        Ok(Value::OK)
    } else if command.special == Special::GetRedirect {
        Ok(syntax::redirect(options))
    } else {
        let is_broken = client.iter().flat_map(|client| &client.redirect).any(|target| target.strong_count() == 0);
        Ok(syntax::info(options, client.as_ref().is_some_and(|client| client.caching != Caching::None), is_broken))
    }
}

/// Updates the scope of `CLIENT CACHING` after a command was queued or answered without the router.
pub(in crate::actors::connection) fn after_local(entry: &ConnectionState, command: Option<&Command>) {
    if let Some(client) = &mut *entry.tracking.borrow_mut() {
        let is_caching = command.is_some_and(|command| command.special == Special::Caching);
        let is_set = client.caching != Caching::None || is_caching && client.options.opt_in;
        if is_set && entry.session.borrow().is_in_transaction() {
            client.caching = Caching::Transaction;
        } else if !command.is_some_and(|command| command.has(Flag::KeepsCaching)) {
            client.caching = Caching::None;
        }
    }
}

/// A tracking client's write in flight.
pub(in crate::actors::connection) struct Write {
    command: &'static Command,
    /// The position of the reply, counted from the end of the batch.
    from_end: usize,
    /// The reply is the old value, which does not show whether the key changed.
    returns_old: bool,
    /// Each key with the result of `Table::begin_write`.
    keys: Vec<(Bytes, bool)>,
}

fn keys_of(request: &Request) -> impl Iterator<Item = Bytes> {
    let stored: Vec<Bytes> = match request {
        Request::One(op) => generic::stored_keys(op).collect(),
        Request::Many(_, ops) => ops.iter().flat_map(generic::stored_keys).collect(),
        Request::Several(command) => command.keys().into_iter().cloned().collect(),
        Request::Cluster(_) => Vec::new(),
    };
    stored.into_iter().map(|key| key.slice_ref(database::split(&key).1))
}

/// Tracks the keys of a batch that is about to run. `commands` belong to the last requests.
#[inline]
pub(in crate::actors::connection) fn begin(
    context: &ConnectionContext,
    entry: &ConnectionState,
    requests: &[Request],
    commands: &[&'static Command],
) -> Vec<Write> {
    let Some(client) = &mut *entry.tracking.borrow_mut() else { return Vec::new() };
    let id = entry.session.borrow().id();
    let mut table = context.handles.services().tracking.table();
    let mut writes = Vec::new();

    let requests = &requests[requests.len().saturating_sub(commands.len())..];
    for (n, (request, command)) in requests.iter().zip(commands).enumerate() {
        let is_cached = !client.options.broadcast && client.options.opt_in == (client.caching != Caching::None);
        if is_cached && !command.writes() {
            for key in keys_of(request) {
                table.begin_read(id, &key);
            }
        }

        if may_write(command) {
            let keys = keys_of(request).map(|key| (key.clone(), table.begin_write(id, &key))).collect();
            let returns_old = matches!(
                request,
                Request::One(Op {
                    act: OpKind::Set { answer: SetReply::Old, .. } | OpKind::SetIf { answer: SetReply::Old, .. },
                    ..
                })
            );
            writes.push(Write { command, returns_old, from_end: commands.len() - n, keys });
        }

        if client.caching == Caching::Next {
            client.caching = Caching::None;
        }
    }
    writes
}

/// Tracks the keys of a blocked read again, because an invalidation may have been sent during the wait.
pub(in crate::actors::connection) fn repeat_read(context: &ConnectionContext, entry: &ConnectionState, op: &Op) {
    if !op.act.writes() && entry.tracking.borrow().as_ref().is_some_and(|client| !client.options.broadcast) {
        context.handles.services().tracking.table().begin_read(entry.session.borrow().id(), database::split(&op.key).1);
    }
}

/// Invalidates the keys that a batch has written without waiting for the poller, so that a client with a pool of
/// connections reads its own writes.
pub(in crate::actors::connection) fn finish(
    context: &ConnectionContext,
    entry: &ConnectionState,
    writes: Vec<Write>,
    out: &ReplyBuf,
) {
    let no_loop = entry.tracking.borrow().as_ref().is_some_and(|client| client.options.no_loop);
    let id = entry.session.borrow().id();
    let mut table = context.handles.services().tracking.table();

    for Write { command, from_end, returns_old, keys } in writes {
        let reply = out.replies().checked_sub(from_end).and_then(|n| out.kind(n)).unwrap_or(ReplyKind::Error);
        let has_changed = !returns_old && syntax::proves_change(command, keys.len(), reply);
        if command.has(Flag::Flushes) {
            table.invalidate_all();
        }

        for (key, is_skipped) in keys {
            if is_skipped && !has_changed {
                table.cancel_write(id, &key);
            } else if is_skipped && !no_loop {
                table.notify(id, &key);
            }
            if reply != ReplyKind::Error {
                table.notify_readers(&key, no_loop.then_some(id));
            }
        }
    }
}

/// Sends a connection's own invalidations to their destination, and appends those that are meant for it.
pub(in crate::actors::connection) fn deliver(
    entry: &ConnectionState,
    own: StaleKeys,
    mut stale: StaleKeys,
    out: &mut ReplyBuf,
) {
    let session = entry.session.borrow();
    let is_resp3 = session.wire() == Wire::Resp3;
    if !own.is_empty()
        && let Some(client) = &*entry.tracking.borrow()
    {
        match client.redirect.as_ref().map(Weak::upgrade) {
            Some(Some(target)) => target.post(|mail| mail.redirected.merge(&own)),
            _ if !is_resp3 => {}
            Some(None) => {
                out.push_value(&Value::Push(vec![
                    Value::bulk("tracking-redir-broken"),
                    syntax::redirect(Some(&client.options)),
                ]));
            }
            None => stale.merge(&own),
        }
    }

    let allowed = stale.keys.into_iter().filter(|key| session.login().user().is_none_or(|user| user.may_track(key)));
    let invalidations = allowed.map(|key| Value::Array(vec![Value::Bulk(key)])).chain(stale.all.then_some(Value::Null));
    for keys in invalidations {
        if is_resp3 {
            out.push_value(&Value::Push(vec![Value::bulk("invalidate"), keys]));
        } else if session.is_subscribed() {
            out.push_value(&Value::Array(vec![Value::bulk("message"), Value::bulk("__redis__:invalidate"), keys]));
        }
    }
}

/// Finds the mailbox of the client with this ID and user name.
fn find_mailbox(Connections { context }: &mut Connections, id: i64, user: &str) -> Option<Weak<Mailbox>> {
    let clients = context.clients.borrow();
    // A connection to the Sentinel port may have the user's name without its restrictions.
    let entry = clients.get(&id.try_into().ok()?).filter(|entry| !entry.is_sentinel())?;
    let entry = Some(entry).filter(|entry| entry.session.borrow().login().name() == user)?;
    entry.open_mailbox().as_ref().map(Arc::downgrade)
}
