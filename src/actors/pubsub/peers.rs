//! Exchanges subscription updates and published messages with peers. At most one update and one batch are in flight to
//! each peer.

use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;

use super::{Broker, UpdateInterest};
use crate::actors::replication::call_peer;
use crate::actors::runtime::task::spawn;
use crate::base::channel::Kind;
use crate::base::counters::Counter;
use crate::base::limits::FRAME_BYTES_TARGET;
use crate::cluster::pubsub::{Change, Interest, Name};
use crate::cluster::view::{Liveness, PeerIx, View};
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Answer, Ask, Key, Published, SubscriptionUpdate};

/// Delay before retrying a failed subscription update.
const ADVERTISE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Reports whether an incarnation of a peer accepted a subscription update.
#[derive(Message)]
#[rtype(result = "()")]
struct AdvertiseResult {
    peer: PeerIx,
    incarnation: u64,
    accepted: bool,
}

/// A peer's recipient count for each message of the batch in flight, or `None` if delivery is unknown.
#[derive(Message)]
#[rtype(result = "()")]
struct Delivered(PeerIx, Option<Vec<u64>>);

/// Returns each peer, its incarnation and whether it may be reachable. Suspected peers count as reachable.
pub(crate) fn members(view: &View) -> impl Iterator<Item = (PeerIx, u64, bool)> {
    view.others().map(|(ix, peer)| (ix, peer.member.incarnation, peer.liveness != Liveness::Down))
}

impl Broker {
    /// Applies the current view: drops subscriptions of previous incarnations and messages queued for peers that are
    /// down.
    pub(super) fn follow_members(&mut self) {
        let view = self.view.clone();
        self.advertised.follow(members(&view));
        self.count_members();
        let is_known = |peer: PeerIx, known_incarnation| {
            view.peer(peer).is_some_and(|known| known.member.incarnation == known_incarnation)
        };
        self.interests.retain(|peer, (known_incarnation, _)| is_known(*peer, *known_incarnation));
        let is_up = |peer| view.peer(peer).is_some_and(|known| known.liveness != Liveness::Down);
        let lost: Vec<Option<u64>> =
            self.queues.iter_mut().filter(|(peer, _)| !is_up(**peer)).flat_map(|(_, queue)| queue.give_up()).collect();
        self.record_lost(lost);
    }

    /// Sends a peer the next subscription update, unless one is in flight.
    pub(super) fn advertise(&mut self, peer: PeerIx, ctx: &mut Context<Self>) {
        let Some((incarnation, change)) = self.advertised.next(peer, &self.subscriptions) else { return };
        let ask = Ask::Interest(SubscriptionUpdate {
            node: self.identity.node.as_str(),
            incarnation: self.identity.incarnation,
            base: change.base,
            version: change.version,
            everything: change.everything,
            classes: change.classes,
            added: change.added.iter().map(|(kind, name)| (*kind, Key(name))).collect(),
            removed: change.removed.iter().map(|(kind, name)| (*kind, Key(name))).collect(),
        });

        let counts = self.counts_call(&change);
        let update = Call::ask(&ask);
        let links = self.local.replications[0].clone();
        let broker = ctx.address();

        spawn(async move {
            // An older member refuses the counts, and needs none.
            let are_counts_sent = match counts {
                Some(call) => call_peer(&links, peer, call).await.is_ok(),
                None => true,
            };
            let is_done = |payload: Bytes| frame::decode_answer(&payload) == Some(Answer::Done);
            let accepted = are_counts_sent && call_peer(&links, peer, update).await.is_ok_and(is_done);
            broker.do_send(AdvertiseResult { peer, incarnation, accepted });
        });
    }

    /// Sends a peer the next message batch, unless one is in flight.
    pub(super) fn send(&mut self, peer: PeerIx, ctx: &mut Context<Self>) {
        let Some(batch) = self.queues.get_mut(&peer).and_then(|queue| queue.next(FRAME_BYTES_TARGET)) else { return };
        self.counters.add(Counter::MessagesForwarded, batch.len() as u64);
        let messages = batch.iter().map(|message| Published {
            kind: message.kind,
            channel: Key(&message.channel),
            payload: Key(&message.payload),
        });
        let call = Call::ask(&Ask::Publish(messages.collect()));
        let request = call_peer(&self.local.replications[0], peer, call);
        let broker = ctx.address();
        spawn(async move {
            let counts = match request.await.as_deref().map(frame::decode_answer) {
                Ok(Some(Answer::Counts(counts))) => Some(counts),
                _ => None,
            };
            broker.do_send(Delivered(peer, counts));
        });
    }
}

handlers!(
    fn handle(self: &mut Broker, result: AdvertiseResult, ctx: &mut Context<Self>) {
        let peer = result.peer;
        self.advertised.answered(peer, result.incarnation, result.accepted);
        if result.accepted {
            self.advertise(peer, ctx);
        } else {
            ctx.run_later(ADVERTISE_RETRY_DELAY, move |broker, ctx| broker.advertise(peer, ctx));
        }
        self.confirm();
    }

    fn handle(self: &mut Broker, Delivered(peer, counts): Delivered, ctx: &mut Context<Self>) {
        let Some(queue) = self.queues.get_mut(&peer) else { return };
        let tickets = queue.answered();
        match counts {
            Some(counts) if counts.len() == tickets.len() => {
                for (ticket, count) in tickets.into_iter().zip(counts) {
                    if let Some(ticket) = ticket {
                        self.record_delivery(ticket, count);
                    }
                }
            }
            _ => self.record_lost(tickets),
        }
        self.send(peer, ctx);
    }

    fn handle(
        self: &mut Broker,
        UpdateInterest { node, incarnation, change }: UpdateInterest,
        ctx: &mut Context<Self>,
    ) -> bool {
        // A peer that is not in the view yet will retry.
        let known = self.view.find(&node).filter(|(_, peer)| peer.member.incarnation == incarnation);
        // Nothing is published to a member that looks down, so its subscriptions must not be confirmed yet.
        let Some((peer, _)) = known.filter(|(peer, _)| self.view.may_answer(*peer)) else { return false };

        let (known_incarnation, interest) =
            self.interests.entry(peer).or_insert_with(|| (incarnation, Interest::default()));
        if *known_incarnation != incarnation {
            *known_incarnation = incarnation;
            *interest = Interest::default();
        }

        let is_new = change.version > interest.version();
        let accepted = interest.take(change.clone()).is_ok();
        if accepted && is_new {
            self.count_remote(node.as_str(), &change);
        } else if !accepted {
            // The peer receives all published messages until it resends its full state.
            self.interests.remove(&peer);
        }

        self.update_store_classes(ctx);
        accepted
    }
);

/// Converts a subscription update from its wire format.
pub fn change(wanted: &SubscriptionUpdate<'_>) -> Change {
    let own = Bytes::copy_from_slice;
    let names =
        |names: &[(Kind, Key<'_>)]| -> Vec<Name> { names.iter().map(|(kind, Key(name))| (*kind, own(name))).collect() };
    Change {
        base: wanted.base,
        version: wanted.version,
        everything: wanted.everything,
        classes: wanted.classes,
        added: names(&wanted.added),
        removed: names(&wanted.removed),
    }
}
