//! The state machine of a peer link: redial delay, stall detection and request start deadlines.

use std::time::Duration;

use crate::base::limits::{CALL_BEGINS_MAX, LINK_BYTES_PER_SEC_MIN, LINK_RETRY_AFTER, LINK_SILENCE_MAX};
use crate::base::round_trip::RoundTrip;

/// Time since this node's start.
pub type Moment = Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Disconnected; may be dialled at `until`.
    Closed { until: Moment },
    /// The handshake is in progress.
    Dialling,
    /// Connected. The peer's clock had reached `their_ms` by local time `at`.
    Open { their_ms: u64, at: Moment },
}

/// The result of a link health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkHealth {
    /// No reply is overdue.
    Fine,
    /// Half the silence timeout has passed; ping the peer, which may be busy. Reported once.
    Quiet,
    /// The silence timeout has passed and the link is now stalled. Reported once.
    Silent,
    /// The link is still stalled.
    Stalled,
    /// The stall timeout has passed; reconnect. After a network partition, TCP retransmission backoff can take minutes.
    Lost,
}

/// The link to one peer, across reconnections.
#[derive(Debug)]
pub struct Link {
    phase: Phase,
    generation: u64,
    /// The time of the last activity, or when waiting began.
    quiet_since: Moment,
    pinged: bool,
    stalled: bool,
    round_trip: RoundTrip,
    /// The silence after which the peer is pinged.
    ping_after: Duration,
}

impl Default for Link {
    fn default() -> Self {
        Self::new(RoundTrip::DEFAULT)
    }
}

impl Link {
    pub(crate) fn new(round_trip: RoundTrip) -> Self {
        let phase = Phase::Closed { until: Moment::ZERO };
        let ping_after = LINK_SILENCE_MAX / 2;
        Self { phase, generation: 0, quiet_since: Moment::ZERO, pinged: false, stalled: false, round_trip, ping_after }
    }

    /// Pings a distant peer earlier, so that its answer arrives before the link stalls.
    pub(crate) fn set_rtt(&mut self, rtt: Duration) {
        self.ping_after = self.round_trip.link_silence().saturating_sub(rtt) / 2;
    }

    /// Returns true if the link is dialling or open.
    pub fn is_linked(&self) -> bool {
        !matches!(self.phase, Phase::Closed { .. })
    }

    /// Returns true if the handshake is complete.
    pub fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open { .. })
    }

    /// When the handshake completed.
    pub fn opened_at(&self) -> Option<Moment> {
        if let Phase::Open { at, .. } = self.phase { Some(at) } else { None }
    }

    /// Whether the peer has been silent for too long and has not been heard since.
    pub fn is_stalled(&self) -> bool {
        self.stalled
    }

    /// Returns true if the link is closed and the retry delay has passed.
    pub fn may_dial(&self, now: Moment) -> bool {
        matches!(self.phase, Phase::Closed { until } if until <= now)
    }

    /// Starts a connection. Returns a generation that distinguishes its events from those of earlier connections.
    pub fn dial(&mut self, now: Moment) -> u64 {
        self.phase = Phase::Dialling;
        // Using the time keeps generations increasing even if the peer is forgotten and rejoins.
        self.generation = (self.generation + 1).max(u64::try_from(now.as_nanos()).unwrap_or(u64::MAX));
        self.restart(now);
        self.generation
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Whether this is the generation in use.
    pub fn is_current(&self, generation: u64) -> bool {
        self.is_linked() && self.generation == generation
    }

    /// Completes the handshake. The peer's clock had reached `their_ms` by `at`.
    pub fn opened(&mut self, (their_ms, at): (u64, Moment), now: Moment) {
        self.phase = Phase::Open { their_ms, at };
        self.restart(now);
    }

    /// Replaces the estimate from the handshake. The peer's clock had reached `measured_ms` by `measured_at`.
    pub(crate) fn correct_clock(&mut self, (measured_ms, measured_at): (u64, Moment)) {
        if let Phase::Open { their_ms, at } = &mut self.phase {
            // Rounding up keeps the estimate a lower bound.
            let since_ms = measured_at.saturating_sub(*at).as_nanos().div_ceil(1_000_000);
            *their_ms = measured_ms.saturating_sub(u64::try_from(since_ms).unwrap_or(u64::MAX));
        }
    }

    /// Closes the link and starts the retry delay.
    pub fn close(&mut self, now: Moment) {
        self.phase = Phase::Closed { until: now + LINK_RETRY_AFTER };
        self.stalled = false;
    }

    /// Ends the retry delay, because the peer is known to be back.
    pub(crate) fn allow_dial(&mut self) {
        if let Phase::Closed { until } = &mut self.phase {
            *until = Moment::ZERO;
        }
    }

    /// Records that the peer sent bytes or accepted blocked output.
    pub fn record_activity(&mut self, at: Moment) {
        if at > self.quiet_since {
            self.restart(at);
        }
    }

    /// Starts the silence timer for a new wait.
    pub fn awaits(&mut self, now: Moment) {
        self.restart(now);
    }

    /// Restarts the silence timer after a local pause, because replies may still be unread.
    pub fn resume_after_pause(&mut self, now: Moment) {
        if !self.stalled {
            self.restart(now);
        }
    }

    fn restart(&mut self, at: Moment) {
        self.quiet_since = at;
        self.pinged = false;
        self.stalled = false;
    }

    /// Checks the link's health. `waiting` means that a reply is outstanding.
    pub fn check(&mut self, waiting: bool, now: Moment) -> LinkHealth {
        let silence = now.saturating_sub(self.quiet_since);
        if self.stalled {
            return if silence > self.round_trip.link_stall() { LinkHealth::Lost } else { LinkHealth::Stalled };
        }
        if !self.is_open() || !waiting {
            return LinkHealth::Fine;
        }
        if silence > self.round_trip.link_silence() {
            self.stalled = true;
            return LinkHealth::Silent;
        }
        if silence > self.ping_after && !self.pinged {
            self.pinged = true;
            return LinkHealth::Quiet;
        }
        LinkHealth::Fine
    }

    /// Like [`begins_until`]. Between distant sites, TCP may carry as little as 1 MiB per round trip.
    pub(crate) fn begins_until(&self, now: Moment, ahead_bytes: u64) -> Moment {
        self.round_trip.allow(begins_until(now, ahead_bytes), 3 + (ahead_bytes >> 18).div_ceil(4))
    }

    /// A lower bound on the peer's clock at `moment`, in Unix milliseconds; 0 before the handshake.
    pub fn their_ms(&self, moment: Moment) -> u64 {
        let Phase::Open { their_ms, at } = self.phase else { return 0 };
        their_ms + u64::try_from(moment.saturating_sub(at).as_millis()).unwrap_or(u64::MAX / 2)
    }
}

/// The latest time at which a peer may start a request sent at `now`. Allows for the transfer of `ahead_bytes`, which
/// includes the request. Until then, callers must assume that it may still start.
pub fn begins_until(now: Moment, ahead_bytes: u64) -> Moment {
    let transfer_ms = ahead_bytes.saturating_mul(1_000) / LINK_BYTES_PER_SEC_MIN;
    now + CALL_BEGINS_MAX + Duration::from_millis(transfer_ms)
}

#[doc(hidden)]
pub use super::deprecated::link::*;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn ms(ms: u64) -> Moment {
        Moment::from_millis(ms)
    }

    fn open_since(now: u64) -> Link {
        let mut link = Link::default();
        link.dial(ms(now));
        link.opened((0, ms(now)), ms(now));
        link
    }

    #[test]
    fn silent_link_is_pinged_then_stalled_then_lost() {
        use LinkHealth::*;
        let mut link = open_since(1_000);
        let looks = [
            (1_100, Fine),
            (1_101, Quiet),
            (1_102, Fine),
            (1_200, Fine),
            (1_201, Silent),
            (1_202, Stalled),
            (3_000, Stalled),
            (3_001, Lost),
        ];
        for (now, finding) in looks {
            assert_eq!(link.check(true, ms(now)), finding, "at {now}");
        }
    }

    #[test]
    fn slow_transfer_is_not_silence() {
        let mut link = open_since(0);
        for now in (40..=540).step_by(40) {
            link.record_activity(ms(now - 3));
            assert_eq!(link.check(true, ms(now)), LinkHealth::Fine, "at {now}");
        }
        assert_eq!(link.check(true, ms(520 - 3 + 201)), LinkHealth::Silent);
    }

    #[test]
    fn idle_and_dialling_links_do_not_stall() {
        let mut link = open_since(0);
        assert_eq!(link.check(false, ms(9_000)), LinkHealth::Fine);
        link.awaits(ms(9_000));
        assert_eq!(link.check(true, ms(9_100)), LinkHealth::Fine);
        link.close(ms(9_100));
        link.dial(ms(9_500));
        assert_eq!(link.check(true, ms(19_000)), LinkHealth::Fine);
    }

    #[test]
    fn only_activity_ends_a_stall() {
        let mut link = open_since(0);
        assert_eq!(link.check(true, ms(201)), LinkHealth::Silent);
        link.resume_after_pause(ms(300));
        assert!(link.is_stalled());
        link.record_activity(ms(310));
        assert!(!link.is_stalled());
        assert_eq!(link.check(true, ms(500)), LinkHealth::Quiet);
        link.resume_after_pause(ms(520));
        assert_eq!(link.check(true, ms(600)), LinkHealth::Fine);
    }

    #[test]
    fn redial_waits_and_changes_generation() {
        let mut link = Link::default();
        assert!(link.may_dial(Moment::ZERO));
        let first = link.dial(ms(5));
        assert!(link.is_current(first) && !link.may_dial(ms(9_000)));
        link.close(ms(10));
        assert!(!link.is_current(first) && !link.may_dial(ms(259)) && link.may_dial(ms(260)));
        let second = link.dial(ms(260));
        assert!(link.is_current(second) && !link.is_current(first));
    }

    #[test]
    fn peer_clock_is_estimated_from_handshake() {
        let mut link = Link::default();
        assert_eq!(link.their_ms(ms(9)), 0);
        link.dial(ms(1_000));
        link.opened((7_000, ms(1_010)), ms(1_020));
        assert_eq!(begins_until(ms(1_020), 100), ms(1_220));
        assert_eq!(link.their_ms(ms(1_220)), 7_210);
        assert_eq!(begins_until(ms(1_020), LINK_BYTES_PER_SEC_MIN), ms(2_220));
    }

    proptest! {
        #[test]
        fn link_stalls_only_after_timeout(steps in prop::collection::vec((0u8..4, 0u64..150), 1..60)) {
            let mut link = open_since(0);
            let mut now = 0;
            let mut alive = 0;
            for (step, pause) in steps {
                now += pause;
                match step {
                    0 => {
                        link.record_activity(ms(now));
                        alive = now;
                    }
                    1 => link.resume_after_pause(ms(now)),
                    _ => match link.check(true, ms(now)) {
                        LinkHealth::Silent => prop_assert!(link.is_stalled() && ms(alive) + LINK_SILENCE_MAX < ms(now)),
                        LinkHealth::Fine | LinkHealth::Quiet => prop_assert!(!link.is_stalled()),
                        LinkHealth::Stalled | LinkHealth::Lost => prop_assert!(link.is_stalled()),
                    },
                }
            }
        }
    }
}
