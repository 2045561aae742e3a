//! Keeps the node's clock close to cluster time.
//!
//! Replicas reject the writes of a node whose clock is far ahead. A node that restarts with an earlier clock looks
//! older than its previous incarnation. A node whose machine was suspended rejects all new writes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use actix::Addr;
use futures_util::future::join_all;

use crate::actors::replication::{Mistimed, Replication};
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::actors::runtime::view::SharedView;
use crate::base::hlc::UnixMs;
use crate::base::limits::CLOCK_AHEAD_MAX;
use crate::cluster::view::Liveness;
use crate::net::Net;

/// Timeout for resolving a seed, and again for reading its time.
const TOLD_WITHIN: Duration = Duration::from_millis(400);
/// Maximum members queried per round.
const ASKED_MAX: usize = 16;
/// Maximum tolerated clock skew.
const OFF_MS_MAX: u64 = CLOCK_AHEAD_MAX.as_millis() as u64;
/// Drift at which links are reopened. Start deadlines are sent in the peer's time, using an offset measured at the
/// handshake, which a suspension of the machine invalidates.
const GREETED_OFF_MS_MAX: u64 = 100;
/// Interval between wall clock checks, and minimum interval between query rounds.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Retry delay when no member answers. It is short because expiry times use the unverified clock meanwhile.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// What the data directory recorded about the node's previous run. Zero without one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastRun {
    pub(super) ended_ms: UnixMs,
    pub(super) members: usize,
}

/// Sets the clock of a starting node from its seeds and its data directory. `own` is where this node itself is reached.
pub(super) async fn go_by_cluster(
    identity: &Identity,
    clock: Clock,
    seeds: &[String],
    own: [SocketAddr; 2],
    last: LastRun,
) {
    let asked = seeds.iter().take(ASKED_MAX).map(|seed| seed_ahead_ms(identity, clock, own, seed));
    // By node ID, because two seeds may name one node.
    let told: BTreeMap<String, i64> = join_all(asked).await.into_iter().flatten().collect();
    let disk_ahead_ms = i64::try_from(last.ended_ms).unwrap_or(i64::MAX).saturating_sub_unsigned(clock.unix_ms());
    let ahead_ms = correction_ms(told.into_values().collect(), disk_ahead_ms, last.members);
    if ahead_ms > 0 && ahead_ms == disk_ahead_ms {
        tracing::warn!(
            behind_ms = ahead_ms,
            "the clock was set back since the node last ran: resuming from the stored time"
        );
    } else if ahead_ms != 0 {
        tracing::warn!(cluster_ahead_ms = ahead_ms, "the clock of this machine is off: using cluster time");
    }
    clock.move_by(ahead_ms);
}

/// Returns how far to move a starting clock, given how far the seeds and the last time on disk are ahead of it.
///
/// Starting before the time on disk would undo flushes and expiry. The node does so only if a majority of the members
/// agree on such a time, which shows that its previous run had a fast clock.
fn correction_ms(mut seeds: Vec<i64>, disk: i64, members: usize) -> i64 {
    let adopt = |ahead_ms: i64| if ahead_ms.unsigned_abs() > OFF_MS_MAX { ahead_ms } else { 0 };
    let is_plausible = |ahead_ms: &i64| ahead_ms.saturating_add_unsigned(OFF_MS_MAX) >= disk;
    if let Some(earlier) = median(&mut seeds).filter(|median| !is_plausible(median)) {
        let votes = seeds.iter().chain(&[0]).filter(|ahead_ms| ahead_ms.abs_diff(earlier) <= OFF_MS_MAX).count();
        if 2 * votes > members.min(ASKED_MAX) {
            return adopt(earlier);
        }
    }
    seeds.retain(is_plausible);
    median(&mut seeds).map_or(0, adopt).max(disk)
}

/// Advances the clock when it falls behind the cluster, for example after a suspension.
///
/// Uses the median of the members' clocks, including this one. The wall clock breaks a tie between two. The clock never
/// moves back, because versions have already been issued.
pub(super) async fn keep(identity: Identity, clock: Clock, view: SharedView, links: Vec<Addr<Replication>>) {
    let wall_ahead_ms = || matches!(identity.net, Net::Os).then(|| clock.wall_ahead_ms());
    let (mut wall_was, mut doubted) = (wall_ahead_ms(), false);
    let mut greeted = wall_was;
    loop {
        doubted = doubted || tokio::time::timeout(LOOK_EVERY, clock.doubted()).await.is_ok();
        let wall_is = wall_ahead_ms();
        if wall_is.zip(greeted).is_some_and(|(is, was)| is.abs_diff(was) > GREETED_OFF_MS_MAX) {
            greeted = wall_is;
            links.iter().for_each(|links| links.do_send(Mistimed(None)));
        }
        let stepped = wall_is.zip(wall_was).is_some_and(|(is, was)| is.abs_diff(was) > OFF_MS_MAX);
        if !doubted && !stepped {
            continue;
        }
        wall_was = wall_is;
        let (living, is_alone): (Vec<SocketAddr>, bool) = {
            let view = view.load();
            let living = view.others().filter(|(_, peer)| peer.liveness == Liveness::Alive);
            (living.filter_map(|(_, peer)| peer.address).take(ASKED_MAX).collect(), view.others().next().is_none())
        };
        let asked = living.into_iter().map(|member| ahead_ms(&identity, clock, member));
        let mut told: Vec<i64> = join_all(asked).await.into_iter().flatten().map(|(_, ms)| ms).collect();
        // A node that was disconnected sees all peers as down at first.
        doubted = told.is_empty() && !is_alone;
        if doubted {
            tokio::time::sleep(AGAIN_AFTER).await;
            continue;
        }
        told.push(0);
        if told.len() == 2 {
            // A wall clock that is behind even this node's clock cannot break the tie: the later time wins.
            let peer = told[0];
            told.extend(wall_is.map(|wall| if wall < -(OFF_MS_MAX as i64) { peer } else { wall }));
        }
        if injected_bug!(StandingClock) {
            continue;
        }
        if let Some(behind_ms) = median(&mut told).filter(|ahead_ms| *ahead_ms > OFF_MS_MAX as i64) {
            tracing::warn!(behind_ms, "node clock had fallen behind; advanced to the cluster time");
            clock.move_by(behind_ms);
            wall_was = wall_ahead_ms();
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Returns a seed's node ID and clock offset, or `None` if it is this node or does not answer.
async fn seed_ahead_ms(identity: &Identity, clock: Clock, own: [SocketAddr; 2], seed: &str) -> Option<(String, i64)> {
    let found = tokio::time::timeout(TOLD_WITHIN, identity.net.resolve_for(own[0], seed)).await.ok()?.ok()?;
    ahead_ms(identity, clock, found.into_iter().find(|address| !own.contains(address))?).await
}

/// Returns the ID of the node at `to` and how far its clock is ahead.
async fn ahead_ms(identity: &Identity, clock: Clock, to: SocketAddr) -> Option<(String, i64)> {
    let member = tokio::time::timeout(TOLD_WITHIN, identity.dial(to)).await.ok()?.ok()?;
    let theirs = i64::try_from(member.welcomed.now_ms).ok()?;
    Some((member.welcomed.node, theirs.saturating_sub_unsigned(clock.unix_ms())))
}

/// Returns the lower median, which ignores a single wrong clock among three or more.
fn median(values: &mut [i64]) -> Option<i64> {
    values.sort_unstable();
    values.get(values.len().checked_sub(1)? / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_ignores_one_wrong_clock() {
        assert_eq!(median(&mut []), None);
        assert_eq!(median(&mut [7]), Some(7));
        assert_eq!(median(&mut [3_600_000, -3, 2]), Some(2));
        assert_eq!(median(&mut [-3_600_000, 5, 1]), Some(1));
    }

    #[test]
    fn only_a_majority_takes_a_node_back_before_the_time_on_its_disk() {
        const HOUR: i64 = 3_600_000;
        let cases: [(&[i64], i64, i64, &str); 8] = [
            (&[], HOUR, HOUR, "this clock was set back and no seed answers"),
            (&[200], -9_000, 0, "the clocks agree"),
            (&[-HOUR], -2 * HOUR, -HOUR, "this clock is fast"),
            (&[-HOUR], -9_000, 0, "the only seed has an old clock"),
            (&[-HOUR, 3], -9_000, 0, "one of two seeds has an old clock"),
            (&[HOUR, 3 * HOUR], 2 * HOUR, 3 * HOUR, "this node and one seed have old clocks"),
            (&[-HOUR, -HOUR], -9_000, -HOUR, "this clock was and is fast"),
            (&[3], HOUR, 0, "this clock was fast and has been corrected"),
        ];
        for (seeds, disk, expected, case) in cases {
            assert_eq!(correction_ms(seeds.to_vec(), disk, 3), expected, "{case}");
        }
    }

    #[test]
    fn correction_applies_to_all_clock_copies() {
        let clock = Clock::starting_at(10_000);
        let copy = clock;
        clock.move_by(3_600_000);
        assert!(copy.unix_ms() >= 3_610_000);
        clock.move_by(-3_603_000);
        assert!((7_000..9_000).contains(&copy.unix_ms()));
        clock.move_by(-60_000);
        assert!(copy.unix_ms() < 2_000, "there is nothing before 1970");
        assert_eq!(clock.moved_ms(), -63_000);
    }
}
