//! The paths actor, one per node. It keeps a control connection to each member, finds another path where that fails,
//! and relays for other members. The rules are in `cluster::paths`.
//!
//! It has its own thread, so that a slow command on a relay does not interrupt the members that use it.

mod control;
mod dialer;
mod legs;
mod messages;
mod packets;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use self::control::Control;
pub(crate) use self::dialer::Dialer;
pub(crate) use self::messages::{Arrived, PathChanged, Recipients, Tunnelled};
use self::messages::{Check, Open, Received, SendDatagram, SetAddresses};
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::actors::runtime::task::spawn;
use crate::actors::runtime::view::ViewChanged;
use crate::base::feature::Feature;
use crate::base::id::NodeId;
use crate::base::limits::MEMBERS_MAX;
use crate::base::vec_map::VecMap;
use crate::cluster::link::Moment;
use crate::cluster::paths::{Change, Path, is_outbound_only};
use crate::cluster::view::View;
use crate::protocol::paths::CONTROL;

const TICK: Duration = Duration::from_millis(250);
/// The minimum interval between pings, and its growth per member. Pings are sent on the next tick.
const PING_EVERY: Duration = Duration::from_millis(400);
const PING_EVERY_PER_MEMBER: Duration = Duration::from_millis(10);
/// Messages that wait for one control connection.
const QUEUED_MAX: usize = 256;
/// Limits handshakes in progress and, separately, legs that arrive before their request.
const UNAUTHENTICATED_MAX: usize = 256;
/// Control connections with one address. A member that reconnects may leave dead ones behind.
const CONNECTIONS_MAX: usize = 4;

/// The timeout for a ping or a step of a dial. It leaves time to retransmit, and to measure a link that is too slow.
fn answer_timeout(clock: Clock) -> Duration {
    clock.allow(Duration::from_millis(450), 4)
}

/// Identifies a control connection.
#[derive(Clone, Copy)]
struct ControlId {
    member: SocketAddr,
    id: u64,
    is_outbound: bool,
}

struct Connection {
    control_id: ControlId,
    node: NodeId,
    frames: mpsc::Sender<Bytes>,
    task: AbortHandle,
    heard_at: Moment,
    pinged_at: Moment,
    awaits_answer: bool,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A member, a seed, or a node that has connected and is about to join.
#[derive(Default)]
struct Member {
    is_in_view: bool,
    /// Whether this node should have a control connection to it.
    should_dial: bool,
    is_dialling: bool,
    dial_at: Moment,
    connections: Vec<Connection>,
    probed_at: Option<Moment>,
    searches: usize,
}

pub(crate) struct Paths {
    identity: Identity,
    clock: Clock,
    view: Arc<View>,
    /// This node's gossip address.
    own: SocketAddr,
    /// The seeds, each with the node that last answered there.
    seeds: VecMap<SocketAddr, Option<NodeId>>,
    members: VecMap<SocketAddr, Member>,
    legs: legs::Legs,
    recipients: Option<Recipients>,
    handshakes: usize,
    next_id: u64,
    ticked_at: Moment,
    warned_at: Option<Moment>,
}

impl Paths {
    pub(crate) fn new(identity: Identity, clock: Clock, view: Arc<View>, own: SocketAddr) -> Self {
        Self {
            identity,
            clock,
            view,
            own,
            seeds: VecMap::new(),
            members: VecMap::new(),
            legs: legs::Legs::default(),
            recipients: None,
            handshakes: 0,
            next_id: 0,
            ticked_at: clock.uptime(),
            warned_at: None,
        }
    }

    fn member(&mut self, address: SocketAddr) -> &mut Member {
        self.members.entry(address).or_insert_with(|| {
            self.view.paths.insert(address, self.clock.uptime());
            Member::default()
        })
    }

    fn connection(&mut self, member: SocketAddr, id: u64) -> Option<&mut Connection> {
        self.members.get_mut(&member)?.connections.iter_mut().find(|connection| connection.control_id.id == id)
    }

    fn controls(&self, member: SocketAddr) -> Vec<ControlId> {
        self.members.get(&member).iter().flat_map(|member| &member.connections).map(|it| it.control_id).collect()
    }

    fn name(&self, address: SocketAddr) -> String {
        self.view.member_at(address).map_or_else(|| address.to_string(), NodeId::to_string)
    }

    /// Follows the members that have control connections. An outbound-only node also needs them to its seeds.
    fn update_members(&mut self, ctx: &mut Context<Self>) {
        let view = self.view.clone();
        let capable =
            view.current_members().filter(|(ix, _)| *ix != view.me && view.peer_supports(*ix, Feature::Paths));
        let in_view: BTreeSet<SocketAddr> =
            capable.filter_map(|(_, peer)| peer.address).filter(|it| *it != self.own).collect();
        // A seed may be a load balancer, which would send legs to other members. Their own addresses replace it.
        let is_connected = |id: &NodeId| view.find(id).and_then(|(_, peer)| self.best_control(peer.address?)).is_some();
        let seeds =
            self.seeds.iter().filter(|(_, node)| !node.as_ref().is_some_and(is_connected)).map(|(seed, _)| seed);
        let seeds = seeds.filter(|seed| is_outbound_only(self.own) && !is_outbound_only(**seed));
        let wanted: BTreeSet<SocketAddr> = seeds.chain(&in_view).copied().collect();
        for address in &wanted {
            self.member(*address);
        }
        for (address, member) in &mut self.members {
            member.is_in_view = in_view.contains(address);
            member.should_dial = wanted.contains(address) && !is_outbound_only(*address);
        }
        for address in wanted {
            self.maintain(address, ctx);
        }
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        let now = self.clock.uptime();
        let was_paused = now > std::mem::replace(&mut self.ticked_at, now) + 2 * TICK;
        self.legs.purge(now.saturating_sub(self.leg_timeout()));
        ctx.run_later(TICK, Self::tick);
        if was_paused {
            // Answers may still be unread.
            return;
        }
        for address in Vec::from_iter(self.members.keys().copied()) {
            self.check_connections(address, now, ctx);
            let silence = self.ping_interval() + TICK + answer_timeout(self.clock);
            self.change(address, Change::RelaySilentSince(now.saturating_sub(silence)), ctx);
            self.maintain(address, ctx);
        }
    }

    fn ping_interval(&self) -> Duration {
        PING_EVERY.max(PING_EVERY_PER_MEMBER * self.members.len() as u32)
    }

    /// Pings the member's control connections, and closes those that do not answer.
    fn check_connections(&mut self, address: SocketAddr, now: Moment, ctx: &mut Context<Self>) {
        let interval = self.ping_interval();
        let timeout = answer_timeout(self.clock);
        for control_id in self.controls(address) {
            match self.connection(address, control_id.id).map(|it| (it.awaits_answer, now.saturating_sub(it.pinged_at)))
            {
                Some((true, age)) if age > timeout => self.close(control_id, ctx),
                Some((false, age)) if age > interval => self.ping(control_id),
                _ => {}
            }
        }
    }

    /// Dials the member and looks for a relay, if either is due. Forgets a member that is no longer needed.
    fn maintain(&mut self, address: SocketAddr, ctx: &mut Context<Self>) {
        let now = self.clock.uptime();
        let interval = self.ping_interval();
        let Some(member) = self.members.get_mut(&address) else { return };
        let has = |is_outbound| member.connections.iter().any(|it| it.control_id.is_outbound == is_outbound);
        if !member.is_in_view && !member.should_dial && !has(false) {
            self.members.remove(&address);
            return self.view.paths.remove(address);
        }
        // Do not look for a relay until the first dial has finished.
        let has_tried = member.dial_at > Moment::ZERO || !member.should_dial;
        if member.should_dial && !member.is_dialling && !has(true) && now >= member.dial_at {
            member.is_dialling = true;
            let dial = control::dial(self.identity.clone(), self.clock, self.own, address);
            ctx.spawn(dial.into_actor(self).map(move |result, paths, ctx| paths.dialled(address, result, ctx)));
        }
        let is_due = |member: &Member| member.is_in_view && member.probed_at.is_none_or(|at| now > at + interval);
        if has_tried && self.members.get(&address).is_some_and(is_due) {
            self.probe_relays(address);
        }
    }

    fn dialled(&mut self, address: SocketAddr, result: std::io::Result<Control>, ctx: &mut Context<Self>) {
        // A member that returns dials this node, which then dials at once. An outbound-only node has to keep trying.
        let pause = if is_outbound_only(self.own) { TICK / 2 } else { 2 * self.ping_interval() };
        let Some(member) = self.members.get_mut(&address) else { return };
        member.is_dialling = false;
        member.dial_at = self.clock.uptime() + pause;

        match result {
            Ok(control) => {
                if let Some(node) = self.seeds.get_mut(&address) {
                    *node = Some(control.node.clone());
                }
                self.add(control, true, ctx);
                if is_outbound_only(self.own) {
                    self.update_members(ctx);
                }
            }
            Err(error) => {
                tracing::debug!(%address, %error, "failed to open a control connection");
                self.change(
                    address,
                    Change::DialFailed { is_refused: error.kind() == ErrorKind::ConnectionRefused },
                    ctx,
                );
                self.maintain(address, ctx);
            }
        }
    }

    fn add(&mut self, control: Control, is_outbound: bool, ctx: &mut Context<Self>) {
        let address = control.address;
        let node = control.node.clone();
        let now = self.clock.uptime();
        if self.members.len() >= 2 * MEMBERS_MAX && !self.members.contains_key(&address) {
            return;
        }

        self.next_id += 1;
        let control_id = ControlId { member: address, id: self.next_id, is_outbound };
        let (frames, queued) = mpsc::channel(QUEUED_MAX);
        let carry = control.carry(control_id.id, queued, ctx.address());
        let task = spawn(async { drop(carry.await) });
        let connection = Connection {
            control_id,
            node,
            frames,
            task: task.abort_handle(),
            heard_at: now,
            pinged_at: now,
            awaits_answer: false,
        };
        ctx.spawn(task.into_actor(self).map(move |_, paths, ctx| paths.close(control_id, ctx)));
        self.member(address).connections.push(connection);

        let controls = self.controls(address);
        if controls.len() > CONNECTIONS_MAX
            && let Some(oldest) = controls.iter().find(|control_id| !control_id.is_outbound)
        {
            self.close(*oldest, ctx);
        }

        self.change(address, if is_outbound { Change::Connected } else { Change::Inbound(true) }, ctx);
        self.notify(address);
        self.ping(control_id);
    }

    fn close(&mut self, ControlId { member: address, id, is_outbound }: ControlId, ctx: &mut Context<Self>) {
        if self.connection(address, id).is_none() {
            return;
        }
        let member = self.member(address);
        member.connections.retain(|connection| connection.control_id.id != id);
        member.probed_at = None;
        let has_inbound = member.connections.iter().any(|connection| !connection.control_id.is_outbound);
        let is_lost = member.connections.is_empty();
        self.change(address, if is_outbound { Change::Disconnected } else { Change::Inbound(has_inbound) }, ctx);
        self.maintain(address, ctx);
        if is_lost {
            for other in Vec::from_iter(self.members.keys().copied()) {
                self.change(other, Change::RelayLost(address), ctx);
            }
        }
    }

    fn change(&mut self, address: SocketAddr, change: Change, ctx: &mut Context<Self>) {
        let now = self.clock.uptime();
        let changed = self.view.paths.with(address, |state| {
            let before = state.path();
            let was_indirect = state.has_indirect_path();
            state.change(change, now);
            (before, state.path(), !was_indirect && state.has_indirect_path())
        });
        let Some((before, path, is_back)) = changed else { return };
        if is_back && path.is_none() {
            self.member(address).dial_at = now;
            self.maintain(address, ctx);
        }
        if path == before {
            return;
        }
        if [before, path].iter().flatten().any(|path| *path != Path::Direct) {
            tracing::info!(peer = self.name(address), path = path.map_or("none", Path::name), "path changed");
        }
        if path.is_some() { self.notify(address) } else { self.probe_relays(address) }
    }

    fn notify(&self, address: SocketAddr) {
        let Some(recipients) = &self.recipients else { return };
        for links in &recipients.links {
            links.do_send(PathChanged(address));
        }
    }
}

impl Actor for Paths {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(super::MAILBOX);
        self.tick(ctx);
    }
}

handlers!(
    fn handle(self: &mut Paths, recipients: Recipients) {
        self.recipients = Some(recipients);
    }

    fn handle(self: &mut Paths, ViewChanged(view): ViewChanged, ctx: &mut Context<Self>) {
        self.view = view;
        self.update_members(ctx);
    }

    fn handle(self: &mut Paths, SetAddresses { own, seeds }: SetAddresses, ctx: &mut Context<Self>) {
        self.seeds = seeds.into_iter().map(|seed| (seed, self.seeds.get(&seed).cloned().flatten())).collect();
        if std::mem::replace(&mut self.own, own) != own {
            // Members know these connections by the previous address.
            let controls = Vec::from_iter(self.members.keys().flat_map(|address| self.controls(*address)));
            for control_id in controls {
                self.close(control_id, ctx);
            }
        }
        self.update_members(ctx);
    }

    fn handle(self: &mut Paths, Arrived(token, stream): Arrived, ctx: &mut Context<Self>) {
        let Some(stream) = stream.take_over().ok().filter(|_| !is_outbound_only(self.own)) else { return };
        if token != CONTROL {
            self.legs.arrived(token, stream, self.clock.uptime());
        } else if self.handshakes < UNAUTHENTICATED_MAX {
            self.handshakes += 1;
            let accept = control::accept(self.identity.clone(), self.clock, stream);
            ctx.spawn(accept.into_actor(self).map(|result, paths, ctx| {
                paths.handshakes -= 1;
                if let Ok(control) = result {
                    paths.add(control, false, ctx);
                }
            }));
        }
    }
);
