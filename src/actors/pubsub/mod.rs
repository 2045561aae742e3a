//! The pub/sub broker, one per node. Delivers messages to local subscribers, forwards them to interested peers and
//! advertises local subscriptions. The routing logic is in `cluster::pubsub`.
//!
//! A node holds at most `NODE_SUBSCRIPTIONS_MAX` subscriptions, and queues up to `PUSH_BYTES_MAX` per subscriber and
//! `PUBLISH_BYTES_MAX` per peer. One subscription update and one message batch may be in flight to each peer.

mod inbox;
mod messages;
mod notices;
mod peers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::actors::runtime::view::ViewChanged;
use crate::actors::store::shards::Local;
use crate::actors::store::{Audience, Notify};
use crate::base::channel::Kind;
use crate::base::counters::{Counter, Counters};
use crate::base::glob;
use crate::base::limits::{
    LARGE_VALUE_BYTES, NODE_SUBSCRIPTIONS_BYTES_MAX, NODE_SUBSCRIPTIONS_MAX, PUBLISH_BYTES_MAX, REQUEST_TIMEOUT,
};
use crate::base::notify::Classes;
use crate::cluster::pubsub::{Interest, Ledger, Mailbag, Name, Parcel, Publications, Roster};
use crate::cluster::view::{PeerIx, View};
use crate::protocol::resp::subscriptions::Pushed;

pub use inbox::{Feed, Inbox, Waiting};
pub use messages::*;
pub use peers::change;
pub(crate) use peers::{answered, members};

/// Maximum wait for peers to acknowledge a subscription. It exceeds the time needed to detect an unreachable peer.
const CONFIRM_MAX: Duration = Duration::from_secs(1);

/// A subscription that is waiting for acknowledgements from peers.
struct Confirmation {
    version: u64,
    by: Instant,
    to: oneshot::Sender<()>,
}

/// The pub/sub broker actor.
pub struct Hub {
    identity: Identity,
    clock: Clock,
    view: Arc<View>,
    local: Local,
    roster: Roster<Arc<Inbox>>,
    ledger: Ledger,
    /// Each peer's incarnation and advertised subscriptions.
    interests: BTreeMap<PeerIx, (u64, Interest)>,
    bags: BTreeMap<PeerIx, Mailbag>,
    publications: Publications<oneshot::Sender<u64>>,
    confirmations: Vec<Confirmation>,
    /// Keyspace event classes enabled for local subscribers.
    classes: Classes,
    /// Event classes currently requested from the stores.
    noticed: Classes,
    /// Number of events sent by the stores and not yet published.
    under_way: Arc<AtomicUsize>,
    counters: Counters,
}

impl Hub {
    /// Creates a broker with no subscribers and with keyspace notifications enabled for `classes`.
    pub fn new(identity: Identity, clock: Clock, view: Arc<View>, local: Local, classes: Classes) -> Self {
        let mut hub = Self {
            identity,
            clock,
            view,
            local,
            roster: Roster::default(),
            ledger: Ledger::default(),
            interests: BTreeMap::new(),
            bags: BTreeMap::new(),
            publications: Publications::default(),
            confirmations: Vec::new(),
            classes,
            noticed: Classes::NONE,
            under_way: Arc::default(),
            counters: Counters::default(),
        };
        hub.follow_members();
        hub
    }

    /// Delivers a message to local subscribers and returns their number.
    fn deliver(&mut self, kind: Kind, channel: &Bytes, payload: &Bytes) -> u64 {
        let (mut sent, mut cut) = (0, 0);
        for (pattern, inbox) in self.roster.matching(kind, channel) {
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
            Some((life, interest)) if *life == incarnation => interest.wants(kind, channel),
            _ => true,
        };
        let reachable = peers::members(&self.view).filter(|(_, _, alive)| *alive);
        reachable.filter(|(peer, life, _)| wants(peer, *life)).map(|(peer, ..)| peer).collect()
    }

    /// Queues a message for a peer, or counts it as lost if the queue is full.
    fn post(&mut self, peer: PeerIx, parcel: Parcel, ctx: &mut Context<Self>) {
        match self.bags.entry(peer).or_default().post(parcel, PUBLISH_BYTES_MAX) {
            Ok(()) => self.send(peer, ctx),
            Err(parcel) => self.lose(vec![parcel.ticket]),
        }
    }

    /// Counts messages with failed or unknown delivery as lost.
    fn lose(&mut self, tickets: Vec<Option<u64>>) {
        self.counters.add(Counter::MessagesLost, tickets.len() as u64);
        tickets.into_iter().flatten().for_each(|ticket| self.settle(ticket, 0));
    }

    fn settle(&mut self, ticket: u64, count: u64) {
        if let Some((sum, to)) = self.publications.settle(ticket, count) {
            // The publisher may have disconnected.
            let _ = to.send(sum);
        }
    }

    /// Advertises added or removed names to peers. Returns the version that they must acknowledge.
    fn changed(&mut self, names: &[Name], ctx: &mut Context<Self>) -> u64 {
        let version = self.ledger.changed(names, &self.roster, self.classes);
        self.attend(ctx);
        for peer in self.ledger.peers() {
            self.tell(peer, ctx);
        }
        version
    }

    /// Enables the event classes that any local or remote subscriber needs. The stores apply this before any later
    /// write.
    fn attend(&mut self, ctx: &mut Context<Self>) {
        let reachable = peers::members(&self.view).filter(|(.., alive)| *alive);
        let theirs = reachable.filter_map(|(peer, life, _)| self.interests.get(&peer).filter(|(of, _)| *of == life));
        let wanted = theirs.fold(self.ledger.classes(), |all, (_, interest)| all | interest.classes());
        if wanted != std::mem::replace(&mut self.noticed, wanted) {
            let audience = Audience { to: ctx.address().recipient(), under_way: self.under_way.clone() };
            for store in &self.local.stores {
                store.do_send(Notify(wanted, audience.clone()));
            }
        }
    }

    /// Resolves once all reachable peers have acknowledged `version`, or after `CONFIRM_MAX`.
    fn confirmed(&mut self, version: u64, ctx: &mut Context<Self>) -> oneshot::Receiver<()> {
        let (to, confirmed) = oneshot::channel();
        if self.ledger.known() >= version {
            // This cannot fail: the receiver is still in scope.
            let _ = to.send(());
        } else {
            self.confirmations.push(Confirmation { version, by: self.clock.monotonic() + CONFIRM_MAX, to });
            ctx.run_later(CONFIRM_MAX, |hub, _| hub.confirm());
        }
        confirmed
    }

    /// Completes the confirmations that are acknowledged or have timed out.
    fn confirm(&mut self) {
        let (known, now) = (self.ledger.known(), self.clock.monotonic());
        for done in self.confirmations.extract_if(.., |waits| waits.version <= known || waits.by <= now) {
            if done.version > known {
                self.counters.inc(Counter::SubscriptionsUnconfirmed);
            }
            let _ = done.to.send(());
        }
    }
}

impl Actor for Hub {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(super::MAILBOX);
    }
}

impl Handler<Subscribe> for Hub {
    type Result = ResponseFuture<Result<(), Full>>;

    fn handle(&mut self, asked: Subscribe, ctx: &mut Self::Context) -> Self::Result {
        let bytes: usize = asked.names.iter().map(Bytes::len).sum();
        if self.roster.subscriptions() + asked.names.len() > NODE_SUBSCRIPTIONS_MAX
            || self.roster.bytes() + bytes > NODE_SUBSCRIPTIONS_BYTES_MAX
        {
            self.counters.inc(Counter::SubscriptionsRefused);
            return Box::pin(async { Err(Full) });
        }
        let mut news: Vec<Name> = Vec::new();
        for name in asked.names {
            if self.roster.add((asked.kind, &name), asked.id, asked.inbox.clone()) {
                news.push((asked.kind, name));
            }
        }
        // Wait even if no name is new: an earlier subscription to it may still be unconfirmed.
        let version = self.changed(&news, ctx);
        let confirmed = self.confirmed(version, ctx);
        Box::pin(async move {
            // This fails only if the node is shutting down.
            let _ = confirmed.await;
            Ok(())
        })
    }
}

impl Handler<Unsubscribe> for Hub {
    type Result = ();

    fn handle(&mut self, asked: Unsubscribe, ctx: &mut Self::Context) {
        let mut gone: Vec<Name> = Vec::new();
        for (kind, names) in Kind::ALL.into_iter().zip(asked.names) {
            gone.extend(
                names.into_iter().filter(|name| self.roster.remove((kind, name), asked.id)).map(|name| (kind, name)),
            );
        }
        self.changed(&gone, ctx);
    }
}

impl Handler<SetClasses> for Hub {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, SetClasses(classes): SetClasses, ctx: &mut Self::Context) -> Self::Result {
        self.classes = classes;
        let version = self.changed(&[], ctx);
        let confirmed = self.confirmed(version, ctx);
        Box::pin(async move {
            let _ = confirmed.await;
        })
    }
}

impl Handler<Publish> for Hub {
    type Result = ResponseFuture<u64>;

    fn handle(&mut self, Publish { kind, channel, payload }: Publish, ctx: &mut Self::Context) -> Self::Result {
        self.counters.inc(Counter::MessagesPublished);
        // Copy small values, so that a slow subscriber does not keep the whole read buffer in memory.
        let own = |bytes: Bytes| if bytes.len() < LARGE_VALUE_BYTES { Bytes::copy_from_slice(&bytes) } else { bytes };
        let (channel, payload) = (own(channel), own(payload));
        let here = self.deliver(kind, &channel, &payload);
        let peers = self.interested(kind, &channel);
        if peers.is_empty() {
            return Box::pin(async move { here });
        }
        let (to, counted) = oneshot::channel();
        let ticket = Some(self.publications.open(peers.len(), here, to));
        for peer in peers {
            self.post(peer, Parcel { kind, channel: channel.clone(), payload: payload.clone(), ticket }, ctx);
        }
        Box::pin(async move {
            match tokio::time::timeout(REQUEST_TIMEOUT, counted).await {
                Ok(Ok(count)) => count,
                // The peers did not report in time, so return the local count.
                Ok(Err(_)) | Err(_) => here,
            }
        })
    }
}

impl Handler<Deliver> for Hub {
    type Result = Vec<u64>;

    fn handle(&mut self, Deliver(parcels): Deliver, _: &mut Self::Context) -> Vec<u64> {
        parcels.iter().map(|parcel| self.deliver(parcel.kind, &parcel.channel, &parcel.payload)).collect()
    }
}

impl Handler<ViewChanged> for Hub {
    type Result = ();

    fn handle(&mut self, ViewChanged(view): ViewChanged, ctx: &mut Self::Context) {
        self.view = view;
        self.follow_members();
        self.attend(ctx);
        for peer in self.ledger.peers() {
            self.tell(peer, ctx);
        }
        self.confirm();
    }
}

impl Handler<Names> for Hub {
    type Result = Vec<Bytes>;

    fn handle(&mut self, Names(kind, pattern): Names, _: &mut Self::Context) -> Vec<Bytes> {
        let fits = |name: &&Bytes| glob::matches(&pattern, name);
        self.roster.names(kind).filter(fits).cloned().collect()
    }
}

impl Handler<Counts> for Hub {
    type Result = Vec<u64>;

    fn handle(&mut self, Counts(kind, names): Counts, _: &mut Self::Context) -> Vec<u64> {
        names.iter().map(|name| self.roster.count(kind, name) as u64).collect()
    }
}

impl Handler<AskStats> for Hub {
    type Result = MessageResult<AskStats>;

    fn handle(&mut self, _: AskStats, _: &mut Self::Context) -> Self::Result {
        let names = |kind| self.roster.names(kind).count();
        MessageResult(HubStats {
            counters: self.counters.clone(),
            subscriptions: self.roster.subscriptions(),
            channels: names(Kind::Channel),
            patterns: names(Kind::Pattern),
            shard_channels: names(Kind::Shard),
        })
    }
}

#[doc(hidden)]
#[deprecated(note = "moved to `actors::connection::subscriptions`")]
pub use crate::actors::connection::subscriptions::{Unasked, names, subscribers};
