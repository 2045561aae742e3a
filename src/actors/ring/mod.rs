//! The ring actor, one per node: the only writer of the membership and the cluster view. It merges peers' memberships,
//! rebuilds the ring and notifies subscribers. The rules are in `cluster::membership`, `cluster::ring` and
//! `cluster::view`.
//!
//! A member *claims* the partitions of which it has complete copies. To *forget* a member is to remove it from the ring
//! while it is down, which voids its claims. An *incarnation* is one run of a node. A *pull* is an exchange of
//! memberships that this node starts.

mod exchange;
mod features;
mod forming;
mod groups;
mod leave;
mod persist;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::Notify;

use self::exchange::{Refusals, RemoteState};
pub(crate) use self::exchange::{decode_tables, feature_table, known_incarnation};
pub(crate) use self::features::learn_features;
pub(crate) use self::forming::{Forming, SeedsResolved};
pub(crate) use self::groups::{GroupChecks, SetGroupChecks};
use self::leave::LeaveState;
pub(crate) use self::leave::SetBlobState;
pub use self::leave::{Depart, Leave, Reshare, Stay};
pub(crate) use self::persist::extended_record;
pub use self::persist::{PersistTo, read_membership, record};
use crate::actors::paths::Dialer;
use crate::actors::runtime::blob_state::BlobState;
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::actors::runtime::task::spawn;
use crate::actors::runtime::view::{SharedView, ViewChanged};
use crate::actors::runtime::visit::Visit;
use crate::base::counters::{Counter, Counters};
use crate::base::feature::Features;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::cluster::features::{FeatureTable, UPGRADE_PATH};
use crate::cluster::forget::{Absences, may_forget};
use crate::cluster::membership::{Member, MemberState, Membership};
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::ring::Ring;
use crate::cluster::rules::RuleTable;
use crate::cluster::view::{Liveness, LivenessReport, PeerIx, View, ViewBuilder};
use crate::disk::Disk;
use crate::net::Net;
use crate::net::client::ClientError;
use crate::protocol::native::encode_payload;

/// Maximum concurrent exchanges. A skipped one is triggered again by the next datagram with a different digest.
const PULLS_MAX: usize = 8;
/// Time that a member gets, after it was down, to notice that itself before requests are forwarded to it.
const RETURN_GRACE: Duration = Duration::from_millis(500);
/// Round trips by which `RETURN_GRACE` grows between distant sites.
const RETURN_ROUND_TRIPS: u64 = 2;
/// Interval between checks for members to forget.
const FORGET_EVERY: Duration = Duration::from_secs(1);

/// Exchange memberships with a node.
#[derive(Message, Clone, Copy, Debug)]
#[rtype(result = "()")]
pub enum PullFrom {
    /// A member.
    Peer(PeerIx),
    /// The node at this address, which need not be a member.
    Address(SocketAddr),
}

/// A membership from another node; answered with the merged one, or with nothing if the node's release is too old.
#[derive(Message, Debug)]
#[rtype(result = "Vec<u8>")]
pub struct Exchange(pub Vec<u8>);

/// Like [`Exchange`], with the reason for a refusal.
#[derive(Message)]
#[rtype(result = "Result<Vec<u8>, String>")]
pub(crate) struct TryExchange(pub(crate) Vec<u8>);

/// A liveness update from the failure detector.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct LivenessChanged {
    /// The member's ID.
    pub id: NodeId,
    /// The member's state, or `None` if the detector has forgotten it.
    pub sighting: Option<LivenessReport>,
}

/// Most of this node's seeds have responded.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct SeedsMet;

/// Claims that this node has complete copies of these partitions.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct Holds {
    /// The claimed partitions.
    pub partitions: PartitionSet,
    /// The bootstrap ID of the data.
    pub founding: u64,
    /// How many times this node had been forgotten when it made the claim.
    pub lapses: u32,
}

/// Take a dead member out of the ring.
#[derive(Message, Debug)]
#[rtype(result = "Result<(), String>")]
pub struct Forget(pub NodeId);

/// Subscribes to the current view and all later ones.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Subscribe(pub Recipient<ViewChanged>);

/// Requests the actor's statistics.
#[derive(Message, Debug)]
#[rtype(result = "RingStats")]
pub struct AskStats;

/// The answer to [`AskStats`].
#[derive(Debug, Clone)]
pub struct RingStats {
    /// Event counters.
    pub counters: Counters,
    /// The last unresolved refusal of a membership exchange.
    pub refused: Option<String>,
}

/// The end of an exchange that this node started.
#[derive(Message)]
#[rtype(result = "()")]
struct Pulled {
    from: SocketAddr,
    result: Result<RemoteState, ClientError>,
}

/// The ring actor's configuration.
pub struct RingConfig {
    /// The node's identity.
    pub identity: Identity,
    /// The node's clock.
    pub clock: Clock,
    /// The node's own member record.
    pub me: Member,
    /// Downtime after which a member is forgotten; `None` disables this.
    pub forget_after: Option<Duration>,
    /// Notified when this node has left.
    pub departed: Arc<Notify>,
}

/// Owns the membership and publishes cluster views.
pub struct RingActor {
    config: RingConfig,
    dialer: Dialer,
    membership: Membership,
    liveness_reports: BTreeMap<NodeId, LivenessReport>,
    features: Arc<FeatureTable>,
    rules: Arc<RuleTable>,
    absences: Absences,
    /// Members within their [`RETURN_GRACE`].
    returned: BTreeSet<NodeId>,
    view_builder: ViewBuilder,
    ring: Arc<Ring>,
    view: SharedView,
    subscribers: Vec<Recipient<ViewChanged>>,
    failure_detector: Option<Recipient<OwnMembership>>,
    /// Liveness has changed since the last view, and a rebuild is scheduled.
    is_outdated: bool,
    /// The addresses with which an exchange is in flight.
    pulling: BTreeSet<SocketAddr>,
    refusals: Refusals,
    seeds_met: bool,
    forming: Forming,
    /// How often others have forgotten this node.
    times_forgotten: u32,
    leave_state: LeaveState,
    groups: Option<Arc<dyn GroupChecks>>,
    blobs: Option<Arc<BlobState>>,
    /// Incarnations that are past `forget_after` but cannot be forgotten safely.
    warned_not_forgotten: BTreeSet<(NodeId, u64)>,
    /// Persists the membership, if there is a data directory.
    disk: Option<Disk>,
    counters: Counters,
}

/// A summary of the membership for the failure detector.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct OwnMembership {
    /// The membership hash, sent in every datagram.
    pub digest: u64,
    /// The ring epoch, sent in every datagram.
    pub epoch: u64,
    /// Each member's ID, incarnation and address. Members that advertise a host name are omitted, because resolving is
    /// too slow.
    pub members: Vec<(NodeId, u64, SocketAddr)>,
}

/// Rebuilds the view if it is still outdated.
#[derive(Message)]
#[rtype(result = "()")]
struct RebuildView;

/// Sets the recipient of [`OwnMembership`] updates.
#[derive(Message)]
#[rtype(result = "()")]
pub struct AnnounceThrough(pub Recipient<OwnMembership>);

/// Adds `me` to `membership` and builds the initial view.
///
/// # Panics
/// Panics if `me` is invalid, which configuration checks rule out, or if `membership` has a later incarnation of it.
pub fn initial_view(me: &Member, mut membership: Membership) -> (Membership, ViewBuilder, View) {
    membership.join(me.clone()).expect("a checked configuration makes a valid member");
    let mut view_builder = ViewBuilder::new(me.id.clone());
    let mut view = view_builder.build(&membership, Arc::new(Ring::build(&membership)), &BTreeMap::new());
    view.set_features(Arc::new(FeatureTable::of(me.id.clone(), me.incarnation, Features::supported())));
    (membership, view_builder, view)
}

impl RingActor {
    /// Creates the actor from the results of [`initial_view`].
    pub fn new(config: RingConfig, membership: Membership, view_builder: ViewBuilder, view: SharedView) -> Self {
        let ring = view.load().ring.clone();
        let features = view.load().features.clone();
        let rules = view.load().rules.clone();
        Self {
            dialer: Dialer::direct(config.identity.clone(), config.clock.round_trip),
            config,
            membership,
            liveness_reports: BTreeMap::new(),
            features,
            rules,
            absences: Absences::default(),
            returned: BTreeSet::new(),
            view_builder,
            ring,
            view,
            subscribers: Vec::new(),
            failure_detector: None,
            is_outdated: false,
            pulling: BTreeSet::new(),
            refusals: Refusals::default(),
            seeds_met: false,
            forming: Forming::default(),
            times_forgotten: 0,
            leave_state: LeaveState::Stay,
            groups: None,
            blobs: None,
            warned_not_forgotten: BTreeSet::new(),
            disk: None,
            counters: Counters::default(),
        }
    }

    pub(crate) fn with_dialer_and_forming(self, dialer: Dialer, forming: Forming) -> Self {
        Self { dialer, forming, ..self }
    }

    /// Merges a membership, the features of its members and the keyspace rules.
    fn merge(&mut self, theirs: &RemoteState, from: Option<SocketAddr>) {
        let changes = match self.membership.merge(&theirs.membership) {
            Ok(changes) => changes,
            Err(refused) => {
                self.log_refused(&refused.to_string(), from);
                return;
            }
        };
        self.counters.inc(Counter::MembershipPulls);
        if !changes.is_empty() {
            self.restore_own_record();
        }

        // The rules go first, because they can put a format in use, which this node's features report.
        let rules_changed = self.merge_rules(&theirs.rules);
        let features_changed = self.merge_features(&theirs.features);

        if features_changed || rules_changed || !changes.is_empty() {
            // Comparing epochs would miss a change: a node that restarts without knowing its previous record starts at
            // the same revision.
            let ring_changed = !changes.records.is_empty() || changes.floor;
            if ring_changed {
                self.rebuild_ring();
            }
            self.publish();
        }
    }

    fn log_refused(&mut self, reason: &str, from: Option<SocketAddr>) {
        self.counters.inc(Counter::NativeErrors);
        tracing::warn!(from = from.map(tracing::field::display), reason, "membership refused");
    }

    /// Call this after a change to the members' records, and then publish a view.
    fn rebuild_ring(&mut self) {
        self.ring = Arc::new(Ring::build(&self.membership));
    }

    fn build_view(&mut self) -> View {
        let reports = self.admitted_reports();
        let mut view = self.view_builder.build(&self.membership, self.ring.clone(), &reports);
        view.missing_seeds = self.missing_seeds();
        view.seeds_met = self.seeds_met && view.missing_seeds.is_empty();
        view.lapses = self.times_forgotten;
        view.set_features(self.features.clone());
        view.set_rules(self.rules.clone());
        for id in &self.returned {
            view.ask_last(id);
        }
        view
    }

    /// Replaces the shared view, persists the membership, and notifies the subscribers and the failure detector.
    fn publish(&mut self) {
        self.is_outdated = false;
        let mut view = self.build_view();

        let before = self.view.load_full();
        let now = self.config.clock.uptime();
        let is_own_record_unchanged =
            view.peer(view.me).map(|me| &me.member) == before.peer(before.me).map(|me| &me.member);
        view.record_changed = if is_own_record_unchanged { before.record_changed } else { now };
        let view = Arc::new(view);
        self.view.store(view.clone());

        let leads = |view: &View| view.roles().is_some_and(|roles| roles.leader == self.config.identity.node);
        if leads(&before) && !leads(&view) {
            // If this process has just resumed from a freeze, this closes the client connections from before it.
            self.config.clock.freezes().note_replaced(now, "another member leads");
        }

        self.persist();
        for subscriber in &self.subscribers {
            subscriber.do_send(ViewChanged(view.clone()));
        }
        if let Some(detector) = &self.failure_detector {
            detector.do_send(self.own_membership());
        }
    }

    fn own_membership(&self) -> OwnMembership {
        let present = self.membership.iter().filter(|member| !member.is_tombstone());
        let with_address =
            |member: &Member| Some((member.id.clone(), member.incarnation, member.address.parse().ok()?));
        OwnMembership {
            digest: self.membership.digest() ^ self.rules.digest(),
            epoch: self.membership.epoch(),
            members: present.filter_map(with_address).collect(),
        }
    }

    /// Starts an exchange of memberships with `from`, unless one with it or too many others are in flight.
    fn pull(&mut self, from: SocketAddr, ctx: &mut Context<Self>) {
        if self.pulling.contains(&from) {
            return;
        }
        if self.pulling.len() >= PULLS_MAX {
            self.counters.inc(Counter::MembershipPullsPutOff);
            return;
        }
        self.pulling.insert(from);

        let dialer = self.dialer.clone();
        let ours = encode_payload(&self.membership);
        let ring = ctx.address();
        let features = self.features.clone();
        let rules = self.rules.clone();
        spawn(async move {
            let result = exchange::exchange(&dialer, from, &ours, &features, &rules).await;
            ring.do_send(Pulled { from, result });
        });
    }

    /// Forgets one member that has been down too long. Only the live node with the lowest ID does this, so that delayed
    /// decisions cannot repeatedly undo a rejoin. Forgetting one per tick gives repair a second before quorums shrink
    /// again.
    fn forget_down_member(&mut self, ctx: &mut Context<Self>) {
        let Some(forget_after) = self.config.forget_after else { return };
        let view = self.view.load_full();
        let uptime = self.config.clock.uptime();
        self.absences.tick(&view, uptime, self.wall_ms());

        let alive = view.peers().filter(|(_, peer)| peer.liveness == Liveness::Alive);
        let lowest_alive = alive.map(|(_, peer)| &peer.member.id).min();
        if lowest_alive != Some(&self.config.me.id) {
            return;
        }

        let long_down = view.others().filter(|(_, peer)| self.absences.is_long(&peer.member.id, uptime, forget_after));
        let (forgettable, needed): (Vec<_>, Vec<_>) = long_down.partition(|(index, _)| may_forget(&view, *index));
        for (_, peer) in needed {
            let is_first_warning = self.warned_not_forgotten.insert((peer.member.id.clone(), peer.member.incarnation));
            if is_first_warning {
                tracing::warn!(
                    node = %peer.member.id,
                    "not forgotten: acknowledged writes could be lost; if the member is permanently gone, run `forget`"
                );
            }
        }

        if let Some((_, peer)) = forgettable.first() {
            self.forget_unless_needed(&peer.member, ctx);
        }
    }

    /// The wall clock, which keeps running during a suspension. In simulation, this is the uncorrected node clock.
    fn wall_ms(&self) -> UnixMs {
        let clock = self.config.clock;
        let ahead_ms = match self.config.identity.net {
            Net::Os => clock.wall_ahead_ms(),
            #[cfg(any(test, feature = "sim"))]
            Net::Sim => -clock.moved_ms(),
        };
        clock.unix_ms().saturating_add_signed(ahead_ms)
    }

    /// A member is reachable again without having restarted. The side that was in the minority has missed writes.
    fn reconnected(&mut self, id: NodeId, previous: Liveness, ctx: &mut Context<Self>) {
        let view = self.view.load();
        if view.is_in_minority() {
            // This node was cut off, so it leaves coordination to the others until it has caught up.
            view.standby.begin();
        } else if previous == Liveness::Down && view.standby.current().is_none() && !injected_bug!(StaleCoordinator) {
            // The member was cut off, and would answer from stale data until it notices. Make it the last choice as
            // coordinator for that long.
            self.returned.insert(id.clone());
            ctx.run_later(self.config.clock.allow(RETURN_GRACE, RETURN_ROUND_TRIPS), move |ring, _| {
                ring.returned.remove(&id);
                ring.publish();
            });
        }
    }

    /// Logs a member's new liveness, and reacts if it has become reachable.
    fn on_new_report(
        &mut self,
        id: NodeId,
        previous: Option<LivenessReport>,
        report: LivenessReport,
        ctx: &mut Context<Self>,
    ) {
        let member = self.membership.member(&id).filter(|member| member.incarnation == report.incarnation);
        let is_known = member.is_some();
        let has_left = member.is_some_and(|member| member.state == MemberState::Left);
        log_liveness(&id, &report, has_left);
        if report.liveness != Liveness::Alive {
            return;
        }

        if let Some(previous) = previous
            && previous.incarnation == report.incarnation
        {
            self.reconnected(id, previous.liveness, ctx);
        }
        if !is_known {
            self.pull(report.address, ctx);
        }
    }

    fn record_liveness(&mut self, id: NodeId, report: Option<LivenessReport>) {
        let is_alive = report.is_some_and(|report| report.liveness == Liveness::Alive);
        self.absences.record_liveness(&id, is_alive, self.config.clock.uptime());
        if is_alive {
            self.warned_not_forgotten.retain(|(known, _)| *known != id);
        }

        match report {
            Some(report) => self.liveness_reports.insert(id, report),
            None => self.liveness_reports.remove(&id),
        };
    }
}

/// Logs a liveness change. A down member is a warning, because its replicas are unavailable.
fn log_liveness(node: &NodeId, &LivenessReport { liveness, address, .. }: &LivenessReport, has_left: bool) {
    if has_left {
        tracing::info!(%node, state = ?MemberState::Left, %address, "member");
    } else if liveness == Liveness::Down {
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
            ctx.run_interval(FORGET_EVERY, Self::forget_down_member);
        }
    }
}

handlers!(
    fn handle(self: &mut RingActor, _: SeedsMet) {
        self.seeds_met = true;
        self.publish();
    }

    fn handle(self: &mut RingActor, pull: PullFrom, ctx: &mut Context<Self>) {
        let address = match pull {
            PullFrom::Address(address) => Some(address),
            PullFrom::Peer(peer) => self.view.load().peer(peer).and_then(|peer| peer.address),
        };
        if let Some(address) = address {
            self.pull(address, ctx);
        }
    }

    fn handle(self: &mut RingActor, Pulled { from, result }: Pulled) {
        self.pulling.remove(&from);

        let checked = result.and_then(|theirs| {
            self.check_compatible(&theirs).map_err(ClientError::Refused)?;
            Ok(theirs)
        });
        self.refusals.note(from, checked.as_ref().err(), self.config.clock.monotonic());

        if let Ok(theirs) = checked {
            self.note_answer(from);
            self.merge(&theirs, Some(from));
        }
    }

    fn handle(self: &mut RingActor, Exchange(bytes): Exchange, ctx: &mut Context<Self>) -> MessageResult<Exchange> {
        MessageResult(Handler::<TryExchange>::handle(self, TryExchange(bytes), ctx).unwrap_or_default())
    }

    fn handle(self: &mut RingActor, TryExchange(bytes): TryExchange) -> Result<Vec<u8>, String> {
        match exchange::decode_with_tables(&bytes) {
            Ok((membership, Some(features), rules)) => {
                let theirs = RemoteState { membership, features, rules };
                self.check_compatible(&theirs)?;
                self.merge(&theirs, None);
            }
            Ok((_, None, _)) => return Err(UPGRADE_PATH.into()),
            Err(reason) => self.log_refused(&reason, None),
        }

        Ok([encode_payload(&(&self.membership, &*self.features)), self.rules.encode()].concat())
    }

    fn handle(
        self: &mut RingActor,
        LivenessChanged { id, sighting: report }: LivenessChanged,
        ctx: &mut Context<Self>,
    ) {
        let previous = self.liveness_reports.get(&id).copied();
        self.record_liveness(id.clone(), report);
        if previous == report {
            return;
        }

        if let Some(report) = report {
            self.on_new_report(id, previous, report, ctx);
        }

        // Coalesce bursts of updates, as after a join or rack failure. A view of 1,000 members takes about 10 ms to
        // build, and the failure detector shares this thread.
        if !self.is_outdated {
            self.is_outdated = true;
            ctx.notify(RebuildView);
        }
    }

    fn handle(self: &mut RingActor, _: RebuildView) {
        if self.is_outdated {
            self.publish();
        }
    }

    fn handle(self: &mut RingActor, holds: Holds) {
        if holds.lapses != self.times_forgotten {
            // The claim predates the node being forgotten, so it is stale.
            return;
        }

        if !holds.partitions.is_empty() {
            self.begin_forming_if_first();
        }

        let me = &self.config.me;
        let owned = self.view.load().owned();
        match self.membership.set_held(&me.id, me.incarnation, holds.partitions, holds.founding, &owned) {
            Ok(true) => self.publish(),
            Ok(false) => {}
            Err(error) => tracing::error!(%error, "cannot record this node's held partitions"),
        }
    }

    fn handle(self: &mut RingActor, Forget(id): Forget) -> Result<(), String> {
        if id == self.config.me.id {
            return Err("a node can't forget itself".into());
        }
        if self.liveness_reports.get(&id).is_some_and(|report| report.liveness == Liveness::Alive) {
            return Err(format!("`{id}` is alive; stop it first"));
        }

        self.membership.forget(&id).map_err(|refused| refused.to_string())?;
        self.rebuild_ring();
        self.publish();
        Ok(())
    }

    fn handle(self: &mut RingActor, Subscribe(subscriber): Subscribe) {
        subscriber.do_send(ViewChanged(self.view.load_full()));
        self.subscribers.push(subscriber);
    }

    fn handle(self: &mut RingActor, AnnounceThrough(recipient): AnnounceThrough) {
        recipient.do_send(self.own_membership());
        self.failure_detector = Some(recipient);
    }

    fn handle(self: &mut RingActor, Visit(run): Visit<RingActor>) -> MessageResult<Visit<RingActor>> {
        MessageResult(run(self))
    }

    fn handle(self: &mut RingActor, _: AskStats) -> MessageResult<AskStats> {
        MessageResult(RingStats { counters: self.counters.clone(), refused: self.refusals.last() })
    }
);

#[doc(hidden)]
pub use super::deprecated::ring::*;
