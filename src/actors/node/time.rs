//! Keeps the node's clock close to cluster time.
//!
//! Replicas reject the writes of a node whose clock is far ahead. A node that restarts with an earlier clock looks
//! older than its previous incarnation. A node whose machine was suspended rejects all new writes.

use std::net::SocketAddr;
use std::time::Duration;

use actix::Addr;

use super::World;
use super::disk::{DiskError, LastRun};
use crate::actors::paths::Dialer;
use crate::actors::replication::{ClockDrifted, Replication};
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::actors::runtime::task::{join_all, spawn_blocking};
use crate::actors::runtime::view::SharedView;
use crate::base::limits::CLOCK_AHEAD_MAX;
use crate::base::vec_map::VecMap;
use crate::cluster::system_clocks::{REPORT_EVERY, agree};
use crate::cluster::view::{Liveness, Peer};
use crate::config::Config;
use crate::disk::small_files::{SmallFiles, StoredTime};
use crate::net::Net;

/// Timeout for resolving a seed, and again for reading its time.
const QUERY_TIMEOUT: Duration = Duration::from_millis(400);
/// Maximum members queried per round.
pub(super) const QUERIED_MAX: usize = 16;
/// Maximum tolerated clock skew.
const SKEW_MS_MAX: u64 = CLOCK_AHEAD_MAX.as_millis() as u64;
/// Drift at which the peers' clocks are measured again. Start deadlines are sent in the peer's time, using an offset that
/// a suspension of the machine invalidates.
const LINK_DRIFT_MS_MAX: u64 = 100;
/// Interval between wall clock checks, and minimum interval between query rounds.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Retry delay when no member answers. It is short because expiry times use the unverified clock meanwhile.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The timeout for one request on a new connection.
pub(super) fn query_timeout(dialer: &Dialer) -> Duration {
    dialer.round_trip.allow(QUERY_TIMEOUT, 10)
}

/// Continues the cluster time of the previous run, if that differed from the system clock. Returns the task that stores
/// later changes.
pub(super) fn resume(
    config: &Config,
    world: World,
    last: LastRun,
) -> Result<impl Future<Output = ()> + use<>, DiskError> {
    let clock = world.clock;
    let files = config.data_dir.as_deref().map(SmallFiles::new);
    let stored = files.as_ref().map(SmallFiles::read_wall_time).transpose()?.unwrap_or_default();
    clock.with_system_clocks(|clocks| clocks.setting = stored.wall);
    // A clock that was wrong may have been corrected since. The shorter time since the last run expires fewer keys.
    // A time before the last run wraps around, and so counts as the longest.
    let corrections = stored.system_ahead_ms.into_iter().chain([stored.wall.offset.0]).map(i64::saturating_neg);
    let downtime_ms = |ms: &i64| (clock.unix_ms().saturating_add_signed(*ms) + SKEW_MS_MAX).wrapping_sub(last.ended_ms);
    clock.move_by(corrections.min_by_key(downtime_ms).unwrap_or(0));
    Ok(store_changes(world, files, stored))
}

async fn store_changes(World { clock, net, .. }: World, files: Option<SmallFiles>, mut stored: StoredTime) {
    let mut logged = stored.wall;
    loop {
        tokio::time::sleep(REPORT_EVERY).await;
        let wall = clock.wall_setting();
        let ahead_ms = clock.system_ahead_ms();
        let step_ms = wall.offset.0 - std::mem::replace(&mut logged, wall).offset.0;
        if step_ms != 0 {
            tracing::warn!(step_ms, "wall time follows a correction of the system clocks");
        }
        let ahead_ms = stored.system_ahead_ms.filter(|ms| agree(*ms, ahead_ms)).unwrap_or(ahead_ms);
        let current = StoredTime { wall, system_ahead_ms: Some(ahead_ms).filter(|ms| !agree(*ms, wall.offset.0)) };
        if let Some(files) = files.clone().filter(|_| current != stored) {
            // A failed write is repeated. The data log reports the state of the disk.
            let write = move || files.write_wall_time(current).is_ok();
            let is_stored = if net == Net::Os { spawn_blocking(write).await.unwrap_or(false) } else { write() };
            stored = if is_stored { current } else { stored };
        }
    }
}

/// Sets the clock of a starting node from its seeds and its data directory. `own` is where this node itself is reached.
pub(super) async fn adopt_cluster_time(
    dialer: &Dialer,
    clock: Clock,
    seeds: &[String],
    own: [SocketAddr; 2],
    last: LastRun,
) {
    let queries = seeds.iter().take(QUERIED_MAX).map(|seed| seed_ahead_ms(dialer, clock, own, seed));
    // By node ID, because two seeds may name one node.
    let offsets: VecMap<String, i64> = join_all(queries).await.into_iter().flatten().collect();
    let disk_ahead_ms = i64::try_from(last.ended_ms).unwrap_or(i64::MAX).saturating_sub_unsigned(clock.unix_ms());
    let ahead_ms = correction_ms(offsets.into_values().collect(), disk_ahead_ms, last.members);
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
    let adopt = |ahead_ms: i64| if ahead_ms.unsigned_abs() > SKEW_MS_MAX { ahead_ms } else { 0 };
    let is_plausible = |ahead_ms: &i64| ahead_ms.saturating_add_unsigned(SKEW_MS_MAX) >= disk;
    if let Some(earlier) = median(&mut seeds).filter(|median| !is_plausible(median)) {
        let votes = seeds.iter().chain(&[0]).filter(|ahead_ms| ahead_ms.abs_diff(earlier) <= SKEW_MS_MAX).count();
        if 2 * votes > members.min(QUERIED_MAX) {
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
pub(super) async fn track_cluster_time(dialer: Dialer, clock: Clock, view: SharedView, links: Vec<Addr<Replication>>) {
    let wall_ahead_ms =
        || matches!(dialer.identity.net, Net::Os).then(|| clock.wall_ahead_ms() - clock.wall_offset().0);
    let mut wall_was = wall_ahead_ms();
    let mut needs_check = false;
    let mut wall_at_handshake = wall_was;
    let mut has_stepped = false;
    let measure_offsets = || {
        for replication in &links {
            replication.do_send(ClockDrifted(None));
        }
    };

    loop {
        needs_check = needs_check || tokio::time::timeout(CHECK_EVERY, clock.check_requested()).await.is_ok();
        let wall_is = wall_ahead_ms();
        let drift_ms = wall_is.zip(wall_at_handshake).map_or(0, |(is, was)| is - was);
        if drift_ms.unsigned_abs() > LINK_DRIFT_MS_MAX {
            wall_at_handshake = wall_is;
            // A longer suspension shows in the members' times. A correction does not, and changes no offset.
            if (0..=SKEW_MS_MAX as i64).contains(&drift_ms) {
                measure_offsets();
            }
        }

        has_stepped |= wall_is.zip(wall_was).is_some_and(|(is, was)| is.abs_diff(was) > SKEW_MS_MAX);
        if !needs_check && !has_stepped {
            continue;
        }
        wall_was = wall_is;

        // A node whose seeds did not answer at startup takes the time of the members that have data.
        let is_empty = view.load().claimed().is_empty();
        let is_formed = view.load().bootstrap().is_some();
        let is_joining = is_empty && is_formed;
        let (living, is_alone): (Vec<SocketAddr>, bool) = {
            let view = view.load();
            let counts = |peer: &Peer| !is_joining || !peer.member.held.partitions.is_empty();
            let living = view.others().filter(|(_, peer)| peer.liveness == Liveness::Alive && counts(peer));
            (living.filter_map(|(_, peer)| peer.address).take(QUERIED_MAX).collect(), view.others().next().is_none())
        };
        let queries = living.into_iter().map(|member| ahead_ms(&dialer, clock, member));
        let mut offsets: Vec<i64> = join_all(queries).await.into_iter().flatten().map(|(_, ms)| ms).collect();

        // A node that was disconnected sees all peers as down at first.
        needs_check = offsets.is_empty() && !is_alone;
        if needs_check {
            tokio::time::sleep(RETRY_AFTER).await;
            continue;
        }
        if std::mem::take(&mut has_stepped) && offsets.iter().any(|ahead_ms| ahead_ms.unsigned_abs() > SKEW_MS_MAX) {
            measure_offsets();
        }

        if !is_joining {
            offsets.push(0);
        }
        if offsets.len() == 2 && !is_joining {
            // A wall clock that is behind even this node's clock cannot break the tie: the later time wins.
            let peer = offsets[0];
            offsets.extend(wall_is.map(|wall| if wall < -(SKEW_MS_MAX as i64) { peer } else { wall }));
        }

        if injected_bug!(StandingClock) {
            continue;
        }
        if let Some(behind_ms) = median(&mut offsets).filter(|ahead_ms| *ahead_ms > SKEW_MS_MAX as i64) {
            tracing::warn!(behind_ms, "node clock had fallen behind; advanced to the cluster time");
            clock.move_by(behind_ms);
            wall_was = wall_ahead_ms();
            measure_offsets();
        }

        // The member that is ahead may yet found the cluster.
        needs_check = !is_formed && offsets.iter().any(|ahead_ms| *ahead_ms > SKEW_MS_MAX as i64);
        tokio::time::sleep(if needs_check { RETRY_AFTER } else { CHECK_EVERY }).await;
    }
}

/// Returns a seed's node ID and clock offset, or `None` if it is this node or does not answer.
async fn seed_ahead_ms(dialer: &Dialer, clock: Clock, own: [SocketAddr; 2], seed: &str) -> Option<(String, i64)> {
    ahead_ms(dialer, clock, resolve_seed(&dialer.identity, own, seed).await?).await
}

/// Returns a seed's address, or `None` if it is this node or has none.
pub(super) async fn resolve_seed(identity: &Identity, own: [SocketAddr; 2], seed: &str) -> Option<SocketAddr> {
    let found = tokio::time::timeout(QUERY_TIMEOUT, identity.net.resolve_for(own[0], seed)).await.ok()?.ok()?;
    found.into_iter().find(|address| !own.contains(address))
}

/// Returns the ID of the node at `to` and how far its clock is ahead.
async fn ahead_ms(dialer: &Dialer, clock: Clock, to: SocketAddr) -> Option<(String, i64)> {
    let member = tokio::time::timeout(query_timeout(dialer), dialer.client(to)).await.ok()?.ok()?;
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
