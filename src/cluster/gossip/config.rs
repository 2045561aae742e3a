//! Failure detector configuration and the timings derived from it.

use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::PeriodicParams;

use crate::base::id::{ClusterName, NodeId};
use crate::base::round_trip::RoundTrip;
use crate::config::{FAILURE_MS, HEARTBEAT_MS};
use crate::protocol::datagram::PAYLOAD_BYTES_MAX;

/// Maximum tracked members. At the limit the longest-dead member is dropped; if none is dead, new members are rejected.
pub const MEMBERS_MAX: usize = 1024;
/// Maximum seed addresses; further ones are ignored. One name may resolve to many.
pub const SEEDS_MAX: usize = 64;
/// Initial announcement interval of an unconnected node. Doubles up to [`SEARCH_MS_MAX`], with up to 50% jitter added.
pub(super) const SEARCH_MS_MIN: u64 = 250;
/// Maximum backoff. Kept short because it delays a cluster whose seed starts last.
pub(super) const SEARCH_MS_MAX: u64 = 2_000;
/// Announcement interval of a connected node.
pub(super) const ANNOUNCE_MS: u64 = 5_000;
/// Interval between probes of lost members' addresses. A member that restarts without seeds depends on them.
pub(super) const PROBE_LOST_MS: u64 = 200;
/// Maximum dead members contacted per round.
pub(super) const ANNOUNCE_DOWN_MAX: usize = 3;
/// Announcements per tick to members known only from the ring. Each replies with a full datagram.
pub(super) const INTRODUCTIONS_PER_TURN: usize = 16;
/// Maximum challenges sent per tick.
pub(super) const CHALLENGES_PER_TURN_MAX: usize = 16;
/// Approximate number of members that challenge each suspect.
pub(super) const CHALLENGERS: usize = 8;
/// Minimum interval between reports of one sender's differing digest.
pub(super) const DIGEST_NOTICE_MS: u64 = 200;
/// Minimum interval between log lines for each kind of rejected datagram.
pub(super) const REFUSAL_LOG_MS: u64 = 10_000;

/// Failure detector settings.
#[derive(Clone, Debug)]
pub struct GossipConfig {
    /// This node's ID.
    pub node: NodeId,
    /// This node's advertised address.
    pub address: SocketAddr,
    /// Should increase on every restart, like the start time in Unix milliseconds. If it decreases, joining takes a few
    /// more round trips.
    pub incarnation: u64,
    /// Within this time every member of a small cluster is probed by every other.
    pub heartbeat_interval_ms: u64,
    /// Maximum time until a silent member is declared down.
    pub failure_timeout_ms: u64,
    /// Datagrams of other clusters are refused.
    pub cluster: ClusterName,
    /// Addresses used to discover the cluster. May include this node.
    pub seeds: Vec<SocketAddr>,
}

/// Why a configuration was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadTiming {
    /// The heartbeat interval is out of range.
    #[error("heartbeat interval must be 40 ms to 10 minutes")]
    Heartbeat,
    /// The failure timeout is out of range.
    #[error("failure timeout must be 200 ms to 1 hour")]
    Timeout,
    /// The failure timeout does not exceed the heartbeat interval.
    #[error("failure timeout must be longer than the heartbeat interval")]
    Order,
    /// The advertised address is not a valid destination.
    #[error("advertised address must be a unicast address with a port")]
    Address,
}

/// Times derived from the two settings; in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Interval between probes.
    pub probe_ms: u64,
    /// Direct probe timeout, after which three other members probe indirectly.
    pub rtt_ms: u64,
    /// Interval at which pending updates are gossiped.
    pub spread_ms: u64,
    /// How long the member that raised a suspicion waits for it to be refuted.
    pub suspect_ms: u64,
    /// Suspicion timeout on the other members, in case the originator fails.
    pub backstop_ms: u64,
    /// When several members fail, those silent for this long are probed at once.
    pub quiet_ms: u64,
    /// A timer this late means that this node was paused, so silence is not counted against its peers.
    pub stall_ms: u64,
}

impl Timing {
    /// Derives all timings. The defaults of 1000 and 5000 ms give probe 200, rtt 80, spread 100, suspect 1500, quiet
    /// 1000, backstop 2500 and stall 200.
    ///
    /// - `probe_ms` is 1/5 of the heartbeat, so up to six nodes all probe each other within one heartbeat. In SWIM a
    ///   dead member is probed after about one period at any cluster size (Das et al. 2002, section 3.1). With 1/4, ten
    ///   nodes miss the three-second goal in 1 of 200 runs. Capped at 1/25 of the timeout so that a long heartbeat
    ///   cannot exhaust it.
    /// - `rtt_ms` is 2/5 of `probe_ms`, leaving 3/5 for the four hops of an indirect probe.
    /// - `suspect_ms` is 3/10 of the timeout, which gives a suspect seven periods to refute. With the wait for a probe
    ///   (up to three periods among three nodes), the probe itself and dissemination, detection takes half the timeout.
    /// - `quiet_ms` is five periods, the longest silence in a small healthy cluster.
    /// - `backstop_ms` is half the timeout, measured from the arrival of the suspicion.
    ///
    /// # Errors
    /// [`BadTiming`] if the settings are out of range or inconsistent.
    pub fn derive(heartbeat_interval_ms: u64, failure_timeout_ms: u64) -> Result<Self, BadTiming> {
        if !HEARTBEAT_MS.contains(&heartbeat_interval_ms) {
            return Err(BadTiming::Heartbeat);
        }
        if !FAILURE_MS.contains(&failure_timeout_ms) {
            return Err(BadTiming::Timeout);
        }
        if failure_timeout_ms <= heartbeat_interval_ms {
            return Err(BadTiming::Order);
        }
        let probe_ms = (heartbeat_interval_ms / 5).min(failure_timeout_ms / 25);
        Ok(Self {
            probe_ms,
            rtt_ms: probe_ms * 2 / 5,
            spread_ms: probe_ms / 2,
            suspect_ms: failure_timeout_ms * 3 / 10,
            backstop_ms: failure_timeout_ms / 2,
            quiet_ms: probe_ms * 5,
            stall_ms: probe_ms,
        })
    }

    /// Lengthens the timings, so that a direct probe covers one round trip and an indirect one two more.
    pub(super) fn allow(self, round_trip: RoundTrip) -> Self {
        Self {
            probe_ms: round_trip.allow_ms(self.probe_ms, 4),
            rtt_ms: self.rtt_ms + round_trip.excess_ms() * 3 / 2,
            suspect_ms: round_trip.allow_ms(self.suspect_ms, 6),
            backstop_ms: round_trip.allow_ms(self.backstop_ms, 6),
            quiet_ms: round_trip.allow_ms(self.quiet_ms, 20),
            ..self
        }
    }

    /// Builds foca's configuration.
    ///
    /// - Indirect probes use three members, as in SWIM.
    /// - Each update is sent twelve times: three full rounds among five nodes, and about 4 log10(n + 1) for a thousand.
    /// - Dead members are dropped only at [`MEMBERS_MAX`], because old gossip could revive a forgotten identity.
    /// - A member marked down is notified when it sends a message, so a paused node learns to rejoin.
    /// - `join` announces to dead members, because foca stops doing so when alone. Announcing to a live member every
    ///   five seconds completes member lists that do not fit in one reply.
    pub(super) fn foca(self) -> foca::Config {
        let some = |n| NonZeroUsize::new(n).expect("a literal above zero");
        foca::Config {
            probe_period: Duration::from_millis(self.probe_ms),
            probe_rtt: Duration::from_millis(self.rtt_ms),
            num_indirect_probes: some(3),
            max_transmissions: NonZeroU8::new(12).expect("a literal above zero"),
            suspect_to_down_after: Duration::from_millis(self.suspect_ms),
            remove_down_after: None,
            max_packet_size: some(PAYLOAD_BYTES_MAX),
            notify_down_members: true,
            periodic_announce: Some(PeriodicParams { frequency: Duration::from_secs(5), num_members: some(1) }),
            periodic_announce_to_down_members: None,
            periodic_gossip: Some(PeriodicParams {
                frequency: Duration::from_millis(self.spread_ms),
                num_members: some(3),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_timings_are_rejected() {
        assert_eq!(Timing::derive(39, 5000), Err(BadTiming::Heartbeat));
        assert_eq!(Timing::derive(100, 199), Err(BadTiming::Timeout));
        assert_eq!(Timing::derive(1000, 1000), Err(BadTiming::Order));
    }

    #[test]
    fn a_dead_member_is_down_before_the_timeout_for_any_settings() {
        for heartbeat in [40, 100, 250, 1000, 5000, 60_000, 600_000] {
            for timeout in [200, 500, 1000, 5000, 30_000, 600_001, 3_600_000] {
                let Ok(t) = Timing::derive(heartbeat, timeout) else { continue };
                assert!(0 < t.rtt_ms && t.rtt_ms * 2 < t.probe_ms, "{t:?}");
                assert!(t.spread_ms > 0 && t.probe_ms * 7 <= t.suspect_ms, "{t:?}");
                // Three periods until someone probes, one to fail, the suspicion, two to spread.
                assert!(t.probe_ms * 6 + t.suspect_ms < timeout, "{t:?}");
                assert!(t.probe_ms * 6 + t.backstop_ms < timeout, "{t:?}");
            }
        }
    }
}
