//! Exchanges subscription updates and published messages with peers. At most one update and one batch are in flight to
//! each peer.

use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;

use crate::base::channel::Kind;
use crate::base::counters::Counter;
use crate::base::limits::FRAME_BYTES_TARGET;
use crate::cluster::pubsub::{Change, Interest, Name};
use crate::cluster::view::{Liveness, PeerIx, View};
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Answer, Ask, Key, Message as Native, Published, Wanted};

use super::{Heed, Hub};
use crate::actors::replication::{CallPeer, LinkError};

/// Delay before retrying a failed subscription update.
const TELL_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Reports whether an incarnation of a peer accepted a subscription update.
#[derive(Message)]
#[rtype(result = "()")]
struct Told {
    peer: PeerIx,
    incarnation: u64,
    taken: bool,
}

/// A peer's recipient count for each message of the batch in flight, or `None` if delivery is unknown.
#[derive(Message)]
#[rtype(result = "()")]
struct Delivered(PeerIx, Option<Vec<u64>>);

/// Returns each peer, its incarnation and whether it may be reachable. Suspected peers count as reachable.
pub(crate) fn members(view: &View) -> impl Iterator<Item = (PeerIx, u64, bool)> {
    view.others().map(|(ix, peer)| (ix, peer.member.incarnation, peer.liveness != Liveness::Down))
}

impl Hub {
    /// Applies the current view: drops subscriptions of previous incarnations and messages queued for peers that are
    /// down.
    pub(super) fn follow_members(&mut self) {
        let view = self.view.clone();
        self.ledger.follow(members(&view));
        let is_known = |peer: PeerIx, life| view.peer(peer).is_some_and(|known| known.member.incarnation == life);
        self.interests.retain(|peer, (life, _)| is_known(*peer, *life));
        let is_up = |peer| view.peer(peer).is_some_and(|known| known.liveness != Liveness::Down);
        let lost: Vec<Option<u64>> =
            self.bags.iter_mut().filter(|(peer, _)| !is_up(**peer)).flat_map(|(_, bag)| bag.give_up()).collect();
        self.lose(lost);
    }

    /// Sends a peer the next subscription update, unless one is in flight.
    pub(super) fn tell(&mut self, peer: PeerIx, ctx: &mut Context<Self>) {
        let Some((incarnation, change)) = self.ledger.next(peer, &self.roster) else { return };
        let ask = Ask::Interest(Wanted {
            node: self.identity.node.as_str(),
            incarnation: self.identity.incarnation,
            base: change.base,
            version: change.version,
            everything: change.everything,
            classes: change.classes,
            added: change.added.iter().map(|(kind, name)| (*kind, Key(name))).collect(),
            removed: change.removed.iter().map(|(kind, name)| (*kind, Key(name))).collect(),
        });
        let (asked, hub) = (self.local.replications[0].send(CallPeer { peer, call: Call::ask(&ask) }), ctx.address());
        actix::spawn(async move {
            let taken = answered(asked.await, |answer| matches!(answer, Answer::Done).then_some(())).is_some();
            hub.do_send(Told { peer, incarnation, taken });
        });
    }

    /// Sends a peer the next message batch, unless one is in flight.
    pub(super) fn send(&mut self, peer: PeerIx, ctx: &mut Context<Self>) {
        let Some(batch) = self.bags.get_mut(&peer).and_then(|bag| bag.next(FRAME_BYTES_TARGET)) else { return };
        self.counters.add(Counter::MessagesForwarded, batch.len() as u64);
        let messages = batch.iter().map(|parcel| Published {
            kind: parcel.kind,
            channel: Key(&parcel.channel),
            payload: Key(&parcel.payload),
        });
        let call = Call::ask(&Ask::Publish(messages.collect()));
        let (asked, hub) = (self.local.replications[0].send(CallPeer { peer, call }), ctx.address());
        actix::spawn(async move {
            let counts = answered(asked.await, |answer| match answer {
                Answer::Counts(counts) => Some(counts),
                _ => None,
            });
            hub.do_send(Delivered(peer, counts));
        });
    }
}

/// Decodes a peer's response with `read`. Returns `None` if the call failed or the response is unexpected.
pub(crate) fn answered<T>(
    answer: Result<Result<Bytes, LinkError>, MailboxError>,
    read: impl FnOnce(Answer<'_>) -> Option<T>,
) -> Option<T> {
    let payload = answer.ok()?.ok()?;
    match frame::decode(&payload) {
        Ok(Native::Answer { answer, .. }) => read(answer),
        _ => None,
    }
}

impl Handler<Told> for Hub {
    type Result = ();

    fn handle(&mut self, told: Told, ctx: &mut Self::Context) {
        let peer = told.peer;
        self.ledger.answered(peer, told.incarnation, told.taken);
        if told.taken {
            self.tell(peer, ctx);
        } else {
            ctx.run_later(TELL_AGAIN_AFTER, move |hub, ctx| hub.tell(peer, ctx));
        }
        self.confirm();
    }
}

impl Handler<Delivered> for Hub {
    type Result = ();

    fn handle(&mut self, Delivered(peer, counts): Delivered, ctx: &mut Self::Context) {
        let Some(bag) = self.bags.get_mut(&peer) else { return };
        let tickets = bag.answered();
        match counts {
            Some(counts) if counts.len() == tickets.len() => {
                for (ticket, count) in tickets.into_iter().zip(counts) {
                    ticket.into_iter().for_each(|ticket| self.settle(ticket, count));
                }
            }
            _ => self.lose(tickets),
        }
        self.send(peer, ctx);
    }
}

impl Handler<Heed> for Hub {
    type Result = bool;

    fn handle(&mut self, Heed { node, incarnation, change }: Heed, ctx: &mut Self::Context) -> bool {
        // A peer that is not in the view yet will retry.
        let known = self.view.find(&node).filter(|(_, peer)| peer.member.incarnation == incarnation);
        // Nothing is published to a member that looks down, so its subscriptions must not be confirmed yet.
        let Some((peer, _)) = known.filter(|(peer, _)| self.view.may_answer(*peer)) else { return false };
        let (life, interest) = self.interests.entry(peer).or_insert_with(|| (incarnation, Interest::default()));
        if *life != incarnation {
            (*life, *interest) = (incarnation, Interest::default());
        }
        let taken = interest.take(change).is_ok();
        if !taken {
            // The peer receives all published messages until it resends its full state.
            self.interests.remove(&peer);
        }
        self.attend(ctx);
        taken
    }
}

/// Converts a subscription update from its wire format.
pub fn change(wanted: &Wanted<'_>) -> Change {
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
