//! The failure detector's effects, and the buffer that collects foca's output.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use foca::{Notification, Runtime, Timer};

use super::identity::Identity;
use crate::base::id::NodeId;
use crate::protocol::datagram::{self, Kind, Stamp};

/// A member's state according to gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberState {
    /// The member responds.
    Alive,
    /// The member missed a probe and can still refute the suspicion.
    Suspect,
    /// The member has failed.
    Down,
    /// The member announced its departure.
    Left,
}

/// A member other than this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's ID.
    pub id: NodeId,
    /// Its address, for both UDP and TCP.
    pub address: SocketAddr,
    /// Changes on restart, even if the member was never seen down.
    pub incarnation: u64,
    /// Its current state.
    pub state: MemberState,
    /// When it entered that state, on the caller's clock.
    pub since_ms: u64,
}

/// Why a datagram was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The envelope or payload is malformed.
    Garbage,
    /// The envelope version is unsupported.
    Version(u8),
    /// The datagram belongs to another cluster.
    Cluster,
    /// The member table is full.
    Full,
}

/// An action for the caller. Effects must be performed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// This node and the seeds that have answered are a majority. Emitted once, and only if there are other seeds.
    SeedsMet,
    /// Send a datagram. Losing it does no harm.
    Send {
        /// The destination.
        to: SocketAddr,
        /// At most `DATAGRAM_BYTES_MAX`.
        bytes: Vec<u8>,
    },
    /// A member is new or has changed.
    Member(Member),
    /// A dead member was forgotten to make room.
    Forgotten(NodeId),
    /// A member's membership digest differs, so pull its membership. At most once per sender per `DIGEST_NOTICE_MS`.
    DigestDiffers {
        /// The member's advertised address.
        from: SocketAddr,
        /// Its digest.
        digest: u64,
        /// Its epoch.
        epoch: u64,
    },
    /// A datagram was refused: count it.
    Refused {
        /// The reason.
        refusal: Refusal,
        /// The source address.
        from: SocketAddr,
        /// Whether the rate limit allows a log line.
        log: bool,
    },
    /// A process at another address uses this node's ID, which disrupts both. Emitted at most once per
    /// `REFUSAL_LOG_MS`.
    Twin {
        /// The other process's address.
        address: SocketAddr,
        /// Its incarnation. The higher one takes precedence.
        incarnation: u64,
    },
}

/// Buffers foca's messages, timers and notifications.
#[derive(Debug)]
pub(super) struct EffectBuffer {
    pub(super) stamp: Stamp,
    /// The envelope kind of foca's next message.
    pub(super) kind: Kind,
    pub(super) effects: VecDeque<Effect>,
    pub(super) alarms: Vec<(Timer<Identity>, Duration)>,
    /// This node is in contact with a live member.
    pub(super) connected: bool,
    /// This node was declared down and rejoined with a new identity.
    pub(super) returned: bool,
}

impl EffectBuffer {
    pub(super) fn new(stamp: Stamp) -> Self {
        let effects = VecDeque::new();
        let alarms = Vec::new();
        Self { stamp, kind: Kind::Packet, effects, alarms, connected: false, returned: false }
    }

    pub(super) fn send(&mut self, to: SocketAddr, kind: Kind, payload: &[u8]) {
        self.effects.push_back(Effect::Send { to, bytes: datagram::encode(self.stamp, kind, payload) });
    }
}

impl Runtime<Identity> for EffectBuffer {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        match notification {
            Notification::Active => self.connected = true,
            Notification::Idle | Notification::Defunct => self.connected = false,
            Notification::Rejoin(_) => {
                self.connected = false;
                self.returned = true;
            }
            // Changes of members are read from foca's list, which also knows suspects.
            _ => {}
        }
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        self.send(to.address, self.kind, data);
    }

    fn submit_after(&mut self, event: Timer<Identity>, after: Duration) {
        self.alarms.push((event, after));
    }
}
