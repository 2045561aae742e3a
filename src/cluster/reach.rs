//! What the paths to other members mean for this node's readiness, and what an operator should know about them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::link::Moment;
use super::paths::{Path, RELAYED_MAX};
use super::raft::placement::wanted_nodes;
use super::view::{Peer, PeerIx, View};
use crate::base::feature::Feature;
use crate::base::level::Level;
use crate::base::round_trip::RoundTrip;
use crate::base::slot::{PARTITIONS, Partition};
use crate::protocol::keyspace::Roles;

/// A member without a path for this long is cut off. By then, a relay would have been found.
const CUT_OFF_AFTER: Duration = Duration::from_secs(2);

/// A member's path and round trip, for status and metrics. A member of an older release is only dialled directly.
pub(crate) fn path_and_rtt(view: &View, peer: PeerIx) -> (Option<Path>, Option<Duration>) {
    match view.path_to(peer) {
        _ if peer == view.me => (Some(Path::Direct), Some(Duration::ZERO)),
        Some(state) => (state.path(), state.rtt()),
        None => (view.may_answer(peer).then_some(Path::Direct), None),
    }
}

/// The members that may be running, but that this node cannot reach.
fn cut_off(view: &View, now: Moment) -> BTreeSet<PeerIx> {
    let since = now.saturating_sub(view.granted_round_trip.allow(CUT_OFF_AFTER, 10));
    let is_cut_off = |peer: &PeerIx| view.path_to(*peer).is_some_and(|state| state.is_cut_off_since(since));
    view.others().map(|(peer, _)| peer).filter(is_cut_off).collect()
}

/// Why the node cannot serve its default `level`, or a strong keyspace that other members may be serving.
pub(crate) fn not_ready(view: &View, level: Level, now: Moment) -> Option<String> {
    let cut_off = cut_off(view, now);
    let is_reachable = |peer: &PeerIx| view.may_answer(*peer) && !cut_off.contains(peer);
    let fails = |partition: &Partition| !view.route(*partition).required(level).is_met_by(&is_reachable);
    // In a large cluster, every node loses the same few partitions. They must not all become unready.
    let failing = if level == Level::One { 0 } else { Partition::all().filter(fails).count() };
    if 2 * failing > usize::from(PARTITIONS) {
        return Some(format!("{failing} partitions have too few reachable replicas for level {level}"));
    }
    // If this node reaches most members, the voters have probably failed, and no node can serve their shard.
    let is_isolated = 2 * cut_off.len() > view.current_members().count();
    let group = view.keyspaces.groups().find(|group| {
        let voters = Vec::from_iter(wanted_nodes(view, *group).iter().filter_map(|id| Some(view.find(id)?.0)));
        let preferred_leader = voters.iter().find(|voter| view.is_alive(**voter));
        is_isolated && 2 * voters.iter().filter(|voter| cut_off.contains(voter)).count() > voters.len()
            || preferred_leader.is_some_and(|leader| cut_off.contains(leader))
    })?;
    let name = &view.keyspaces.get(group.keyspace)?.name;
    Some(format!("shard {} of keyspace `{name}`: this node cannot reach the members that serve it", group.shard))
}

/// Outbound-only members reach each other only through a member that accepts connections.
pub(crate) fn not_safe_to_stop(view: &View) -> Option<String> {
    let alive = |is_public| view.others().filter(move |(ix, _)| view.is_alive(*ix) && view.is_public(*ix) == is_public);
    (alive(false).count() > 1 && alive(true).count() == 0)
        .then(|| "no other member can relay for the outbound-only members".into())
}

/// Faults that keep this node from using a running member.
pub(crate) fn problems(view: &View, now: Moment) -> Vec<String> {
    let unreachable = cut_off(view, now).into_iter().filter(|peer| view.is_alive(*peer));
    let unreachable = unreachable.filter_map(|peer| view.peer(peer));
    let mut problems =
        Vec::from_iter(unreachable.map(|peer| format!("`{}` is alive, but there is no path to it", peer.member.id)));
    if let Some(Roles { voters, .. }) = view.roles() {
        let up = voters.iter().filter(|id| view.find(id).is_some_and(|(ix, _)| view.may_answer(ix))).count();
        if 2 * up <= voters.len() {
            problems.push(format!("the cluster has no majority: {up} of {} voters are up", voters.len()));
        }
    }
    let needs_paths = view.current_members().any(|(ix, _)| !view.is_public(ix)) || view.granted_round_trip.is_raised();
    if needs_paths && let Err(error) = view.require(Feature::Paths) {
        problems.push(format!("--outbound-only and --max-round-trip need every member to support them: {error}"));
    }
    problems
}

/// Conditions that do not stop the node from serving.
pub(crate) fn warnings(view: &View) -> Vec<String> {
    let own = view.round_trip_of(view.me).unwrap_or_default();
    let describe = |(ix, peer): (PeerIx, &Peer)| {
        let id = &peer.member.id;
        let state = view.path_to(ix);
        let path = if view.is_public(ix) { state.as_ref().and_then(|state| state.path()) } else { None };
        let indirect = path.filter(|path| *path != Path::Direct);
        let differing = view.round_trip_of(ix).filter(|theirs| *theirs != own);
        [
            indirect.map(|path| format!("`{id}` cannot be dialled; its link is {}", path.name())),
            state.and_then(|state| state.slow_rtt(own)).map(|rtt| format!("`{id}`: {}", slow_warning(rtt, own))),
            differing.map(|theirs| {
                format!("`{id}` has --max-round-trip {:?}, but this node has {:?}", theirs.bound(), own.bound())
            }),
        ]
    };

    let is_full = view.paths.relayed.load(Ordering::Relaxed) >= RELAYED_MAX;
    let full = is_full.then(|| format!("relay limit of {RELAYED_MAX} connections reached; new ones are refused"));
    let fragile = view.roles().map(|roles| roles.voters.len()).filter(|voters| *voters < 3);
    let fragile = fragile.map(|voters| format!("the cluster tolerates no failure: it has {voters} of 3 voters"));
    let unused = view.unused_voters().map(|(voters, possible)| {
        format!(
            "only {voters} members vote, so the number of failures tolerated is {}; --replication-factor {possible} on \
             every node would raise it to {}",
            voters.saturating_sub(1) / 2,
            possible / 2
        )
    });

    let others = view.others().filter(|(ix, _)| view.may_answer(*ix));
    others.flat_map(describe).flatten().chain(full).chain(fragile).chain(unused).collect()
}

pub(crate) fn slow_warning(rtt: Duration, round_trip: RoundTrip) -> String {
    let relation = if rtt > round_trip.bound() { "exceeds" } else { "is close to" };
    format!("the round trip of {} ms {relation} --max-round-trip ({:?})", rtt.as_millis(), round_trip.bound())
}
