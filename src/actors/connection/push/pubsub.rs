//! Handles pub/sub commands from clients and pub/sub requests from peers. The node's broker routes the messages.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::subscriptions::{self, MemberUnreachable};
use super::unconfirmed::Unconfirmed;
use crate::actors::connection::{ConnectionContext, ConnectionState, Failed};
use crate::actors::pubsub as hub;
use crate::actors::pubsub::{
    Broadcast, Counts, Deliver, Feed, Names, Publish, Register, Subscribe, Unsubscribe, UpdateInterest,
};
use crate::base::channel::Kind;
use crate::base::counters::Counter;
use crate::base::limits::PUSH_BYTES_AHEAD;
use crate::base::reply::{BUSY, ReplyKind, STOPPING};
use crate::base::rules::Rules;
use crate::base::user::User;
use crate::cluster::pubsub::QueuedMessage;
use crate::commands::Command;
use crate::commands::session::control::Replies;
use crate::commands::session::subscriptions::{PubSubCommand, Pushed, Subscriptions};
use crate::protocol::native::{Answer, Ask, Key, frame};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;

const NO_MESSAGES: &str = "ERR this connection does not support subscriptions, nothing was done";
const NO_PERMISSION: &str = "NOPERM No permissions to access a channel";

/// A connection's subscriptions and incoming messages.
#[derive(Default)]
pub(in crate::actors::connection) struct Subscriber {
    is_allowed: Cell<bool>,
    subscriptions: RefCell<Subscriptions>,
    /// Made by the first subscription.
    feed: OnceCell<Feed>,
    pub(in crate::actors::connection) unconfirmed: Unconfirmed,
}

impl Subscriber {
    /// Allows subscriptions on a connection that can receive pushed messages.
    pub(in crate::actors::connection) fn allow(&self) {
        self.is_allowed.set(true);
    }

    /// Returns the total size of the subscribed names in bytes.
    pub(in crate::actors::connection) fn held_bytes(&self) -> usize {
        self.subscriptions.borrow().held_bytes()
    }

    /// Queues a message that does not pass through the broker, for each subscription that matches it.
    pub(in crate::actors::connection) fn deliver(&self, channel: &'static str, payload: &Bytes) {
        let Some(inbox) = self.feed.get().map(Feed::inbox) else { return };
        for pattern in self.subscriptions.borrow().matching(channel.as_bytes()) {
            // A full queue closes the connection.
            let _ =
                inbox.push(Pushed { kind: Kind::Channel, pattern, channel: channel.into(), payload: payload.clone() });
        }
    }

    /// Returns true if the rules allow all current subscriptions.
    pub(in crate::actors::connection) fn is_allowed_by(&self, rules: &Rules) -> bool {
        let subscriptions = self.subscriptions.borrow();
        Kind::ALL.into_iter().all(|kind| are_allowed(rules, kind, &subscriptions.known(kind, &[])))
    }

    /// Waits for the next message. Never completes without a subscription.
    pub(in crate::actors::connection) async fn next(&self) -> Pushed {
        match self.feed.get() {
            Some(feed) => feed.next().await,
            None => std::future::pending().await,
        }
    }
}

fn are_allowed(rules: &Rules, kind: Kind, names: &[Bytes]) -> bool {
    names.iter().all(|name| rules.allows_channel(name, kind == Kind::Pattern))
}

/// Appends pending messages until the output reaches `PUSH_BYTES_AHEAD`.
pub(in crate::actors::connection) fn append_pending(entry: &ConnectionState, out: &mut ReplyBuf) {
    let Some(feed) = entry.subscriber.feed.get() else { return };
    while out.copied_bytes() < PUSH_BYTES_AHEAD
        && let Some(pushed) = feed.try_next()
    {
        pushed.put(out);
    }
}

/// Appends all pending messages, so that they precede the next reply.
fn append_all_pending(entry: &ConnectionState, out: &mut ReplyBuf) {
    while let Some(pushed) = entry.subscriber.feed.get().and_then(Feed::try_next) {
        pushed.put(out);
    }
}

/// Clears the connection's subscriptions, if any, and returns the message that removes them from the broker.
fn ending(entry: &ConnectionState) -> Option<Unsubscribe> {
    let subscriptions = std::mem::take(&mut *entry.subscriber.subscriptions.borrow_mut());
    let mut session = entry.session.borrow_mut();
    session.note_subscribed([0; 3]);
    let names = Kind::ALL.map(|kind| subscriptions.known(kind, &[]));
    let is_subscribed = subscriptions.counts() != [0; 3] && !entry.is_sentinel();
    if is_subscribed { Some(Unsubscribe { id: session.id(), names }) } else { None }
}

/// Removes all subscriptions of a closed connection.
pub(in crate::actors::connection) fn end(context: &ConnectionContext, entry: &ConnectionState) {
    if let Some(ending) = ending(entry) {
        context.handles.hub.do_send(ending);
    }
}

/// Removes all subscriptions without confirmations, and appends the messages already received.
pub(in crate::actors::connection) async fn reset(
    context: &ConnectionContext,
    entry: &ConnectionState,
    out: &mut ReplyBuf,
) {
    if let Some(ending) = ending(entry) {
        // A stopped broker delivers no more messages, so the error can be ignored.
        let _ = context.handles.hub.send(ending).await;
        append_all_pending(entry, out);
    }
}

/// Executes a pub/sub command and appends its reply. Unless `out` is the connection's output, the caller must then call
/// [`Unconfirmed::wait`].
pub(in crate::actors::connection) async fn execute(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    command: &'static Command,
    request: PubSubCommand,
    out: &mut ReplyBuf,
) {
    let started = context.handles.clock.monotonic();
    let before = out.replies();

    match request {
        PubSubCommand::Subscribe(kind, names) => subscribe(context, entry, kind, &names, out).await,
        PubSubCommand::Unsubscribe(kind, names) => unsubscribe(context, entry, kind, &names, out).await,
        PubSubCommand::Publish { kind, channel, payload } => {
            publish(context, entry, Publish { kind, channel, payload }, out).await;
        }
        request => match context.admission.admit(1, 0) {
            None => context.refuse(Counter::Busy, BUSY, 1, out),
            Some(_permit) => match ask(context, request).await {
                Ok(value) => out.push_value(&value),
                Err(error) => {
                    context.count(Counter::NoQuorum);
                    out.push_error(error.to_string().as_bytes());
                }
            },
        },
    }

    if out.kind(before) == Some(ReplyKind::Error) {
        context.count(Counter::CommandErrors);
    }
    context.record(&[command], started.elapsed());
}

fn number(count: u64) -> Value {
    Value::Int(i64::try_from(count).unwrap_or(i64::MAX))
}

/// Executes a cluster-wide `PUBSUB` query.
async fn ask(context: &ConnectionContext, request: PubSubCommand) -> Result<Value, MemberUnreachable> {
    let handles = &context.handles;
    match request {
        PubSubCommand::Channels(kind, pattern) => {
            let names = subscriptions::names(handles, kind, pattern).await?;
            Ok(Value::Array(names.into_iter().map(Value::Bulk).collect()))
        }
        PubSubCommand::CountPatterns => {
            let names = subscriptions::names(handles, Kind::Pattern, Bytes::from_static(b"*")).await?;
            Ok(Value::Int(names.len() as i64))
        }
        PubSubCommand::Subscribers(kind, names) => {
            let counts = subscriptions::subscribers(handles, kind, &names).await?;
            let pair = |(name, count): (Bytes, u64)| [Value::Bulk(name), number(count)];
            Ok(Value::Array(names.into_iter().zip(counts).flat_map(pair).collect()))
        }
        PubSubCommand::Subscribe(..) | PubSubCommand::Unsubscribe(..) | PubSubCommand::Publish { .. } => {
            unreachable!("not a PUBSUB query")
        }
    }
}

async fn subscribe(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    kind: Kind,
    names: &[Bytes],
    out: &mut ReplyBuf,
) {
    let subscriber = &entry.subscriber;
    // The rules may have changed since the command was checked, when there was no subscription to end yet.
    let has_lost_channel = |user: &Arc<User>| user.rules().is_some_and(|rules| !are_allowed(&rules, kind, names));
    let new_names = match subscriber.subscriptions.borrow().new_names(kind, names) {
        _ if !subscriber.is_allowed.get() => Err(NO_MESSAGES),
        _ if !entry.is_sentinel() && entry.session.borrow().login().user().is_some_and(has_lost_channel) => {
            Err(NO_PERMISSION)
        }
        new_names => new_names,
    };
    let new_names = match new_names {
        Ok(new_names) => new_names,
        Err(text) => {
            context.count(Counter::SubscriptionsRefused);
            return out.push_error(text.as_bytes());
        }
    };

    if !new_names.is_empty() {
        let feed = subscriber.feed.get_or_init(|| {
            let task = entry.task.borrow().clone().expect("a connection that is served has a task");
            Feed::new(context.handles.waiting.clone(), task)
        });
        let id = entry.session.borrow().id();
        let request = Subscribe { id, inbox: feed.inbox(), kind, names: new_names.clone() };

        // Record the subscriptions locally first, so that they are removed even if the task is aborted while waiting.
        let mut confirmations = ReplyBuf::new(out.wire());
        subscriber.subscriptions.borrow_mut().subscribe(kind, names, new_names.clone(), &mut confirmations);

        // The broker does not know the subscribers on the Sentinel port, so no user's message can reach them.
        if !entry.is_sentinel()
            && let Err(text) = register(context, subscriber, request, out.remaining()).await
        {
            subscriber.subscriptions.borrow_mut().unsubscribe(kind, &new_names, &mut confirmations);
            return out.push_error(text.as_bytes());
        }

        entry.session.borrow_mut().note_subscribed(subscriber.subscriptions.borrow().counts());
        return out.append(&confirmations, 0..1);
    }

    subscriber.subscriptions.borrow_mut().subscribe(kind, names, new_names, out);
}

/// Adds subscriptions to this node's broker without waiting for the other members. Fails with the error reply.
async fn register(
    context: &ConnectionContext,
    subscriber: &Subscriber,
    request: Subscribe,
    bytes_before: usize,
) -> Result<(), String> {
    let registered = context.handles.hub.send(Register(request)).await.map_err(|_| STOPPING.to_owned())?;
    let confirmation = registered.map_err(|full| full.to_string())?;
    subscriber.unconfirmed.add(confirmation, bytes_before);
    Ok(())
}

async fn unsubscribe(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    kind: Kind,
    names: &[Bytes],
    out: &mut ReplyBuf,
) {
    let subscriptions = &entry.subscriber.subscriptions;
    let known = subscriptions.borrow().known(kind, names);
    if !known.is_empty() {
        let mut ended: [Vec<Bytes>; 3] = Default::default();
        ended[kind as usize] = known;
        let id = entry.session.borrow().id();
        // A stopped broker delivers no more messages, so the error can be ignored.
        let _ = context.handles.hub.send(Unsubscribe { id, names: ended }).await;
        // Earlier messages must precede the confirmation.
        append_all_pending(entry, out);
    }
    subscriptions.borrow_mut().unsubscribe(kind, names, out);
    entry.session.borrow_mut().note_subscribed(subscriptions.borrow().counts());
}

async fn publish(context: &Rc<ConnectionContext>, entry: &ConnectionState, publish: Publish, out: &mut ReplyBuf) {
    if context.is_stopping() {
        return context.refuse(Counter::Shutdown, STOPPING, 1, out);
    }
    let bytes = publish.channel.len() + publish.payload.len();
    let Some(_permit) = context.admission.admit(1, bytes) else {
        return context.refuse(Counter::Busy, BUSY, 1, out);
    };
    // Celery stores a result and publishes it in one transaction. Its clients subscribe and then read the key without
    // waiting for the confirmation, so the message must also reach subscriptions that this node does not know yet.
    let is_in_transaction = entry.session.borrow().is_in_transaction();
    let hub = &context.handles.hub;
    let sent = if is_in_transaction { hub.send(Broadcast(publish)).await } else { hub.send(publish).await };
    let Ok(count) = sent else {
        return context.refuse(Counter::Shutdown, STOPPING, 1, out);
    };
    // As in Redis, a subscribed publisher receives its message before the reply. With replies off, `out` is discarded,
    // so the message stays queued.
    if entry.session.borrow().replies() == Replies::On {
        append_all_pending(entry, out);
    }
    out.push_value(&number(count));
}

/// Handles a pub/sub request from a peer.
pub(in crate::actors::connection) async fn answer(
    context: &ConnectionContext,
    ask: Ask<'_>,
    payload: &Bytes,
    reply: &impl Fn(Answer<'_>),
) -> Result<(), Failed> {
    let broker = &context.handles.hub;
    match ask {
        Ask::Interest(wanted) => {
            let node = wanted.node.parse().map_err(|_| Failed("ERR invalid node ID"))?;
            let request = UpdateInterest { node, incarnation: wanted.incarnation, change: hub::change(&wanted) };
            let is_applied = broker.send(request).await?;
            reply(if is_applied { Answer::Done } else { Answer::Failed("ERR full subscription state required") });
        }
        Ask::Publish(published) => {
            let share = |key: &Key<'_>| frame::share(payload, key.0);
            let outgoing = published.iter().map(|message| QueuedMessage {
                kind: message.kind,
                channel: share(&message.channel),
                payload: share(&message.payload),
                ticket: None,
            });
            reply(Answer::Counts(broker.send(Deliver(outgoing.collect())).await?));
        }
        Ask::Channels { kind, pattern } => {
            let names = broker.send(Names(kind, Bytes::copy_from_slice(pattern))).await?;
            reply(Answer::Names(names.iter().map(|name| Key(name)).collect()));
        }
        Ask::Subscribers { kind, names } => {
            let names = names.iter().map(|Key(name)| Bytes::copy_from_slice(name)).collect();
            reply(Answer::Counts(broker.send(Counts(kind, names)).await?));
        }
        _ => unreachable!("not a subscription command"),
    }
    Ok(())
}
