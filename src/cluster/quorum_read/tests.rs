//! Tests of quorum reads: retry verdicts, stale replicas and progress.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::base::level::Level;
use crate::base::metadata::ItemMetadata;
use crate::base::reply::ReplyKind;
use crate::cluster::view::Route;

const ME: PeerIx = PeerIx(0);
const AHEAD_MS: u64 = CLOCK_AHEAD_MAX.as_millis() as u64;
/// The time of the request's first attempt.
const BEGUN: UnixMs = 1_000_000;
const REQUEST: RequestId = RequestId { router: 1, sequence: 1 };

fn quorum() -> Required {
    Route { owners: (0..3).map(PeerIx).collect(), ..Route::default() }.required(Level::Quorum)
}

/// A version with the given timestamp.
fn at(ms: u64) -> Version {
    Version { origin: 9, ..Version::earliest_at(ms) }
}

fn entry(version: Version) -> Entry {
    Entry {
        version,
        body: Body::Live { value: Bytes::from_static(b"v"), deadline: None, marks: ItemMetadata::default() },
    }
}

fn outcome(version: Version) -> Outcome {
    Outcome { kind: ReplyKind::Int(1), reply: Bytes::from_static(b":1\r\n"), version }
}

/// A read with the local and two remote versions. A remote `None` means no reply.
fn subject(held: [Option<Version>; 3]) -> KeyRead {
    subject_at(BEGUN, held)
}

fn subject_at(now: UnixMs, held: [Option<Version>; 3]) -> KeyRead {
    let mut subject = KeyRead::new(quorum(), ME, held[0].map(entry), now);
    for (peer, version) in (1..).zip(&held[1..]) {
        if let Some(version) = version {
            subject.holds(PeerIx(peer), Some(entry(*version)));
        }
    }
    subject
}

fn verdict(subject: &KeyRead, begun_ms: Option<UnixMs>) -> Option<Verdict> {
    subject.verdicts(&quorum(), &[REQUEST], begun_ms).remove(&REQUEST)
}

#[test]
fn cached_request_is_done_if_newest_or_on_majority() {
    let old = at(BEGUN);
    let mid = at(BEGUN + 1);
    let new = at(BEGUN + 2);
    let held = [Some(new), Some(old), None];
    let told = |remembered: &[(u32, Version)]| {
        let mut subject = subject(held);
        for (peer, version) in remembered {
            subject.remembers(PeerIx(*peer), REQUEST, outcome(*version));
        }
        verdict(&subject, Some(BEGUN))
    };
    assert_eq!(told(&[(0, new)]), Some(Verdict::Done(outcome(new))));
    assert_eq!(told(&[(1, old)]), Some(Verdict::InDoubt), "a later write may not have seen it");
    assert_eq!(told(&[(0, old), (1, old)]), Some(Verdict::Done(outcome(old))));
    assert_eq!(told(&[(1, old), (0, new)]), Some(Verdict::Done(outcome(new))), "reply order is irrelevant");
    assert_eq!(told(&[(0, new), (1, mid)]), Some(Verdict::Done(outcome(new))));
    assert_eq!(told(&[(0, mid), (1, old)]), Some(Verdict::InDoubt), "neither outcome has a majority");
}

#[test]
fn uncached_request_is_retried_only_if_not_applied() {
    let before = at(BEGUN - AHEAD_MS - 1);
    let since = at(BEGUN - AHEAD_MS);
    let told = |newest: Version, known: Option<(Version, Version)>| {
        let mut subject = subject([Some(newest), None, Some(at(1))]);
        if let Some((version, since)) = known {
            subject.knows_since(version, since);
        }
        verdict(&subject, Some(BEGUN))
    };
    assert_eq!(told(before, None), None, "what is there is older than the request");
    assert_eq!(told(since, None), Some(Verdict::InDoubt));
    assert_eq!(told(at(BEGUN + 9), None), Some(Verdict::InDoubt));
    assert_eq!(told(since, Some((since, before))), None, "every request since is remembered");
    assert_eq!(told(since, Some((since, since))), Some(Verdict::InDoubt), "history is too short");
    assert_eq!(told(since, Some((at(1), at(1)))), Some(Verdict::InDoubt), "of another version");
    let first_attempt = subject([Some(since), None, None]);
    assert_eq!(verdict(&first_attempt, None), None);
    let nothing = |now| verdict(&subject_at(now, [None, None, None]), Some(BEGUN));
    assert_eq!(nothing(BEGUN + 28_000), None);
    assert_eq!(nothing(BEGUN + 30_000), Some(Verdict::InDoubt), "the retry caches may have expired");
}

#[test]
fn local_expiry_is_propagated() {
    let until = |deadline| Entry {
        version: at(1),
        body: Body::Live { value: Bytes::from_static(b"v"), deadline: Some(deadline), marks: ItemMetadata::default() },
    };
    let dead = Entry { version: at(1), body: Body::Tombstone };
    let mut subject = subject([None; 3]);
    subject.holds(PeerIx(1), Some(until(BEGUN - 100)));
    assert_eq!(subject.newest(), Some(&dead));
    assert!(subject.lacks(PeerIx(1)));
    // A replica that expires a value an hour early has a wrong clock.
    for first in [1, 2] {
        let mut subject = subject_at(BEGUN, [None; 3]);
        for peer in [first, 3 - first] {
            subject.holds(PeerIx(peer), Some(if peer == 1 { until(BEGUN + 3_600_000) } else { dead.clone() }));
        }
        assert_eq!(subject.newest(), Some(&until(BEGUN + 3_600_000)));
    }
}

#[test]
fn replica_without_latest_request_is_stale() {
    let old = at(1);
    let new = at(2);
    let mut subject = subject([Some(old), Some(new), Some(new)]);
    let lacking = |subject: &KeyRead| subject.heard().filter(|peer| subject.lacks(*peer)).collect::<Vec<_>>();
    assert_eq!(subject.newer().map(|entry| entry.version), Some(new));
    assert_eq!(lacking(&subject), [], "this node is not among those asked");
    subject.remembers(PeerIx(1), REQUEST, outcome(new));
    assert_eq!(lacking(&subject), [PeerIx(2)], "it has the value, but would do the request again");
    subject.remembers(PeerIx(2), REQUEST, outcome(old));
    assert_eq!(lacking(&subject), [PeerIx(2)], "another outcome of the same request is not that one");
}

#[test]
fn remote_expiry_is_propagated() {
    let dead = Entry { version: at(1), body: Body::Tombstone };
    let mut subject = subject([Some(at(1)), Some(at(1)), None]);
    assert!(subject.is_settled(ME, |_| None));
    subject.holds(PeerIx(2), Some(dead.clone()));
    assert_eq!(subject.newer(), Some(&dead));
    assert!(subject.lacks(PeerIx(1)) && !subject.lacks(PeerIx(2)));
    assert!(subject.is_settled(ME, |_| None), "this node takes it over, and one has it");
}

#[test]
fn only_refusals_are_retryable() {
    let mut subject = subject([None; 3]);
    assert_eq!(subject.progress(), Progress::Pending);
    subject.is_lost(PeerIx(1));
    assert_eq!((subject.progress(), subject.is_retryable()), (Progress::Pending, false));
    subject.declines(PeerIx(2));
    assert_eq!((subject.progress(), subject.is_retryable()), (Progress::Unmeetable, true));
}

#[test]
fn a_requirement_may_be_met_while_enough_are_not_known_to_be_down() {
    let subject = subject([None; 3]);
    let may_be_met = |down: &[u32]| subject.may_be_met(|peer| down.contains(&peer.0));
    assert!(may_be_met(&[]) && may_be_met(&[2]));
    assert!(!may_be_met(&[1, 2]));
}

proptest! {
    #[test]
    fn newest_version_wins(versions in prop::array::uniform3(prop::option::of(1..5u64))) {
        let held = versions.map(|version| version.map(at));
        let subject = subject(held);
        let newest = held.iter().flatten().max().copied().unwrap_or(Version::ZERO);
        prop_assert_eq!(subject.newest_version(), newest);
        prop_assert_eq!(subject.newer().is_some(), newest > held[0].unwrap_or(Version::ZERO));
        // Stale replicas count only after they are repaired.
        let heard = subject.heard().count();
        prop_assert_eq!(subject.is_settled(ME, |peer| subject.lacks(peer).then_some(true)), heard >= 1);
        let have = held[1..].iter().filter(|version| **version == Some(newest) && newest > Version::ZERO).count();
        prop_assert_eq!(subject.is_settled(ME, |_| None), have >= 1);
    }
}

#[test]
fn a_volatile_horizon_deletes_only_values_with_a_ttl() {
    for (deadline, floor, is_deleted) in [
        (Some(2 * BEGUN), Version::ZERO, true),
        (None, Version::ZERO, false),
        (None, at(4).to_horizon(), false),
        (None, at(6).to_horizon(), true),
        (None, at(6), true),
    ] {
        let body = Body::Live { value: Bytes::new(), deadline, marks: ItemMetadata::default() };
        let value = Entry { version: at(5), body };
        let absent = crate::protocol::retention::encode_horizon(at(9), floor);
        for (ours, theirs) in [(&value, &absent), (&absent, &value)] {
            let mut read = KeyRead::new(quorum(), ME, Some(ours.clone()), BEGUN);
            read.holds(PeerIx(1), Some(theirs.clone()));
            read.apply_horizon();
            assert_eq!(read.newest() != Some(&value), is_deleted, "{deadline:?} {floor:?}");
        }
    }
}
