//! Lease unit tests, and a randomised model of three replicas that update a shared list.

use proptest::prelude::*;

use super::*;
use crate::base::hlc::Hlc;
use crate::base::test_cases::cases;

const T0: UnixMs = 1_000_000;

fn ballot(ms: u64, origin: u32) -> Version {
    Version { origin, ..Version::earliest_at(ms) }
}

#[test]
fn a_lease_ends_and_the_next_holder_stamps_above_it() {
    let mut leases = Leases::new(7);
    let ours = ballot(T0, 1);
    let theirs = ballot(T0 + 10, 2);
    assert_eq!(leases.acquire(b"k", ours, T0), Ok(()));
    assert_eq!(leases.acquire(b"k", theirs, T0 + 10), Err(Leased { above: version_limit(ours) }));
    assert_eq!(leases.acquire(b"other", theirs, T0 + 10), Ok(()));
    assert!(leases.covers(b"k", ours, T0 + LEASE_MS - 1) && !leases.covers(b"k", ours, T0 + LEASE_MS));
    assert_eq!(leases.acquire(b"k", theirs, T0 + LEASE_MS), Err(Leased { above: version_limit(ours) }));
    let theirs = Version { origin: 2, ..version_limit(ours) };
    assert_eq!(leases.acquire(b"k", theirs, T0 + LEASE_MS), Ok(()));
    assert!(!leases.covers(b"k", ours, T0 + LEASE_MS) && leases.covers(b"k", theirs, T0 + LEASE_MS));
}

#[test]
fn contended_lease_is_not_renewed() {
    let mut leases = Leases::new(7);
    assert_eq!(leases.acquire(b"k", ballot(T0, 1), T0), Ok(()));
    assert_eq!(leases.acquire(b"k", ballot(T0 + 300, 1), T0 + 300), Ok(()), "an uncontended lease is renewed");
    assert!(leases.acquire(b"k", ballot(T0 + 650, 2), T0 + 650).is_err());
    assert_eq!(leases.acquire(b"k", ballot(T0 + 660, 1), T0 + 660), Ok(()));
    assert!(leases.acquire(b"k", ballot(T0 + 710, 1), T0 + 710).is_err(), "the contended lease has expired");
    assert_eq!(leases.acquire(b"k", ballot(T0 + 1_000, 2), T0 + 1_000), Ok(()));
}

#[test]
fn other_writes_wait_for_the_lease_and_stamp_above_it() {
    let mut leases = Leases::new(7);
    assert_eq!(leases.admits(b"k", ballot(T0, 2), T0), Ok(()));
    leases.acquire(b"k", ballot(T0, 1), T0).unwrap();
    assert!(leases.is_held_by_other(b"k", 2, T0) && !leases.is_held_by_other(b"k", 1, T0));
    assert_eq!(leases.admits(b"k", ballot(T0 + 1, 1), T0 + 1), Ok(()));
    let above = version_limit(ballot(T0, 1));
    assert_eq!(leases.admits(b"k", ballot(T0 + 1, 2), T0 + 1), Err(Leased { above }));
    assert_eq!(leases.admits(b"k", ballot(T0 + 1, 2), T0 + LEASE_MS), Err(Leased { above }), "stamped too low");
    assert_eq!(leases.admits(b"k", ballot(T0 + LEASE_MS, 2), T0 + LEASE_MS), Ok(()));
}

#[test]
fn table_is_bounded_and_discarded_leases_still_fence() {
    let mut leases = Leases::new(7);
    for n in 0..LEASES_MAX as u64 + 10 {
        let at = T0 + n / 20;
        leases.acquire(&n.to_le_bytes(), ballot(at, 1), at).unwrap();
    }
    assert_eq!(leases.held.len(), LEASES_MAX);
    let gone = 0u64.to_le_bytes();
    assert!(!leases.covers(&gone, ballot(T0, 1), T0), "a discarded lease is invalid");
    assert!(
        leases.acquire(&gone, ballot(T0 + 10, 2), T0 + 10).is_err() && leases.admits(&gone, ballot(T0, 2), T0).is_err()
    );
    leases.acquire(b"later", ballot(T0 + 60_000, 1), T0 + 60_000).unwrap();
    leases.acquire(b"later still", ballot(T0 + 60_000, 1), T0 + 60_000).unwrap();
    assert!(leases.held.len() < LEASES_MAX, "old ones make room for new ones");
}

#[test]
fn burst_keeps_active_leases_up_to_the_limit() {
    let mut leases = Leases::new(7);
    for n in 0..ACTIVE_LEASES_MAX {
        leases.acquire(&n.to_le_bytes(), ballot(T0, 1), T0).unwrap();
    }
    assert!(leases.covers(&0usize.to_le_bytes(), ballot(T0, 1), T0));
    leases.acquire(b"k", ballot(T0, 1), T0).unwrap();
    assert_eq!(leases.held.len(), ACTIVE_LEASES_MAX);
}

#[test]
fn renewed_lease_outlives_newer_ones() {
    let mut leases = Leases::new(7);
    for n in 0..2 * LEASES_MAX as u64 {
        let at = T0 + n / 20;
        leases.acquire(b"hot", ballot(at, 1), at).unwrap();
        leases.acquire(&n.to_le_bytes(), ballot(at, 1), at).unwrap();
        assert!(leases.covers(b"hot", ballot(T0, 1), at) && leases.held.len() <= LEASES_MAX);
    }
}

#[test]
fn a_chain_holds_while_no_link_is_missing() {
    let mut leases = Leases::new(7);
    let v = |n| ballot(T0 + n, 1);
    leases.record_write(b"k", v(0), v(1));
    assert_eq!(leases.known_since(b"k", v(1)), None, "never leased");
    leases.acquire(b"k", v(1), T0).unwrap();
    leases.record_write(b"k", Version::ZERO, v(2));
    assert_eq!(leases.known_since(b"k", v(2)), Some(v(2)), "the base is unknown");
    leases.record_write(b"k", v(2), v(3));
    assert_eq!(leases.known_since(b"k", v(3)), Some(v(2)));
    assert_eq!(leases.known_since(b"k", v(4)), None, "version 4 is not in the chain");
    leases.record_write(b"k", v(4), v(5));
    assert_eq!(leases.known_since(b"k", v(5)), Some(v(4)), "the chain restarts at version 4");
}

/// A replica of the list. Any replica may coordinate an append or an overwrite.
struct Replica {
    leases: Leases,
    hlc: Hlc,
    held: (Version, Vec<usize>),
    /// Ballot and time of the last successful prepare phase.
    prepared: Option<(Version, UnixMs)>,
    above: Version,
    skew_ms: u64,
}

/// An in-flight append or overwrite, and the replicas that accepted it.
struct Append {
    version: Version,
    list: Vec<usize>,
    /// `None` for a blind write.
    ballot: Option<Version>,
    accepted_by: Vec<usize>,
}

#[derive(Clone, Debug)]
enum Step {
    Prepare { by: usize, reaches: [bool; 3] },
    Append { by: usize, reaches: [bool; 3] },
    Replace { by: usize, reaches: [bool; 3] },
    PrepareAndAppend { by: usize, prepares: [bool; 3], ms: u64, reaches: [bool; 3] },
    Arrive { which: usize, at: usize },
    Repair { from: usize, to: usize },
    Forget { at: usize },
    Sleep { ms: u64 },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        1 => (0..3usize, any::<[bool; 3]>()).prop_map(|(by, reaches)| Step::Prepare { by, reaches }),
        1 => (0..3usize, any::<[bool; 3]>()).prop_map(|(by, reaches)| Step::Append { by, reaches }),
        2 => (0..3usize, any::<[bool; 3]>()).prop_map(|(by, reaches)| Step::Replace { by, reaches }),
        6 => (0..3usize, any::<[bool; 3]>(), 0..190u64, any::<[bool; 3]>())
            .prop_map(|(by, prepares, ms, reaches)| Step::PrepareAndAppend { by, prepares, ms, reaches }),
        3 => (0..64usize, 0..3usize).prop_map(|(which, at)| Step::Arrive { which, at }),
        1 => (0..3usize, 0..3usize).prop_map(|(from, to)| Step::Repair { from, to }),
        1 => (0..3usize).prop_map(|at| Step::Forget { at }),
        3 => prop_oneof![0..30u64, 100..500u64].prop_map(|ms| Step::Sleep { ms }),
    ]
}

struct World {
    now: UnixMs,
    replicas: Vec<Replica>,
    appends: Vec<Append>,
}

impl World {
    fn new(skews: [u64; 3]) -> Self {
        let replica = |(origin, skew_ms): (u32, u64)| Replica {
            leases: Leases::new(1),
            hlc: Hlc::new(origin, 500),
            held: (Version::ZERO, Vec::new()),
            prepared: None,
            above: Version::ZERO,
            skew_ms,
        };
        let replicas = (1..).zip(skews).map(replica).collect();
        Self { now: T0, replicas, appends: Vec::new() }
    }

    fn prepare(&mut self, by: usize, reaches: [bool; 3]) {
        let me = &mut self.replicas[by];
        me.prepared = None;
        let at = self.now + me.skew_ms;
        if me.hlc.observe(at, me.above).is_err() {
            return;
        }
        let ballot = me.hlc.stamp(at, me.above);
        let mut promised = 0;
        let mut newest = me.held.clone();
        let mut above = me.above;
        for (_, replica) in self.replicas.iter_mut().enumerate().filter(|(n, _)| *n == by || reaches[*n]) {
            let now = self.now + replica.skew_ms;
            match replica.leases.acquire(b"k", ballot, now) {
                Ok(()) => {
                    promised += 1;
                    newest = newest.max(replica.held.clone());
                }
                Err(leased) => above = above.max(leased.above),
            }
        }
        let me = &mut self.replicas[by];
        me.above = above;
        if promised >= 2 && me.leases.covers(b"k", ballot, at) && me.hlc.observe(at, newest.0).is_ok() {
            me.held = newest;
            me.prepared = Some((ballot, self.now));
        }
    }

    fn append(&mut self, by: usize, reaches: [bool; 3]) {
        let me = &mut self.replicas[by];
        let at = self.now + me.skew_ms;
        let Some((ballot, begun)) = me.prepared else { return }; // several appends may share one prepare phase
        let in_time = self.now <= begun + 200 && me.hlc.next(at) < version_limit(ballot);
        if !in_time || !me.leases.covers(b"k", ballot, at) {
            return;
        }
        let which = self.appends.len();
        me.held.0 = me.hlc.stamp(at, me.held.0);
        me.held.1.push(which);
        let (version, list) = me.held.clone();
        self.appends.push(Append { version, list, ballot: Some(ballot), accepted_by: vec![by] });
        for n in (0..3).filter(|n| reaches[*n]) {
            self.arrive(which, n);
        }
    }

    fn replace(&mut self, by: usize, reaches: [bool; 3]) {
        let me = &mut self.replicas[by];
        let at = self.now + me.skew_ms;
        if me.leases.admits(b"k", me.hlc.next(at), at).is_err() {
            return;
        }
        let which = self.appends.len();
        me.held = (me.hlc.stamp(at, me.held.0), vec![which]);
        let (version, list) = me.held.clone();
        self.appends.push(Append { version, list, ballot: None, accepted_by: vec![by] });
        for n in (0..3).filter(|n| reaches[*n]) {
            self.arrive(which, n);
        }
    }

    fn arrive(&mut self, which: usize, at: usize) {
        let replica = &mut self.replicas[at];
        let Some(append) = self.appends.get_mut(which) else { return };
        let now = self.now + replica.skew_ms;
        let admitted = match append.ballot {
            Some(ballot) => replica.leases.covers(b"k", ballot, now),
            None => replica.leases.admits(b"k", append.version, now).is_ok(),
        };
        if admitted && append.version > replica.held.0 && replica.hlc.observe(now, append.version).is_ok() {
            replica.held = (append.version, append.list.clone());
            append.accepted_by.push(at);
        }
    }

    fn repair(&mut self, from: usize, to: usize) {
        let held = self.replicas[from].held.clone();
        let replica = &mut self.replicas[to];
        let now = self.now + replica.skew_ms;
        if held > replica.held
            && !replica.leases.is_held_by_other(b"k", held.0.origin, now)
            && replica.hlc.observe(now, held.0).is_ok()
        {
            replica.held = held;
        }
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Prepare { by, reaches } => self.prepare(by, reaches),
            Step::Append { by, reaches } => self.append(by, reaches),
            Step::Replace { by, reaches } => self.replace(by, reaches),
            Step::PrepareAndAppend { by, prepares, ms, reaches } => {
                self.prepare(by, prepares);
                self.now += ms;
                self.append(by, reaches);
            }
            Step::Arrive { which, at } => self.arrive(which, at),
            Step::Repair { from, to } => self.repair(from, to),
            Step::Forget { at } => {
                let leases = &mut self.replicas[at].leases;
                if let Some(lease) = leases.held.pop() {
                    leases.forgotten = leases.forgotten.max(lease.version_limit);
                }
            }
            Step::Sleep { ms } => self.now += ms,
        }
    }
}

impl World {
    /// Checks that each write accepted by a majority is in the newest list or was overwritten.
    fn check(&self) -> Result<(), TestCaseError> {
        let (_, list) = self.replicas.iter().map(|replica| &replica.held).max().unwrap();
        let replaced = list.first().map(|n| &self.appends[*n]).filter(|first| first.ballot.is_none());
        for (n, append) in self.appends.iter().enumerate().filter(|(_, append)| append.accepted_by.len() >= 2) {
            let overwritten = replaced.is_some_and(|by| by.version > append.version);
            prop_assert!(
                list.contains(&n) || overwritten,
                "{n}, taken by {:?}, is not in {list:?}",
                append.accepted_by
            );
        }
        Ok(())
    }
}

/// A blind write is delayed while another coordinator takes the lease and writes. It arrives after its own coordinator
/// has acquired the lease.
#[test]
fn lease_does_not_admit_holders_earlier_write() {
    let mut world = World::new([78, 0, 0]);
    let nobody = [false; 3];
    let last = [false, false, true];
    for step in [
        Step::Replace { by: 0, reaches: nobody },
        Step::PrepareAndAppend { by: 1, prepares: last, ms: 0, reaches: nobody },
        Step::Sleep { ms: 400 },
        Step::PrepareAndAppend { by: 0, prepares: [false, true, false], ms: 141, reaches: nobody },
        Step::Sleep { ms: 36 },
        Step::Replace { by: 2, reaches: nobody },
        Step::Sleep { ms: 65 },
        Step::PrepareAndAppend { by: 0, prepares: last, ms: 158, reaches: nobody },
        Step::Prepare { by: 2, reaches: [false, true, false] },
        Step::Arrive { which: 3, at: 1 },
    ] {
        world.take(&step);
    }
    world.check().unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(20_000)))]
    #[test]
    fn majority_writes_are_never_lost(
        skews in prop::array::uniform3(0..450u64),
        steps in prop::collection::vec(step(), 1..120),
    ) {
        let mut world = World::new(skews);
        for step in &steps {
            world.take(step);
        }
        world.check()?;
    }
}

#[test]
fn a_raised_round_trip_lengthens_the_lease_and_its_versions() {
    let mut leases = Leases::new(1);
    let far = RoundTrip::new(std::time::Duration::from_millis(300));
    leases.round_trip = far;
    let ours = ballot(T0, 1);
    assert_eq!(leases.acquire(b"k", ours, T0), Ok(()));
    assert!(leases.covers(b"k", ours, T0 + 999) && !leases.covers(b"k", ours, T0 + 1_000));
    let above = Version::earliest_at(T0 + 700);
    assert_eq!(leases.acquire(b"k", ballot(T0 + 699, 2), T0 + 1_000), Err(Leased { above }));
    leases.round_trip = RoundTrip::DEFAULT;
    assert_eq!(leases.admits(b"k", ballot(T0 + 699, 2), T0 + 1_000), Err(Leased { above }), "the limit is kept");
}
