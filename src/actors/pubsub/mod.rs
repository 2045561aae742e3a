//! The pub/sub broker, one per node. Delivers messages to local subscribers, forwards them to interested peers and
//! advertises local subscriptions. The routing logic is in `cluster::pubsub`.
//!
//! A node holds at most `NODE_SUBSCRIPTIONS_MAX` subscriptions, and queues up to `PUSH_BYTES_MAX` per subscriber and
//! `PUBLISH_BYTES_MAX` per peer. One subscription update and one message batch may be in flight to each peer.

mod counts;
mod inbox;
mod keyspace_events;
mod messages;
mod peers;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::actors::runtime::view::ViewChanged;
use crate::actors::store::scripts::{MessageSink, ScriptMessage};
use crate::actors::store::shards::Local;
use crate::actors::store::{EventSink, Notify};
use crate::base::channel::Kind;
use crate::base::counters::{Counter, Counters};
use crate::base::glob;
use crate::base::limits::{
    LARGE_VALUE_BYTES, NODE_SUBSCRIPTIONS_BYTES_MAX, NODE_SUBSCRIPTIONS_MAX, PUBLISH_BYTES_MAX, REQUEST_TIMEOUT,
};
use crate::base::notify::Classes;
use crate::base::vec_map::VecMap;
use crate::cluster::pubsub::{
    AdvertisedSubscriptions, Interest, Name, Publications, PublishQueue, QueuedMessage, SubscriptionTable,
};
use crate::cluster::view::{PeerIx, View};
use crate::commands::session::subscriptions::Pushed;
use crate::script::timer::ScriptControl;

pub(crate) use counts::SubscriberCounts;
pub use inbox::{Feed, Inbox, Waiting};
pub use messages::*;
pub use peers::change;
pub(crate) use peers::members;

/// Maximum wait for peers to acknowledge a subscription. It exceeds the time needed to detect an unreachable peer.
const CONFIRM_MAX: Duration = Duration::from_secs(1);

/// A subscription that is waiting for acknowledgements from peers.
struct Confirmation {
    version: u64,
    by: Instant,
    to: oneshot::Sender<()>,
}

/// The pub/sub broker actor.
pub struct Broker {
    identity: Identity,
    clock: Clock,
    view: Arc<View>,
    local: Local,
    subscriptions: SubscriptionTable<Arc<Inbox>>,
    advertised: AdvertisedSubscriptions,
    /// Each peer's incarnation and advertised subscriptions.
    interests: VecMap<PeerIx, (u64, Interest)>,
    queues: VecMap<PeerIx, PublishQueue>,
    publications: Publications<oneshot::Sender<u64>>,
    confirmations: Vec<Confirmation>,
    /// Keyspace event classes enabled for local subscribers.
    classes: Classes,
    /// Event classes currently requested from the stores.
    store_classes: Classes,
    /// Number of events sent by the stores and not yet published.
    pending_events: Arc<AtomicUsize>,
    counters: Counters,
    scripts: Arc<ScriptControl>,
    /// At most one per member, until its update arrives.
    announced: Vec<SubscriberCounts>,
}

impl Broker {
    /// Creates a broker with no subscribers and with keyspace notifications enabled for `classes`.
    pub fn new(identity: Identity, clock: Clock, view: Arc<View>, local: Local, classes: Classes) -> Self {
        let mut broker = Self {
            identity,
            clock,
            view,
            local,
            subscriptions: SubscriptionTable::default(),
            advertised: AdvertisedSubscriptions::default(),
            interests: VecMap::new(),
            queues: VecMap::new(),
            publications: Publications::default(),
            confirmations: Vec::new(),
            classes,
            store_classes: Classes::NONE,
            pending_events: Arc::default(),
            counters: Counters::default(),
            scripts: Arc::default(),
            announced: Vec::new(),
        };
        broker.follow_members();
        broker
    }

    /// Connects the broker to the node's scripts.
    pub(crate) fn with_scripts(mut self, scripts: Arc<ScriptControl>) -> Self {
        self.scripts = scripts;
        self.count_members();
        self
    }

    /// Adds subscriptions and advertises them. The receiver completes when they are confirmed.
    fn register(&mut self, request: Subscribe, ctx: &mut Context<Self>) -> Result<oneshot::Receiver<()>, Full> {
        let bytes: usize = request.names.iter().map(Bytes::len).sum();
        if self.subscriptions.subscriptions() + request.names.len() > NODE_SUBSCRIPTIONS_MAX
            || self.subscriptions.bytes() + bytes > NODE_SUBSCRIPTIONS_BYTES_MAX
        {
            self.counters.inc(Counter::SubscriptionsRefused);
            return Err(Full);
        }

        let mut added: Vec<Name> = Vec::new();
        for name in request.names {
            self.subscriptions.add((request.kind, &name), request.id, request.inbox.clone());
            added.push((request.kind, name));
        }

        let version = self.changed(&added, ctx);
        Ok(self.confirmed(version, ctx))
    }

    /// Delivers a message to local subscribers and returns their number.
    fn deliver(&mut self, kind: Kind, channel: &Bytes, payload: &Bytes) -> u64 {
        if kind == Kind::MONITOR {
            if channel == self.identity.node.as_str()
                && let Some(node) = self.scripts.node.get()
            {
                node.show_calls(payload);
            }
            return 0;
        }

        let mut sent = 0;
        let mut cut = 0;
        for (pattern, inbox) in self.subscriptions.matching(kind, channel) {
            let pushed = Pushed { kind, pattern: pattern.cloned(), channel: channel.clone(), payload: payload.clone() };
            match inbox.push(pushed) {
                Ok(arrives) => sent += arrives,
                Err(_) => cut += 1,
            }
        }

        self.counters.add(Counter::MessagesDelivered, sent);
        if cut > 0 {
            self.counters.add(Counter::SubscribersSlow, cut);
            tracing::warn!(subscribers = cut, "slow subscribers disconnected: message queue limit exceeded");
        }
        sent
    }

    /// Returns the reachable peers whose subscriptions match or are unknown.
    fn interested(&self, kind: Kind, channel: &[u8]) -> Vec<PeerIx> {
        let wants = |peer: &PeerIx, incarnation| match self.interests.get(peer) {
            _ if kind == Kind::MONITOR => {
                self.view.peer(*peer).is_some_and(|it| it.member.id.as_str().as_bytes() == channel)
            }
            Some((known_incarnation, interest)) if *known_incarnation == incarnation => interest.wants(kind, channel),
            _ => true,
        };
        let reachable = peers::members(&self.view).filter(|(_, _, alive)| *alive);
        reachable
            .filter(|(peer, known_incarnation, _)| wants(peer, *known_incarnation))
            .map(|(peer, ..)| peer)
            .collect()
    }

    /// Sends a message to local subscribers and to `peers`. Resolves to the number of subscribers.
    fn publish(&mut self, message: Publish, peers: Vec<PeerIx>, ctx: &mut Context<Self>) -> ResponseFuture<u64> {
        let Publish { kind, channel, payload } = message;
        self.counters.add(Counter::MessagesPublished, u64::from(kind != Kind::MONITOR));
        // Copy small values, so that a slow subscriber does not keep the whole read buffer in memory.
        let own = |bytes: Bytes| if bytes.len() < LARGE_VALUE_BYTES { Bytes::copy_from_slice(&bytes) } else { bytes };
        let channel = own(channel);
        let payload = own(payload);
        let here = self.deliver(kind, &channel, &payload);
        if peers.is_empty() {
            return Box::pin(async move { here });
        }
        let (to, counted) = oneshot::channel();
        let ticket = Some(self.publications.open(peers.len(), here, to));
        for peer in peers {
            self.enqueue(peer, QueuedMessage { kind, channel: channel.clone(), payload: payload.clone(), ticket }, ctx);
        }
        Box::pin(async move {
            match tokio::time::timeout(REQUEST_TIMEOUT, counted).await {
                Ok(Ok(count)) => count,
                // The peers did not report in time, so return the local count.
                Ok(Err(_)) | Err(_) => here,
            }
        })
    }

    /// Queues a message for a peer, or counts it as lost if the queue is full.
    fn enqueue(&mut self, peer: PeerIx, message: QueuedMessage, ctx: &mut Context<Self>) {
        match self.queues.entry(peer).or_default().post(message, PUBLISH_BYTES_MAX) {
            Ok(()) => self.send(peer, ctx),
            Err(message) => self.record_lost(vec![message.ticket]),
        }
    }

    /// Counts messages with failed or unknown delivery as lost.
    fn record_lost(&mut self, tickets: Vec<Option<u64>>) {
        self.counters.add(Counter::MessagesLost, tickets.len() as u64);
        for ticket in tickets.into_iter().flatten() {
            self.record_delivery(ticket, 0);
        }
    }

    fn record_delivery(&mut self, ticket: u64, count: u64) {
        if let Some((sum, to)) = self.publications.settle(ticket, count) {
            // The publisher may have disconnected.
            let _ = to.send(sum);
        }
    }

    /// Advertises the names whose subscribers have changed. Returns the version that they must acknowledge.
    fn changed(&mut self, names: &[Name], ctx: &mut Context<Self>) -> u64 {
        self.count_local(names);
        // With a strong keyspace, a subscriber gets messages even before its confirmation.
        self.advertised.wants_broadcast = self.view.keyspaces.groups().next().is_some();
        let version = self.advertised.changed(names, &self.subscriptions, self.classes);
        self.update_store_classes(ctx);
        for peer in self.advertised.peers() {
            self.advertise(peer, ctx);
        }
        version
    }

    /// Enables the event classes that any local or remote subscriber needs. The stores apply this before any later
    /// write.
    fn update_store_classes(&mut self, ctx: &mut Context<Self>) {
        let reachable = peers::members(&self.view).filter(|(.., alive)| *alive);
        let theirs = reachable.filter_map(|(peer, known_incarnation, _)| {
            self.interests.get(&peer).filter(|(of, _)| *of == known_incarnation)
        });
        let wanted = theirs.fold(self.advertised.classes(), |all, (_, interest)| all | interest.classes());
        if wanted != std::mem::replace(&mut self.store_classes, wanted) {
            let sink = EventSink { to: ctx.address().recipient(), under_way: self.pending_events.clone() };
            for store in &self.local.stores {
                store.do_send(Notify(wanted, sink.clone()));
            }
        }
    }

    /// Resolves once all reachable peers have acknowledged `version`, or after `CONFIRM_MAX`.
    fn confirmed(&mut self, version: u64, ctx: &mut Context<Self>) -> oneshot::Receiver<()> {
        let (to, confirmed) = oneshot::channel();
        if self.advertised.known() >= version {
            // This cannot fail: the receiver is still in scope.
            let _ = to.send(());
        } else {
            let wait = self.clock.allow(CONFIRM_MAX, 5);
            self.confirmations.push(Confirmation { version, by: self.clock.monotonic() + wait, to });
            ctx.run_later(wait, |broker, _| broker.confirm());
        }
        confirmed
    }

    /// Completes the confirmations that are acknowledged or have timed out.
    fn confirm(&mut self) {
        let known = self.advertised.known();
        let now = self.clock.monotonic();
        for done in self.confirmations.extract_if(.., |waits| waits.version <= known || waits.by <= now) {
            if done.version > known {
                self.counters.inc(Counter::SubscriptionsUnconfirmed);
            }
            let _ = done.to.send(());
        }
    }
}

impl Actor for Broker {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(super::MAILBOX);
        let sink = MessageSink { to: ctx.address().recipient(), room: Arc::new(Semaphore::new(PUBLISH_BYTES_MAX)) };
        for store in &self.local.stores {
            store.do_send(sink.clone());
        }
    }
}

handlers!(
    fn handle(self: &mut Broker, request: Subscribe, ctx: &mut Context<Self>) -> ResponseFuture<Result<(), Full>> {
        let registered = self.register(request, ctx);
        Box::pin(async move {
            // This fails only if the node is shutting down.
            let _ = registered?.await;
            Ok(())
        })
    }

    fn handle(self: &mut Broker, Register(request): Register, ctx: &mut Context<Self>) -> MessageResult<Register> {
        MessageResult(self.register(request, ctx))
    }

    fn handle(self: &mut Broker, request: Unsubscribe, ctx: &mut Context<Self>) {
        let mut gone: Vec<Name> = Vec::new();
        for (kind, names) in Kind::ALL.into_iter().zip(request.names) {
            for name in names {
                self.subscriptions.remove((kind, &name), request.id);
                gone.push((kind, name));
            }
        }
        self.changed(&gone, ctx);
    }

    fn handle(self: &mut Broker, SetClasses(classes): SetClasses, ctx: &mut Context<Self>) -> ResponseFuture<()> {
        self.classes = classes;
        let version = self.changed(&[], ctx);
        let confirmed = self.confirmed(version, ctx);
        Box::pin(async move {
            let _ = confirmed.await;
        })
    }

    fn handle(self: &mut Broker, ScriptMessage { kind, channel, payload, .. }: ScriptMessage, ctx: &mut Context<Self>) {
        // The future only counts the receivers.
        drop(self.handle(Publish { kind, channel, payload }, ctx));
    }

    fn handle(self: &mut Broker, message: Publish, ctx: &mut Context<Self>) -> ResponseFuture<u64> {
        let peers = self.interested(message.kind, &message.channel);
        self.publish(message, peers, ctx)
    }

    fn handle(self: &mut Broker, Broadcast(message): Broadcast, ctx: &mut Context<Self>) -> ResponseFuture<u64> {
        let reachable = peers::members(&self.view).filter_map(|(peer, _, alive)| alive.then_some(peer)).collect();
        self.publish(message, reachable, ctx)
    }

    fn handle(self: &mut Broker, Deliver(messages): Deliver) -> Vec<u64> {
        messages.iter().map(|message| self.deliver(message.kind, &message.channel, &message.payload)).collect()
    }

    fn handle(self: &mut Broker, ViewChanged(view): ViewChanged, ctx: &mut Context<Self>) {
        self.view = view;
        self.follow_members();
        self.changed(&[], ctx);
        self.confirm();
    }

    fn handle(self: &mut Broker, Names(kind, pattern): Names) -> Vec<Bytes> {
        let fits = |name: &&Bytes| glob::matches(&pattern, name);
        self.subscriptions.names(kind).filter(fits).cloned().collect()
    }

    fn handle(self: &mut Broker, Counts(kind, names): Counts) -> Vec<u64> {
        names.iter().map(|name| self.subscriptions.count(kind, name) as u64).collect()
    }

    fn handle(self: &mut Broker, _: AskStats) -> MessageResult<AskStats> {
        let names = |kind| self.subscriptions.names(kind).count();
        MessageResult(BrokerStats {
            counters: self.counters.clone(),
            subscriptions: self.subscriptions.subscriptions(),
            channels: names(Kind::Channel),
            patterns: names(Kind::Pattern),
            shard_channels: names(Kind::Shard),
        })
    }
);

#[doc(hidden)]
pub use super::deprecated::pubsub::*;
