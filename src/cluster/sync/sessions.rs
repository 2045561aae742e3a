//! Selects and locks the partitions of a repair session, and schedules the next session.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Planner;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::base::slot::{PARTITIONS, Partition};
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::{PeerIx, View};

/// Maximum partitions repaired per session.
pub const PARTITIONS_PER_SESSION: usize = 64;
/// The same with a distant peer, where each session costs several long round trips.
pub(crate) const DISTANT_PARTITIONS_PER_SESSION: usize = 256;
/// Retry delay after a failure.
pub(super) const RETRY_MS: u64 = 500;
/// Retry delay after a lock conflict. Jitter of up to the same amount avoids repeated conflicts.
pub(super) const LOCK_RETRY_MS: u64 = 100;
/// The pause after a session, as a multiple of its duration (Garage's "tranquility"). Limits repair with one peer to a
/// third of the time. A node that lacks data uses the minimum pause.
const REST_FACTOR: u64 = 2;
/// Minimum pause, so that an unrepairable difference causes no busy loop.
pub const REST_MS_MIN: u64 = 10;
/// Maximum pause.
const REST_MS_MAX: u64 = 2_000;

/// How a session ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionEnd {
    /// Partitions that could not be compared: the peer did not answer.
    pub failed: PartitionSet,
    /// Partitions deferred to a later session.
    pub put_off: PartitionSet,
    /// Some were deferred because of a lock conflict or a route mismatch.
    pub refused: bool,
    /// The session's duration.
    pub took_ms: u64,
}

impl Planner {
    /// Selects divergent partitions to repair and locks them until the session ends.
    pub fn choose(&mut self, view: &View, peer: PeerIx, divergent: &PartitionSet, now: UnixMs) -> PartitionSet {
        let free = divergent.difference(&self.turns.taken(now));
        // Different pairs start at different partitions to reduce conflicts.
        let first =
            *self.next_choice.entry(peer).or_insert_with(|| Partition(jitter(view, peer, 0) as u16 % PARTITIONS));
        let around = free.iter().filter(|p| *p >= first).chain(free.iter().filter(|p| *p < first));
        let count = view.rtt_if_distant(peer).map_or(PARTITIONS_PER_SESSION, |_| DISTANT_PARTITIONS_PER_SESSION);
        let chosen: Vec<Partition> = around.take(count).collect();
        if let Some(last) = chosen.last() {
            self.next_choice.insert(peer, Partition((last.0 + 1) % PARTITIONS));
        }
        let chosen = chosen.into_iter().collect();
        self.turns.begin(peer, chosen);
        chosen
    }

    /// Handles a peer's request for repair locks. Returns the partitions granted.
    pub fn visited(&mut self, view: &View, by: &NodeId, requested: PartitionSet, now: UnixMs) -> PartitionSet {
        let Some((peer, _)) = view.find(by).filter(|(peer, _)| *peer != view.me) else { return PartitionSet::EMPTY };
        let goes_first = view.peer(view.me).is_some_and(|me| *by < me.member.id);
        self.turns.grant(peer, requested, goes_first, now)
    }

    /// Ends a session and schedules the next.
    pub fn session_over(&mut self, view: &View, peer: PeerIx, end: &SessionEnd, now: UnixMs) {
        self.busy.remove(&peer);
        self.in_flight.retain(|(_, requested), _| *requested != peer);
        self.turns.end(peer);
        let pending = self.pending.entry(peer).or_insert(PartitionSet::EMPTY);
        *pending = pending.union(&end.put_off);
        let cost = if self.syncing(view) > 0 || self.catch_up.is_behind() { 0 } else { end.took_ms };
        let rest = (REST_FACTOR.saturating_mul(cost)).clamp(REST_MS_MIN, REST_MS_MAX);
        let turn = if end.refused { LOCK_RETRY_MS + jitter(view, peer, now) % LOCK_RETRY_MS } else { 0 };
        let retry = if end.failed.is_empty() { 0 } else { RETRY_MS };
        self.not_before_ms.insert(peer, now + rest.max(turn).max(retry));
        self.diverged(peer, &end.failed);
    }
}

/// Deterministic jitter from the two node IDs and the time.
fn jitter(view: &View, peer: PeerIx, now: UnixMs) -> u64 {
    let id = |peer| view.peer(peer).map_or("", |peer| peer.member.id.as_str());
    xxh3_64_with_seed(format!("{} {}", id(view.me), id(peer)).as_bytes(), now)
}
