//! Tells busy nodes from failed ones. See ADR 0037.
//!
//! A data thread that runs one command for long answers no pings. The liveness thread notices this, and sends the other
//! members a [`BusyNotice`]. They then wait for the node instead of failing over. The state is shared between threads,
//! because a blocked thread handles no messages.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::link::Moment;
use super::view::PeerIx;
use crate::base::limits::{BLOCKED_MAX, LINK_SILENCE_MAX, REQUEST_TIMEOUT};
use crate::base::mutex::lock;
use crate::base::vec_map::VecMap;
use crate::protocol::datagram::BusyNotice;

/// The interval between calls of [`Busy::check`].
pub(crate) const CHECK_EVERY: Duration = Duration::from_millis(40);
/// A thread without a heartbeat for this long is blocked. An idle one has a heartbeat every 50 ms.
const BLOCKED_AFTER: Duration = Duration::from_millis(70);
/// A request that has run for this long extends the deadlines of other requests.
const LONG_AFTER: Duration = Duration::from_secs(1);
/// After a longer gap between checks, peers may have failed over.
const CHECK_GAP_MAX: Duration = Duration::from_millis(160);

/// A [`Moment`] that threads share, in steps of 10 ms so that it is rarely written.
#[derive(Debug, Default)]
pub(crate) struct SharedMoment(AtomicU64);

impl SharedMoment {
    fn get(&self) -> Moment {
        Duration::from_millis(self.0.load(Relaxed))
    }

    #[inline]
    pub(crate) fn advance_to(&self, moment: Moment) {
        let ms = moment.as_secs() * 1_000 + u64::from(moment.subsec_millis() / 10 * 10);
        if ms > self.0.load(Relaxed) {
            self.0.fetch_max(ms, Relaxed);
        }
    }
}

/// What one node knows about blocked threads and long requests, its own and those of its peers.
#[derive(Debug, Default)]
pub(crate) struct Busy {
    heartbeats: Mutex<Vec<Weak<SharedMoment>>>,
    /// The first and last of the checks that followed each other without a gap.
    checked_since: SharedMoment,
    checked_at: SharedMoment,
    /// Until when this node reports a long request, and reports itself as blocked.
    long_until: SharedMoment,
    blocked_until: SharedMoment,
    /// Until when each peer, and any peer, counts as blocked.
    peers: Mutex<VecMap<PeerIx, Moment>>,
    any_peer_until: SharedMoment,
    deadlines_from: SharedMoment,
}

impl Busy {
    /// Returns the heartbeat of a data thread, which its event loop must keep advancing.
    pub(crate) fn add_thread(&self, now: Moment) -> Arc<SharedMoment> {
        let heartbeat = Arc::<SharedMoment>::default();
        heartbeat.advance_to(now);
        lock(&self.heartbeats).push(Arc::downgrade(&heartbeat));
        heartbeat
    }

    /// Records progress of a request that does not block its thread, and has run for `elapsed`.
    pub(crate) fn note_progress(&self, elapsed: Duration, now: Moment) {
        if elapsed >= LONG_AFTER {
            self.long_until.advance_to(now + LINK_SILENCE_MAX);
            self.deadlines_from.advance_to(now + REQUEST_TIMEOUT);
        }
    }

    /// Reports this node as blocked, because a large message delays its heartbeats.
    pub(crate) fn report_blocked_until(&self, until: Moment) {
        self.blocked_until.advance_to(until);
    }

    /// Returns the notice to send, if any. `reaches_all` says whether every member understands notices.
    pub(crate) fn check(&self, reaches_all: bool, now: Moment) -> Option<BusyNotice> {
        let resumed = now > self.checked_at.get() + CHECK_GAP_MAX;
        if resumed {
            self.checked_since.advance_to(now);
        }
        self.checked_at.advance_to(now);
        let oldest = lock(&self.heartbeats).iter().filter_map(Weak::upgrade).map(|heartbeat| heartbeat.get()).min();
        let silence = now.saturating_sub(oldest.unwrap_or(now));
        // If the whole process was paused, its threads have had no time to run yet.
        let is_blocked = !resumed && (BLOCKED_AFTER..BLOCKED_MAX).contains(&silence);
        if is_blocked {
            self.note_progress(silence, now);
            if !reaches_all {
                self.checked_since.advance_to(now);
            }
        }
        let is_blocked = is_blocked || now < self.blocked_until.get();
        let has_long_request = now < self.long_until.get();
        (is_blocked || has_long_request).then_some(BusyNotice { is_blocked, has_long_request })
    }

    /// Returns true if all members were told that this node was blocked during the pause that ends now.
    pub(crate) fn was_announced(&self, pause: Duration, now: Moment) -> bool {
        pause < BLOCKED_MAX && self.checked_since.get() + pause <= now && now <= self.checked_at.get() + CHECK_GAP_MAX
    }

    pub(crate) fn receive(&self, peer: PeerIx, notice: BusyNotice, now: Moment) {
        if notice.is_blocked {
            let mut peers = lock(&self.peers);
            peers.retain(|_, until| now < *until);
            peers.insert(peer, now + LINK_SILENCE_MAX);
            self.any_peer_until.advance_to(now + LINK_SILENCE_MAX);
        }
        if notice.has_long_request {
            self.deadlines_from.advance_to(now + REQUEST_TIMEOUT);
        }
    }

    pub(crate) fn is_any_peer_blocked(&self, now: Moment) -> bool {
        now < self.any_peer_until.get()
    }

    /// When the peer last reported a blocked thread, unless that is too long ago.
    pub(crate) fn blocked_at(&self, peer: PeerIx, now: Moment) -> Option<Moment> {
        let until = self.is_any_peer_blocked(now).then(|| lock(&self.peers).get(&peer).copied())??;
        (now < until).then(|| until - LINK_SILENCE_MAX)
    }

    /// No request should time out before this moment, because it may have waited for a long one.
    #[inline]
    pub(crate) fn earliest_deadline(&self) -> Moment {
        self.deadlines_from.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCKED: BusyNotice = BusyNotice { is_blocked: true, has_long_request: false };

    fn ms(ms: u64) -> Moment {
        Duration::from_millis(ms)
    }

    /// Checks at the usual interval, and returns the last notice.
    fn run(busy: &Busy, from_ms: u64, to_ms: u64) -> Option<BusyNotice> {
        (from_ms..=to_ms).step_by(40).fold(None, |_, now| busy.check(true, ms(now)))
    }

    #[test]
    fn blocked_thread_is_announced_until_it_counts_as_failed() {
        let busy = Busy::default();
        let _thread = busy.add_thread(ms(0));
        assert_eq!(run(&busy, 0, 40), None);
        assert_eq!(run(&busy, 80, 400), Some(BLOCKED));
        assert_eq!(busy.earliest_deadline(), ms(0));
        assert_eq!(run(&busy, 440, 8_000), Some(BusyNotice { has_long_request: true, ..BLOCKED }));
        assert_eq!(busy.earliest_deadline(), ms(13_000));
        assert!(busy.was_announced(ms(8_000), ms(8_000)));
        assert_eq!(run(&busy, 8_040, 61_000), None);
        assert!(!busy.was_announced(ms(61_000), ms(61_000)));
    }

    #[test]
    fn paused_process_is_not_busy() {
        let busy = Busy::default();
        let _thread = busy.add_thread(ms(0));
        run(&busy, 0, 40);
        assert!(!busy.was_announced(ms(3_000), ms(3_000)), "the data thread resumes first");
        assert_eq!(busy.check(true, ms(3_000)), None);
        assert!(!busy.was_announced(ms(3_000), ms(3_000)), "the liveness thread resumes first");
    }

    #[test]
    fn older_members_are_not_told() {
        let busy = Busy::default();
        let _thread = busy.add_thread(ms(0));
        for now in (0..=400).step_by(40) {
            busy.check(false, ms(now));
        }
        assert!(!busy.was_announced(ms(400), ms(400)));
    }

    #[test]
    fn notice_expires() {
        let busy = Busy::default();
        busy.receive(PeerIx(1), BLOCKED, ms(1_000));
        assert_eq!([1, 2].map(|peer| busy.blocked_at(PeerIx(peer), ms(1_190))), [Some(ms(1_000)), None]);
        assert_eq!(busy.blocked_at(PeerIx(1), ms(1_200)), None);
    }
}
