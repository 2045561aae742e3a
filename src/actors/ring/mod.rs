//! The ring owner, one per node: the only writer of the membership and of the published view. Merges what others say, draws the ring
//! anew when it changed, and tells those who asked to know. The rules live in `cluster::membership`, `cluster::ring` and `cluster::view`.
//! Never touches a value. Tested in `ring/tests.rs` and exercised by the simulation.
//!
//! Bound: `PULLS_MAX` exchanges at a time; the membership bounds itself.

mod exchange;
mod features;
mod leave;
mod memory;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::Notify;

use crate::base::counters::{Counter, Counters};
use crate::base::feature::Features;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::cluster::features::FeatureTable;
use crate::cluster::forget::{Absences, may_forget};
use crate::cluster::membership::{Member, Membership};
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::ring::Ring;
use crate::cluster::view::{Cartographer, Liveness, PeerIx, Sighting, View};
use crate::disk::Disk;
use crate::net::Net;
use crate::net::client::ClientError;

use self::exchange::Refusals;
use self::leave::Wish;
pub use self::leave::{Depart, Leave, Reshare, Stay};
pub use self::memory::{KeepOn, read_membership, record};
use super::clock::Clock;
use super::identity::Identity;
use super::replication::ViewChanged;
use super::router::SharedView;

/// Exchanges under way at a time; a further one is asked for again by the next datagram that differs.
const PULLS_MAX: usize = 8;
/// Time that a member gets, after it was down, to notice that itself before requests are forwarded to it.
const RETURN_GRACE: Duration = Duration::from_millis(500);
/// How often members that are long gone are looked for.
const FORGET_EVERY: Duration = Duration::from_secs(1);

/// Exchange memberships with a node.
#[derive(Message, Clone, Copy, Debug)]
#[rtype(result = "()")]
pub enum PullFrom {
    /// A member.
    Peer(PeerIx),
    /// Whoever is there.
    Address(SocketAddr),
}

/// A membership from another node; answered with the merged one.
#[derive(Message, Debug)]
#[rtype(result = "Vec<u8>")]
pub struct Exchange(pub Vec<u8>);

/// The failure detector's news.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct Sighted {
    /// Who.
    pub id: NodeId,
    /// What is known; `None` when the detector has forgotten the member.
    pub sighting: Option<Sighting>,
}

/// Most of this node's seeds have been heard.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct SeedsMet;

/// This node holds all of these partitions, as data of this founding.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct Holds {
    /// Which.
    pub partitions: PartitionSet,
    /// Where the data descends from.
    pub founding: u64,
    /// How often this node had been forgotten when that was so.
    pub lapses: u32,
}

/// Take a dead member out of the ring.
#[derive(Message, Debug)]
#[rtype(result = "Result<(), String>")]
pub struct Forget(pub NodeId);

/// Somebody who wants every new view.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Subscribe(pub Recipient<ViewChanged>);

/// What was counted.
#[derive(Message, Debug)]
#[rtype(result = "RingStats")]
pub struct AskStats;

/// The answer to [`AskStats`].
#[derive(Debug, Clone)]
pub struct RingStats {
    /// Counts.
    pub counters: Counters,
    /// Why a member does not say whom it knows.
    pub refused: Option<String>,
}

#[derive(Message)]
#[rtype(result = "()")]
struct Pulled {
    from: SocketAddr,
    membership: Result<Vec<u8>, ClientError>,
}

/// What the ring owner is told at its start.
pub struct RingConfig {
    /// Who this node is.
    pub identity: Identity,
    /// Its clock.
    pub clock: Clock,
    /// What it says of itself.
    pub me: Member,
    /// A member down for this long is forgotten; `None` never.
    pub forget_after: Option<Duration>,
    /// Told when this node has left.
    pub departed: Arc<Notify>,
}

/// The actor.
pub struct RingActor {
    config: RingConfig,
    membership: Membership,
    sightings: BTreeMap<NodeId, Sighting>,
    features: Arc<FeatureTable>,
    absences: Absences,
    /// Members within their [`RETURN_GRACE`].
    returned: BTreeSet<NodeId>,
    cartographer: Cartographer,
    ring: Arc<Ring>,
    view: SharedView,
    subscribers: Vec<Recipient<ViewChanged>>,
    digest: Option<Recipient<OwnMembership>>,
    /// Members were sighted since the picture was drawn, and another is under way.
    is_outdated: bool,
    pulling: BTreeSet<SocketAddr>,
    refusals: Refusals,
    seeds_met: bool,
    /// How often others have forgotten this node.
    lapses: u32,
    wish: Wish,
    /// Lives of members that are down for too long and are waited for all the same.
    held_back: BTreeSet<(NodeId, u64)>,
    /// Where the membership is kept, if it is.
    disk: Option<Disk>,
    counters: Counters,
}

/// What the failure detector is to know of this node's membership.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct OwnMembership {
    /// Its hash. Goes out with every datagram.
    pub digest: u64,
    /// Of the ring. Goes out as well.
    pub epoch: u64,
    /// Whom it names: who, which life, where. But for those who advertise the name of a host: to look it up takes too long.
    pub members: Vec<(NodeId, u64, SocketAddr)>,
}

/// Draw the picture anew, unless that was done meanwhile.
#[derive(Message)]
#[rtype(result = "()")]
struct Redraw;

/// Who is told.
#[derive(Message)]
#[rtype(result = "()")]
pub struct AnnounceThrough(pub Recipient<OwnMembership>);

/// The membership of a node that knows these others, or nobody, and the picture it gives.
///
/// # Panics
/// If `me` is no valid member, which configuration is checked for before, or of an earlier life than `membership` knows.
pub fn knowing(me: &Member, mut membership: Membership) -> (Membership, Cartographer, View) {
    membership.join(me.clone()).expect("a checked configuration makes a valid member");
    let mut cartographer = Cartographer::new(me.id.clone());
    let mut view = cartographer.draw(&membership, Arc::new(Ring::build(&membership)), &BTreeMap::new());
    view.features = Arc::new(FeatureTable::of(me.id.clone(), me.incarnation, Features::supported()));
    (membership, cartographer, view)
}

impl RingActor {
    /// The owner of `view`, which shows what [`knowing`] gave.
    pub fn new(config: RingConfig, membership: Membership, cartographer: Cartographer, view: SharedView) -> Self {
        let (ring, features) = (view.load().ring.clone(), view.load().features.clone());
        Self {
            config,
            membership,
            sightings: BTreeMap::new(),
            features,
            absences: Absences::default(),
            returned: BTreeSet::new(),
            cartographer,
            ring,
            view,
            subscribers: Vec::new(),
            digest: None,
            is_outdated: false,
            pulling: BTreeSet::new(),
            refusals: Refusals::default(),
            seeds_met: false,
            lapses: 0,
            wish: Wish::Stay,
            held_back: BTreeSet::new(),
            disk: None,
            counters: Counters::default(),
        }
    }

    /// Merges a membership. False if it was refused.
    fn merge(&mut self, bytes: &[u8], from: Option<SocketAddr>) -> bool {
        let merged = exchange::decode(bytes)
            .and_then(|theirs| self.membership.merge(&theirs).map_err(|refused| refused.to_string()));
        match merged {
            Ok(changes) => {
                self.counters.inc(Counter::MembershipPulls);
                if !changes.is_empty() {
                    self.stay();
                    // Not the epoch decides: a later life that did not know the former one begins with the same revision.
                    self.publish(!changes.records.is_empty() || changes.floor);
                }
                true
            }
            Err(reason) => {
                self.counters.inc(Counter::NativeErrors);
                tracing::warn!(from = from.map(tracing::field::display), reason, "membership refused");
                false
            }
        }
    }

    fn publish(&mut self, ring_changed: bool) {
        self.is_outdated = false;
        if ring_changed {
            self.ring = Arc::new(Ring::build(&self.membership));
        }
        let mut view = self.cartographer.draw(&self.membership, self.ring.clone(), &self.sightings);
        view.seeds_met = self.seeds_met;
        view.lapses = self.lapses;
        view.features = self.features.clone();
        self.returned.iter().for_each(|id| view.ask_last(id));
        let view = Arc::new(view);
        self.view.store(view.clone());
        self.keep();
        for subscriber in &self.subscribers {
            subscriber.do_send(ViewChanged(view.clone()));
        }
        if let Some(digest) = &self.digest {
            digest.do_send(self.own_membership());
        }
    }

    fn own_membership(&self) -> OwnMembership {
        let there = self.membership.iter().filter(|member| !member.is_tombstone());
        let named = |member: &Member| Some((member.id.clone(), member.incarnation, member.address.parse().ok()?));
        OwnMembership {
            digest: self.membership.digest(),
            epoch: self.membership.epoch(),
            members: there.filter_map(named).collect(),
        }
    }

    fn pull(&mut self, from: SocketAddr, ctx: &mut Context<Self>) {
        if self.pulling.contains(&from) {
            return;
        }
        if self.pulling.len() >= PULLS_MAX {
            self.counters.inc(Counter::MembershipPullsPutOff);
            return;
        }
        self.pulling.insert(from);
        let identity = self.config.identity.clone();
        let ours = exchange::encode(&self.membership);
        let me = ctx.address();
        actix::spawn(async move {
            me.do_send(Pulled { from, membership: exchange::exchange(&identity, from, &ours).await });
        });
    }

    /// Forgets a member that has been down for too long. One node does it, the first of the living, so that a rejoin is not met by several
    /// late verdicts; and one at a time, which gives those who are left a second to compare themselves before still fewer are a quorum.
    fn forget_the_dead(&mut self, _: &mut Context<Self>) {
        let Some(after) = self.config.forget_after else { return };
        let (view, uptime) = (self.view.load_full(), self.config.clock.uptime());
        self.absences.look(&view, uptime, self.wall_ms());
        let first = view.peers().filter(|(_, p)| p.liveness == Liveness::Alive).map(|(_, p)| &p.member.id).min();
        if first != Some(&self.config.me.id) {
            return;
        }
        let long_down = view.others().filter(|(_, peer)| self.absences.is_long(&peer.member.id, uptime, after));
        let (gone, waited_for): (Vec<_>, Vec<_>) = long_down.partition(|(ix, _)| may_forget(&view, *ix));
        for (_, peer) in waited_for {
            if self.held_back.insert((peer.member.id.clone(), peer.member.incarnation)) {
                tracing::warn!(
                    node = %peer.member.id,
                    "not forgotten: it may be among the only ones to have what was acknowledged; if it is gone for good, say `forget`"
                );
            }
        }
        if let Some((_, peer)) = gone.first() {
            let id = &peer.member.id;
            tracing::warn!(node = %id, "forgotten: down for too long");
            if self.membership.forget(id).is_err() {
                tracing::error!(node = %id, "could not be forgotten");
            }
            self.absences.forget(id);
            self.held_back.retain(|(known, _)| known != id);
            self.publish(true);
        }
    }

    /// The machine's wall clock, which goes on during a suspension. A simulated machine shows its node's clock without corrections.
    fn wall_ms(&self) -> UnixMs {
        let clock = self.config.clock;
        let ahead_ms = match self.config.identity.net {
            Net::Os => clock.wall_ahead_ms(),
            #[cfg(feature = "sim")]
            Net::Sim => -clock.moved_ms(),
        };
        clock.unix_ms().saturating_add_signed(ahead_ms)
    }

    /// A member is reachable again without having restarted. The side that was in the minority has missed writes.
    fn reconnected(&mut self, id: NodeId, was: Liveness, ctx: &mut Context<Self>) {
        let view = self.view.load();
        if view.is_in_minority() {
            view.standby.begin();
        } else if was == Liveness::Down && view.standby.current().is_none() && !injected_bug!(StaleCoordinator) {
            self.returned.insert(id.clone());
            ctx.run_later(RETURN_GRACE, move |ring, _| {
                ring.returned.remove(&id);
                ring.publish(false);
            });
        }
    }

    fn note_sighting(&mut self, id: NodeId, sighting: Option<Sighting>) {
        let is_alive = sighting.is_some_and(|seen| seen.liveness == Liveness::Alive);
        self.absences.sighted(&id, is_alive, self.config.clock.uptime());
        if is_alive {
            self.held_back.retain(|(known, _)| *known != id);
        }
        match sighting {
            Some(sighting) => self.sightings.insert(id, sighting),
            None => self.sightings.remove(&id),
        };
    }
}

/// A member that is gone is a warning, for its copies are too.
fn log_sighting(node: &NodeId, &Sighting { liveness, address, .. }: &Sighting) {
    if liveness == Liveness::Down {
        tracing::warn!(%node, state = ?liveness, %address, "member");
    } else {
        tracing::info!(%node, state = ?liveness, %address, "member");
    }
}

impl Actor for RingActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(super::MAILBOX);
        self.negotiate_features(0, ctx);
        if self.config.forget_after.is_some() {
            ctx.run_interval(FORGET_EVERY, Self::forget_the_dead);
        }
    }
}

impl Handler<SeedsMet> for RingActor {
    type Result = ();

    fn handle(&mut self, _: SeedsMet, _: &mut Self::Context) {
        self.seeds_met = true;
        self.publish(false);
    }
}

impl Handler<PullFrom> for RingActor {
    type Result = ();

    fn handle(&mut self, pull: PullFrom, ctx: &mut Self::Context) {
        let address = match pull {
            PullFrom::Address(address) => Some(address),
            PullFrom::Peer(peer) => self.view.load().peer(peer).and_then(|peer| peer.address),
        };
        if let Some(address) = address {
            self.pull(address, ctx);
        }
    }
}

impl Handler<Pulled> for RingActor {
    type Result = ();

    fn handle(&mut self, pulled: Pulled, _: &mut Self::Context) {
        self.pulling.remove(&pulled.from);
        self.refusals.note(pulled.from, pulled.membership.as_ref().err(), self.config.clock.monotonic());
        if let Ok(bytes) = pulled.membership {
            self.merge(&bytes, Some(pulled.from));
        }
    }
}

impl Handler<Exchange> for RingActor {
    type Result = MessageResult<Exchange>;

    fn handle(&mut self, Exchange(bytes): Exchange, _: &mut Self::Context) -> Self::Result {
        self.merge(&bytes, None);
        MessageResult(exchange::encode(&self.membership))
    }
}

impl Handler<Sighted> for RingActor {
    type Result = ();

    fn handle(&mut self, seen: Sighted, ctx: &mut Self::Context) {
        let before = self.sightings.get(&seen.id).copied();
        self.note_sighting(seen.id.clone(), seen.sighting);
        if before == seen.sighting {
            return;
        }
        if let Some(sighting) = seen.sighting {
            let known = self.membership.member(&seen.id).is_some_and(|m| m.incarnation == sighting.incarnation);
            log_sighting(&seen.id, &sighting);
            if let Some(before) = before.filter(|before| before.incarnation == sighting.incarnation)
                && sighting.liveness == Liveness::Alive
            {
                self.reconnected(seen.id, before.liveness, ctx);
            }
            if sighting.liveness == Liveness::Alive && !known {
                self.pull(sighting.address, ctx);
            }
        }
        // Many are sighted together when a node joins or a rack fails. A picture of each would keep the failure detector, which has the same
        // thread, from answering in time: one of a thousand members takes some 10 ms.
        if !self.is_outdated {
            self.is_outdated = true;
            ctx.notify(Redraw);
        }
    }
}

impl Handler<Redraw> for RingActor {
    type Result = ();

    fn handle(&mut self, _: Redraw, _: &mut Self::Context) {
        if self.is_outdated {
            self.publish(false);
        }
    }
}

impl Handler<Holds> for RingActor {
    type Result = ();

    fn handle(&mut self, holds: Holds, _: &mut Self::Context) {
        let me = &self.config.me;
        if holds.lapses != self.lapses {
            // Said before it was heard that what it held counts no more.
            return;
        }
        let owned = self.view.load().owned();
        match self.membership.set_held(&me.id, me.incarnation, holds.partitions, holds.founding, &owned) {
            Ok(true) => self.publish(false),
            Ok(false) => {}
            Err(error) => tracing::error!(%error, "cannot say what this node holds"),
        }
    }
}

impl Handler<Forget> for RingActor {
    type Result = Result<(), String>;

    fn handle(&mut self, Forget(id): Forget, _: &mut Self::Context) -> Self::Result {
        if id == self.config.me.id {
            return Err("a node can't forget itself".into());
        }
        if self.sightings.get(&id).is_some_and(|seen| seen.liveness == Liveness::Alive) {
            return Err(format!("`{id}` is alive; stop it first"));
        }
        self.membership.forget(&id).map_err(|refused| refused.to_string()).map(|_| self.publish(true))
    }
}

impl Handler<Subscribe> for RingActor {
    type Result = ();

    fn handle(&mut self, Subscribe(subscriber): Subscribe, _: &mut Self::Context) {
        subscriber.do_send(ViewChanged(self.view.load_full()));
        self.subscribers.push(subscriber);
    }
}

impl Handler<AnnounceThrough> for RingActor {
    type Result = ();

    fn handle(&mut self, AnnounceThrough(recipient): AnnounceThrough, _: &mut Self::Context) {
        recipient.do_send(self.own_membership());
        self.digest = Some(recipient);
    }
}

impl Handler<AskStats> for RingActor {
    type Result = MessageResult<AskStats>;

    fn handle(&mut self, _: AskStats, _: &mut Self::Context) -> Self::Result {
        MessageResult(RingStats { counters: self.counters.clone(), refused: self.refusals.last() })
    }
}
