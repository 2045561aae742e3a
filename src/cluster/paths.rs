//! Chooses the path to each member from the state of its control connections. See ADR 0040.
//!
//! Members are identified by their gossip address. An outbound-only member has no usable address, and two behind
//! different NATs may even have the same one, so it gets a unique address that is never dialled.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::link::Moment;
use crate::base::id::NodeId;
use crate::base::mutex::lock;
use crate::base::round_trip::RoundTrip;
use crate::base::vec_map::VecMap;

/// The connections that a node relays at once.
pub(crate) const RELAYED_MAX: usize = 2_048;
/// The minimum round trip at which a member counts as distant.
pub(super) const DISTANT_RTT: Duration = Duration::from_millis(10);
/// The upper half of `100::/64`, which RFC 6666 reserves for traffic to be discarded.
const DISCARD_PREFIX: u128 = 0x0100 << 48;
/// The round trip is the least of this many samples, which excludes queueing and scheduling delays.
const SAMPLES: usize = 5;
/// UDP counts as blocked once this many datagrams in a row are lost.
const LOST_DATAGRAMS_MAX: u64 = 2;

/// The gossip address of an outbound-only member.
pub(crate) fn outbound_only_address(node: &NodeId, port: u16) -> SocketAddr {
    (Ipv6Addr::from_bits(DISCARD_PREFIX << 64 | u128::from(xxh3_64(node.as_str().as_bytes()))), port).into()
}

pub(crate) fn is_outbound_only(address: SocketAddr) -> bool {
    matches!(address.ip(), IpAddr::V6(ip) if ip.to_bits() >> 64 == DISCARD_PREFIX)
}

/// How this node connects to a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Path {
    #[default]
    Direct,
    /// The member dials this node when asked.
    Reversed,
    /// Through the member at this address.
    Relayed(SocketAddr),
}

impl Path {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Reversed => "reversed",
            Self::Relayed(_) => "relayed",
        }
    }
}

/// The state of the control connection that this node dials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outbound {
    /// The direct path is presumed to work, so that one lost connection moves no links.
    Dialling,
    Connected,
    /// The dial failed although the member had another path.
    Blocked,
    /// The dial failed, and the member may be down. If it was refused, its host is up and the process is not.
    Failed {
        is_refused: bool,
    },
}

/// What this node knows about reaching one member.
#[derive(Clone, Debug)]
pub(crate) struct PathState {
    outbound: Outbound,
    has_inbound: bool,
    /// The relay, and when the member last answered through it.
    relay: Option<(SocketAddr, Moment)>,
    /// Since when there has been no path.
    lost_at: Option<Moment>,
    samples: VecDeque<Duration>,
    pub(crate) udp: UdpState,
}

/// Detects that a member does not receive this node's datagrams.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UdpState {
    pub(crate) sent: u64,
    pub(crate) received: u64,
    /// The member's latest count of arrivals, and how many had been sent when it changed.
    arrived: u64,
    sent_at_last_arrival: u64,
    is_blocked: bool,
}

impl UdpState {
    /// Records that the member had received `arrived` datagrams after `sent` were sent.
    pub(crate) fn confirm(&mut self, sent: u64, arrived: u64) {
        if arrived != self.arrived {
            self.arrived = arrived;
            self.sent_at_last_arrival = sent;
        }
        self.is_blocked = sent >= self.sent_at_last_arrival + LOST_DATAGRAMS_MAX;
    }
}

impl PathState {
    pub(crate) fn new(address: SocketAddr, now: Moment) -> Self {
        let (outbound, lost_at) =
            if is_outbound_only(address) { (Outbound::Blocked, Some(now)) } else { (Outbound::Dialling, None) };
        Self { outbound, has_inbound: false, relay: None, lost_at, samples: VecDeque::new(), udp: UdpState::default() }
    }

    /// Returns `None` if no path is known to work.
    pub(crate) fn path(&self) -> Option<Path> {
        match self.outbound {
            Outbound::Dialling | Outbound::Connected => Some(Path::Direct),
            // A member that has restarted usually connects first, although its direct path works.
            Outbound::Failed { .. } => None,
            Outbound::Blocked if self.has_inbound => Some(Path::Reversed),
            Outbound::Blocked => self.relay().map(Path::Relayed),
        }
    }

    pub(crate) fn relay(&self) -> Option<SocketAddr> {
        self.relay.map(|(relay, _)| relay)
    }

    /// Returns true if the member answers on a path other than the direct one.
    pub(crate) fn has_indirect_path(&self) -> bool {
        self.has_inbound || self.relay.is_some()
    }

    pub(crate) fn change(&mut self, change: Change, now: Moment) {
        let before = self.path();
        match change {
            Change::Connected => {
                self.outbound = Outbound::Connected;
                self.relay = None;
            }
            Change::Disconnected => self.outbound = Outbound::Dialling,
            Change::DialFailed { .. } if self.has_indirect_path() => self.outbound = Outbound::Blocked,
            Change::DialFailed { is_refused } => self.outbound = Outbound::Failed { is_refused },
            Change::Inbound(true) => {
                self.has_inbound = true;
                self.relay = None;
            }
            Change::Inbound(false) => self.has_inbound = false,
            // The first relay to answer is the fastest. It is kept while it works.
            Change::Answered(relay) if self.needs_relay() && self.relay().is_none_or(|known| known == relay) => {
                self.relay = Some((relay, now));
            }
            Change::RelaySilentSince(moment) => _ = self.relay.take_if(|(_, answered)| *answered < moment),
            Change::RelayLost(lost) => _ = self.relay.take_if(|(relay, _)| *relay == lost),
            Change::Answered(_) => {}
        }

        if self.path() != before {
            self.lost_at = self.path().is_none().then_some(now);
            self.samples.clear();
        }
    }

    /// Returns true if there is no control connection with the member.
    pub(crate) fn needs_relay(&self) -> bool {
        self.outbound != Outbound::Connected && !self.has_inbound
    }

    /// Returns true if gossip must also be sent over control connections.
    pub(crate) fn needs_tunnel(&self) -> bool {
        self.outbound != Outbound::Connected || self.udp.is_blocked
    }

    /// Returns true if the member has had no path since `moment`, and may nevertheless be running.
    pub(crate) fn is_cut_off_since(&self, moment: Moment) -> bool {
        self.lost_at.is_some_and(|lost_at| lost_at < moment) && self.outbound != Outbound::Failed { is_refused: true }
    }

    /// Records a round trip, unless it was measured on a path that is not in use.
    pub(crate) fn measure(&mut self, relay: Option<SocketAddr>, rtt: Duration) {
        if self.path().is_some() && relay == self.relay() {
            self.samples.truncate(SAMPLES - 1);
            self.samples.push_front(rtt);
        }
    }

    pub(crate) fn rtt(&self) -> Option<Duration> {
        self.samples.iter().min().copied()
    }

    /// Returns the round trip if it has stayed above four fifths of the bound.
    pub(crate) fn slow_rtt(&self, round_trip: RoundTrip) -> Option<Duration> {
        self.rtt().filter(|rtt| self.samples.len() == SAMPLES && *rtt > round_trip.bound() * 4 / 5)
    }
}

/// An event that may change a path.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    /// This node's control connection to the member was opened, lost, or could not be opened.
    Connected,
    Disconnected,
    DialFailed {
        is_refused: bool,
    },
    /// Whether the member has a control connection to this node.
    Inbound(bool),
    /// The member answered through this relay.
    Answered(SocketAddr),
    /// Drops a relay through which the member has not answered since then.
    RelaySilentSince(Moment),
    /// This node has no control connection with this relay any more.
    RelayLost(SocketAddr),
}

/// The paths of one node. Requests do not read it; links do when they are dialled.
#[derive(Debug, Default)]
pub(crate) struct PathTable {
    states: Mutex<VecMap<SocketAddr, PathState>>,
    /// The connections that this node relays for others.
    pub(crate) relayed: AtomicUsize,
}

impl PathTable {
    pub(crate) fn get(&self, address: SocketAddr) -> Option<PathState> {
        self.with(address, |state| state.clone())
    }

    pub(crate) fn with<T>(&self, address: SocketAddr, access: impl FnOnce(&mut PathState) -> T) -> Option<T> {
        lock(&self.states).get_mut(&address).map(access)
    }

    /// The path for a new connection. If none is known to work, the direct one is tried.
    pub(crate) fn path(&self, address: SocketAddr) -> Path {
        self.with(address, |state| state.path()).flatten().unwrap_or_default()
    }

    pub(crate) fn insert(&self, address: SocketAddr, now: Moment) {
        lock(&self.states).insert(address, PathState::new(address, now));
    }

    pub(crate) fn remove(&self, address: SocketAddr) {
        lock(&self.states).remove(&address);
    }
}

#[cfg(test)]
mod tests;
