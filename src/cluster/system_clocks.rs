//! Keeps wall time at that of a majority of the members' system clocks. See ADR 0045.
//!
//! A member reports its system clock only while that differs from wall time, so a healthy cluster sends nothing. Whoever
//! hears a majority agree on another time sets a new offset, and the latest setting spreads to all members.

use std::time::Duration;

use super::features::Unsupported;
use super::link::Moment;
use super::view::{PeerIx, View};
use crate::base::feature::Feature;
use crate::base::hlc::UnixMs;
use crate::base::vec_map::VecMap;
use crate::base::wall::WallOffset;
use crate::protocol::datagram::{ClockReport, WallSetting};

/// The interval between calls of [`SystemClocks::tick`].
pub(crate) const REPORT_EVERY: Duration = Duration::from_millis(200);
/// A report counts for this long.
const REPORT_AGE_MAX: Duration = Duration::from_secs(1);
/// Clocks agree if they are this close. It covers the skew between the members' cluster times.
const TOLERANCE_MS: u64 = 1_000;
/// The members to which each tick repeats the setting.
const REPEATS: usize = 2;

/// What one node knows about the system clocks.
#[derive(Debug, Default)]
pub(crate) struct SystemClocks {
    pub(crate) setting: WallSetting,
    /// By how much each system clock was ahead of cluster time, and when that was reported.
    reports: VecMap<PeerIx, (i64, Moment)>,
    /// The incarnation of each member, and its cluster time when this node started.
    cluster_times: VecMap<PeerIx, (u64, UnixMs)>,
    ticks: usize,
}

pub(crate) fn agree(a_ms: i64, b_ms: i64) -> bool {
    a_ms.abs_diff(b_ms) <= TOLERANCE_MS
}

impl SystemClocks {
    /// Returns true if the sender needs this node's setting.
    pub(crate) fn receive(&mut self, from: PeerIx, report: ClockReport, now: Moment) -> bool {
        self.reports.insert(from, (report.system_ahead_ms, now));
        self.setting = self.setting.max(report.setting);
        report.setting < self.setting
    }

    /// Follows a majority, if there is one. Returns the members that get this node's report.
    pub(crate) fn tick(&mut self, view: &View, system_ahead_ms: i64, now: Moment) -> Vec<PeerIx> {
        self.reports.insert(view.me, (system_ahead_ms, now));
        let is_member = |peer: &PeerIx| view.peer(*peer).is_some_and(|peer| !peer.member.is_tombstone());
        self.reports.retain(|peer, (_, at)| now < *at + REPORT_AGE_MAX && is_member(peer));

        let before = self.setting;
        // A node that has yet to meet its cluster is not a majority.
        let knows_members = view.is_standalone() || view.is_replicated() && view.bootstrap().is_some();
        let offset = match view.require(Feature::WallTime) {
            Ok(()) => self.majority(view.current_members().count()).filter(|_| knows_members),
            // That member converts no times, and all must agree on a key's deadline.
            Err(Unsupported::OlderRelease(_)) => Some(WallOffset(0)).filter(|zero| *zero != before.offset),
            Err(Unsupported::Unknown(_)) => None,
        };
        if let Some(offset) = offset.filter(|_| !injected_bug!(ExtraBug::IgnoredSystemClock)) {
            self.setting = WallSetting { revision: before.revision.saturating_add(1), offset };
        }

        let tells_all = self.setting != before || !agree(system_ahead_ms, self.setting.offset.0);
        if !tells_all && self.setting.revision == 0 {
            return Vec::new();
        }

        let others = view.others().map(|(peer, _)| peer);
        let mut peers: Vec<_> =
            others.filter(|peer| view.may_answer(*peer) && view.peer_supports(*peer, Feature::WallTime)).collect();
        if !tells_all {
            self.ticks += 1;
            let first = self.ticks * REPEATS % peers.len().max(1);
            peers.rotate_left(first);
            peers.truncate(REPEATS);
        }
        peers
    }

    /// The median of more than half of the members, if their clocks agree with each other but not with wall time.
    fn majority(&self, members: usize) -> Option<WallOffset> {
        let mut clocks = Vec::from_iter(self.differing().map(|(_, ms)| ms + self.setting.offset.0));
        clocks.sort_unstable();
        let agreeing = clocks.windows(members / 2 + 1).find(|clocks| agree(clocks[0], clocks[clocks.len() - 1]))?;
        Some(WallOffset(agreeing[agreeing.len() / 2]))
    }

    /// The members whose system clocks differ from wall time, and by how many milliseconds they are ahead.
    fn differing(&self) -> impl Iterator<Item = (PeerIx, i64)> {
        let offset = self.setting.offset.0;
        let differing = self.reports.iter().filter(move |(_, (ms, _))| !agree(*ms, offset));
        differing.map(move |(peer, (ms, _))| (*peer, ms - offset))
    }

    /// Records the cluster time that a member has given in a handshake.
    pub(crate) fn note_cluster_time(&mut self, peer: PeerIx, incarnation: u64, time_ms: UnixMs, now: Moment) {
        self.cluster_times.insert(peer, (incarnation, time_ms.saturating_sub(now.as_millis() as u64)));
    }

    /// `started_ms` is this node's cluster time, less its uptime.
    pub(crate) fn problems(&self, view: &View, started_ms: UnixMs) -> Vec<String> {
        // Cluster time never moves back, so a node that started with a fast clock and met no member keeps it.
        let stuck = self.cluster_times.iter().filter_map(|(ix, (incarnation, theirs_ms))| {
            let peer = view.peer(*ix).filter(|peer| view.is_alive(*ix) && peer.member.incarnation == *incarnation)?;
            let ahead_s = theirs_ms.checked_sub(started_ms + TOLERANCE_MS)? / 1_000 + 1;
            Some(format!(
                "`{}` runs {ahead_s} s ahead of this node, which refuses its writes; restart it",
                peer.member.id
            ))
        });
        let describe = |(peer, ms): (PeerIx, i64)| {
            let id = &view.peer(peer)?.member.id;
            let direction = if ms > 0 { "ahead of" } else { "behind" };
            Some(format!("the system clock of `{id}` is {:.0} s {direction} the cluster's", ms.abs() as f64 / 1_000.0))
        };
        self.differing().filter_map(describe).chain(stuck).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_that_agrees_sets_the_time() {
        for (ahead_ms, members, expected) in [
            (&[9_000][..], 1, Some(9_000)),
            (&[900], 1, None),
            (&[9_000, 0], 2, None),
            (&[9_000, 0, 0], 3, None),
            (&[9_000, -9_000, 0], 3, None),
            (&[-9_000, -9_100], 3, Some(-9_000)),
            (&[-9_000, -9_100], 4, None),
            (&[50_000, 9_000, 9_400, 9_800], 5, Some(9_400)),
        ] {
            let mut clocks = SystemClocks::default();
            for (n, system_ahead_ms) in (0..).zip(ahead_ms.iter().copied()) {
                clocks.receive(
                    PeerIx(n),
                    ClockReport { setting: WallSetting::default(), system_ahead_ms },
                    Moment::ZERO,
                );
            }
            assert_eq!(clocks.majority(members), expected.map(WallOffset), "{ahead_ms:?} of {members}");
        }
    }
}
