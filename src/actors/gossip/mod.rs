//! The gossip actor: drives the failure detector in `cluster::gossip`, carries its datagrams and reports liveness to
//! the ring actor. It runs outside the data arbiters.
//!
//! Datagrams are read only as fast as they are processed; the kernel drops the excess.

mod busy;
mod names;
mod probe;
mod system_clocks;
mod tunnel;

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use actix::prelude::*;
use futures_util::FutureExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::access::seal::{Refused, Seals};
use crate::actors::paths::Dialer;
use crate::actors::ring::{LivenessChanged, OwnMembership, PullFrom, RingActor, SeedsMet, SeedsResolved};
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::actors::runtime::task::{join_all, spawn};
use crate::actors::runtime::view::SharedView;
use crate::base::counters::{Counter, Counters};
use crate::base::id::NodeId;
use crate::base::limits::DATAGRAM_BYTES_MAX;
use crate::cluster::busy::CHECK_EVERY;
use crate::cluster::gossip::{Effect, Gossip, Member, MemberState, NamedSeed, Refusal, SEEDS_MAX, SeedWatch};
use crate::cluster::system_clocks::REPORT_EVERY;
use crate::cluster::view::{Liveness, LivenessReport};
use crate::net::Udp;
use crate::protocol::datagram::VERSION_SEALED;

/// Maximum datagrams per batch, so that a flood cannot starve the timers.
const DATAGRAMS_PER_BATCH: usize = 64;
/// Interval between DNS lookups of the seeds. A shorter one applies while the node has no peers or no cluster.
const RESOLVE_EVERY: Duration = Duration::from_secs(10);
const RESOLVE_EVERY_ALONE: Duration = Duration::from_secs(1);
/// A duplicate node ID is reported about every ten seconds, and is considered gone after three missed reports.
const DUPLICATE_ID_TIMEOUT: Duration = Duration::from_secs(30);

/// Probes a member now, because a link to it failed.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct ProbeMember(pub NodeId);

/// Announces the shutdown to other members and stops gossiping.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct SayGoodbye;

/// Blocks the arbiter forever, to test a node with a hung actor.
#[doc(hidden)]
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct Hang;

/// Requests the actor's statistics.
#[derive(Message, Debug)]
#[rtype(result = "GossipStats")]
pub struct AskStats;

/// The answer to [`AskStats`].
#[derive(Debug, Clone)]
pub struct GossipStats {
    /// Event counters.
    pub counters: Counters,
    /// The reason why this node is unexpectedly isolated, if it is.
    pub alone: Option<String>,
}

/// Received datagrams with their senders, and the signal that they have been processed.
#[derive(Message)]
#[rtype(result = "()")]
struct Datagrams(Vec<(SocketAddr, Vec<u8>)>, oneshot::Sender<()>);

#[derive(Message)]
#[rtype(result = "()")]
struct Resolved(Vec<NamedSeed>);

/// Results of probing unresponsive seeds over TCP.
#[derive(Message)]
#[rtype(result = "()")]
struct SeedsProbed(Vec<(SocketAddr, String)>);

/// Connects the failure detector to the UDP socket and timers.
pub struct GossipActor {
    core: Gossip,
    clock: Clock,
    started: Instant,
    identity: Identity,
    dialer: Dialer,
    /// `None` on an outbound-only node.
    socket: Option<Rc<Udp>>,
    names: names::Names,
    outgoing: mpsc::UnboundedSender<(SocketAddr, Vec<u8>)>,
    /// The other end of `outgoing`, until the writer task takes it.
    to_send: Option<mpsc::UnboundedReceiver<(SocketAddr, Vec<u8>)>>,
    ring: Addr<RingActor>,
    seeds: Vec<String>,
    seed_watch: SeedWatch,
    /// The address of another process with this node's ID, and when it was last seen.
    duplicate: Option<(SocketAddr, Instant)>,
    /// The core's next deadline, and the timer that is set for it.
    timer: Option<(Instant, SpawnHandle)>,
    counters: Counters,
    /// Datagrams that the writer task could not send.
    unsent: Rc<Cell<u64>>,
    /// Seals datagrams, if the cluster has a key.
    seals: Option<Seals>,
    view: Option<SharedView>,
}

impl GossipActor {
    /// An actor for `core`, whose time counts from `started` on `clock`.
    pub fn new(
        core: Gossip,
        (clock, started): (Clock, Instant),
        identity: Identity,
        socket: Udp,
        ring: Addr<RingActor>,
        seeds: Vec<String>,
    ) -> Self {
        // The channel needs no bound: the core limits its output per tick, and the writer task drains it at once.
        let (outgoing, to_send) = mpsc::unbounded_channel();
        let seals = identity.guard.is_some().then(|| Seals::new(rand::random()));

        Self {
            dialer: Dialer::direct(identity.clone(), clock.round_trip),
            names: names::Names::new(core.address()),
            core,
            clock,
            started,
            seals,
            view: None,
            identity,
            socket: Some(Rc::new(socket)),
            outgoing,
            to_send: Some(to_send),
            ring,
            seeds,
            seed_watch: SeedWatch::default(),
            duplicate: None,
            timer: None,
            counters: Counters::default(),
            unsent: Rc::default(),
        }
    }

    fn now_ms(&self) -> u64 {
        let since = self.clock.monotonic().saturating_duration_since(self.started);
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    /// Performs the core's effects and sets the timer for its next deadline.
    fn run_effects(&mut self, ctx: &mut Context<Self>) {
        while let Some(effect) = self.core.next_effect() {
            self.perform(effect);
        }

        if self.core.take_rejoined() {
            // If the process has just been frozen, this closes the client connections from before the freeze.
            self.clock.freezes().note_replaced(self.clock.uptime(), "the other members marked this node down");
        }

        let faults = self.core.faults() - self.counters.count(Counter::GossipFaults);
        if faults > 0 {
            self.counters.add(Counter::GossipFaults, faults);
            tracing::error!(faults, "internal error in the failure detector");
        }

        self.reset_timer(ctx);
    }

    fn reset_timer(&mut self, ctx: &mut Context<Self>) {
        let deadline = self.core.next_deadline().map(|deadline_ms| self.started + Duration::from_millis(deadline_ms));
        let scheduled = self.timer.map(|(scheduled, _)| scheduled);
        if scheduled == deadline {
            return;
        }

        if let Some((_, handle)) = self.timer.take() {
            ctx.cancel_future(handle);
        }

        let Some(deadline) = deadline else { return };
        let delay = deadline.saturating_duration_since(self.clock.monotonic());
        let handle = ctx.run_later(delay, |actor, ctx| {
            actor.timer = None;
            actor.core.tick(actor.now_ms());
            actor.run_effects(ctx);
        });
        self.timer = Some((deadline, handle));
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Send { to, bytes } => self.send(to, bytes),
            Effect::SeedsMet => self.ring.do_send(SeedsMet),
            Effect::Member(member) => self.ring.do_send(liveness_update(member)),
            Effect::Forgotten(id) => self.ring.do_send(LivenessChanged { id, sighting: None }),
            Effect::DigestDiffers { from, .. } => self.ring.do_send(PullFrom::Address(from)),
            Effect::Refused { refusal, from, log } => {
                self.counters.inc(match refusal {
                    Refusal::Garbage => Counter::DatagramsGarbage,
                    Refusal::Version(_) => Counter::DatagramsVersion,
                    Refusal::Cluster => Counter::DatagramsCluster,
                    Refusal::Full => Counter::MembersRefused,
                });
                if log {
                    self.log_refusal(refusal, from);
                }
            }
            Effect::Twin { address, incarnation } => {
                tracing::error!(%address, incarnation, "another process uses this node's id");
                self.duplicate = Some((address, self.clock.monotonic()));
            }
        }
    }

    fn log_refusal(&self, refusal: Refusal, from: SocketAddr) {
        match refusal {
            Refusal::Cluster => {
                // Datagrams carry only a hash of the cluster name. The sender's TCP probe reveals the name itself.
                tracing::warn!(%from, ours = %self.identity.cluster, "datagram refused: from another cluster name");
            }
            Refusal::Version(VERSION_SEALED) => tracing::warn!(
                %from,
                "datagram refused: it is sealed, and this node has no --cluster-key-file or password"
            ),
            _ => tracing::warn!(%from, reason = ?refusal, "datagram refused"),
        }
    }

    fn send(&mut self, to: SocketAddr, bytes: Vec<u8>) {
        self.counters.inc(Counter::DatagramsSent);
        let (by_udp, by_tunnel) = self.carriers(to);

        // Each copy has its own seal, or the second would count as a replay.
        if by_tunnel {
            let sealed = self.seal(bytes.clone());
            self.dialer.tunnel(to, sealed);
        }
        if by_udp {
            let sealed = self.seal(bytes);
            let _ = self.outgoing.send((to, sealed));
        }
    }

    fn seal(&mut self, bytes: Vec<u8>) -> Vec<u8> {
        match (&mut self.seals, &self.identity.guard) {
            (Some(seals), Some(guard)) => seals.seal(&guard.keys(), self.clock.unix_ms(), &bytes),
            _ => bytes,
        }
    }

    /// Handles an unsealed datagram: a busy notice, a clock report, or else a message for the failure detector.
    fn receive(&mut self, from: SocketAddr, bytes: &[u8]) {
        if self.receive_notice(bytes) {
            return;
        }
        if self.receive_clock_report(bytes) {
            return;
        }
        self.core.receive(self.now_ms(), from, bytes);
    }

    /// Authenticates and unseals a datagram. Returns `None` if it is rejected.
    fn unseal(&mut self, from: SocketAddr, bytes: Vec<u8>) -> Option<Vec<u8>> {
        let (Some(seals), Some(guard)) = (&mut self.seals, &self.identity.guard) else { return Some(bytes) };
        let refused = match seals.open(&guard.keys(), self.clock.unix_ms(), &bytes) {
            Ok(bytes) => return Some(bytes),
            Err(refused) => refused,
        };

        self.counters.inc(match refused {
            Refused::Open | Refused::Key => Counter::DatagramsForeign,
            Refused::Forged => Counter::DatagramsForged,
            Refused::Replayed => Counter::DatagramsReplayed,
        });
        guard.audit_refusal(&self.clock, &from.to_string(), b"(gossip)", &refused.to_string());
        None
    }

    /// Returns the reason why this node is unexpectedly isolated, if it is.
    fn isolation_reason(&self) -> Option<String> {
        let now = self.clock.monotonic();
        let duplicate =
            self.duplicate.filter(|(_, heard)| now.saturating_duration_since(*heard) < DUPLICATE_ID_TIMEOUT);
        match duplicate {
            Some((address, _)) => Some(format!("another process uses this node's id: {address}")),
            None => self.seed_watch.alone(),
        }
    }

    fn resolve_seeds(&self, ctx: &mut Context<Self>) {
        if self.seeds.is_empty() {
            return;
        }

        let net = self.identity.net;
        let seeds = self.seeds.clone();
        let me = ctx.address();
        let family = self.names.family;
        spawn(async move {
            // Resolve concurrently, because each lookup may have to time out.
            let lookups = join_all(seeds.into_iter().map(async |name| {
                let found = net.resolve_for(family, &name).await.map_err(|error| error.to_string());
                NamedSeed { name, found }
            }));
            me.do_send(Resolved(lookups.await));
        });
    }

    /// Finds out over TCP why seeds do not answer.
    fn probe_seeds(&mut self, ctx: &Context<Self>) {
        let dialer = self.dialer.clone();
        let to_ask = self.seed_watch.to_ask();
        let me = ctx.address();
        spawn(async move {
            let probes = to_ask.iter().map(async |address| (*address, probe::diagnose(&dialer, *address).await));
            me.do_send(SeedsProbed(join_all(probes).await));
        });
    }
}

fn liveness_update(member: Member) -> LivenessChanged {
    let liveness = match member.state {
        MemberState::Alive => Liveness::Alive,
        MemberState::Suspect => Liveness::Suspect,
        MemberState::Down | MemberState::Left => Liveness::Down,
    };
    let sighting = LivenessReport { liveness, incarnation: member.incarnation, address: member.address };
    LivenessChanged { id: member.id, sighting: Some(sighting) }
}

/// Sends received datagrams to the actor in batches, waiting until each batch is processed.
async fn receive(socket: Rc<Udp>, to: Addr<GossipActor>) {
    // The extra byte distinguishes a truncated datagram from one of the maximum size.
    let mut buf = [0; DATAGRAM_BYTES_MAX + 1];
    loop {
        let mut batch = Vec::new();
        match socket.receive(&mut buf).await {
            Ok((len, from)) => batch.push((from, buf[..len].to_vec())),
            // An earlier send reached a closed port. This socket is still usable.
            Err(_) => {
                tokio::task::yield_now().await;
                continue;
            }
        }

        while batch.len() < DATAGRAMS_PER_BATCH
            && let Some(Ok((len, from))) = socket.receive(&mut buf).now_or_never()
        {
            batch.push((from, buf[..len].to_vec()));
        }

        let (processed, wait) = oneshot::channel();
        to.do_send(Datagrams(batch, processed));
        if wait.await.is_err() {
            return;
        }
    }
}

async fn send_all(
    socket: Rc<Udp>,
    mut datagrams: mpsc::UnboundedReceiver<(SocketAddr, Vec<u8>)>,
    unsent: Rc<Cell<u64>>,
) {
    while let Some((to, bytes)) = datagrams.recv().await {
        // The protocol tolerates lost datagrams.
        if let Err(error) = socket.send(&bytes, to).await {
            unsent.set(unsent.get() + 1);
            tracing::debug!(%to, %error, "datagram not sent");
        }
    }
}

impl Actor for GossipActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(super::MAILBOX);
        if let Some((socket, to_send)) = self.socket.clone().zip(self.to_send.take()) {
            spawn(receive(socket.clone(), ctx.address()));
            spawn(send_all(socket, to_send, self.unsent.clone()));
        }

        self.resolve_members_later(ctx);
        ctx.run_interval(CHECK_EVERY, |actor, _| actor.announce_if_busy());
        ctx.run_interval(REPORT_EVERY, |actor, _| actor.follow_system_clocks());

        self.resolve_seeds(ctx);
        self.core.tick(self.now_ms());
        self.run_effects(ctx);
    }
}

handlers!(
    fn handle(self: &mut GossipActor, Datagrams(batch, processed): Datagrams, ctx: &mut Context<Self>) {
        self.counters.add(Counter::Datagrams, batch.len() as u64);
        // Tick first, so that a reply that was queued while this node was paused does not count as late.
        self.core.tick(self.now_ms());

        for (from, bytes) in batch {
            if let Some(bytes) = self.unseal(from, bytes) {
                self.dialer.table.with(from, |state| state.udp.received += 1);
                self.receive(from, &bytes);
            }
        }

        self.run_effects(ctx);
        let _ = processed.send(());
    }

    fn handle(self: &mut GossipActor, Resolved(seeds): Resolved, ctx: &mut Context<Self>) {
        let now_ms = self.now_ms();
        let addresses = || seeds.iter().flat_map(|seed| seed.found.iter().flatten().copied());
        self.names.seeds = addresses().take(SEEDS_MAX).collect();
        self.share_addresses();
        self.core.seeds(now_ms, addresses().collect());
        self.run_effects(ctx);

        let should_probe = self.seed_watch.look(now_ms, &seeds, self.core.address(), self.core.answered());
        if should_probe {
            self.probe_seeds(ctx);
        }
        self.ring.do_send(SeedsResolved(seeds, self.core.address()));

        let has_cluster = self.view.as_ref().is_none_or(|view| view.load().bootstrap().is_some());
        let pause = if self.core.connected() && has_cluster { RESOLVE_EVERY } else { RESOLVE_EVERY_ALONE };
        ctx.run_later(pause, |actor, ctx| actor.resolve_seeds(ctx));
    }

    fn handle(self: &mut GossipActor, SeedsProbed(findings): SeedsProbed) {
        for (address, finding) in findings {
            self.seed_watch.learned(address, &finding);
        }
        if let Some(line) = self.seed_watch.line() {
            tracing::warn!("{line}");
        }
    }

    fn handle(self: &mut GossipActor, ours: OwnMembership, ctx: &mut Context<Self>) {
        self.core.local_digest(ours.digest, ours.epoch);
        self.core.introduce(self.now_ms(), ours.members);
        self.run_effects(ctx);
    }

    fn handle(self: &mut GossipActor, ProbeMember(node): ProbeMember, ctx: &mut Context<Self>) {
        if let Some(member) = self.core.member(&node) {
            self.dialer.check(member.address);
        }
        self.core.suspect_hint(self.now_ms(), &node);
        self.run_effects(ctx);
    }

    fn handle(self: &mut GossipActor, _: SayGoodbye, ctx: &mut Context<Self>) {
        self.core.leave(self.now_ms());
        self.run_effects(ctx);
    }

    fn handle(self: &mut GossipActor, _: AskStats) -> MessageResult<AskStats> {
        let mut counters = self.counters.clone();
        counters.add(Counter::DatagramsUnsent, self.unsent.get());
        MessageResult(GossipStats { counters, alone: self.isolation_reason() })
    }

    fn handle(self: &mut GossipActor, _: Hang) {
        loop {
            std::thread::park();
        }
    }
);

#[doc(hidden)]
pub use super::deprecated::gossip::*;
