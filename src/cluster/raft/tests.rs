//! Tests elections and leases in situations that the simulator rarely or never produces.

use super::*;

fn node(id: ReplicaId) -> NodeId {
    format!("n{id}").parse().unwrap()
}

fn start(voters: &[ReplicaId], outgoing: &[ReplicaId], restart_draw: Option<u64>) -> Vec<Replica> {
    let nodes = (1..=3).map(|id| (id, node(id))).collect();
    let members = Members { nodes, voters: voters.into(), outgoing: outgoing.into(), ..Members::default() };
    let alive = (1..=3).map(|id| (node(id), true)).collect();
    let placement = Placement { wanted: voters.iter().copied().map(node).collect(), alive, ..Placement::default() };
    let start = |replica| {
        let mut log = Log::new(Checkpoint { index: 1, term: 1, members: members.clone() });
        log.state = HardState { replica, term: 1, vote: 0, commit: 1 };
        Replica::new(node(replica), log, placement.clone(), Start { restart_draw, was_repaired: false }).unwrap()
    };
    (1..=3).map(start).collect()
}

/// Runs for 20 seconds, and returns the first tick at which a replica serves. Each replica's syncs take its
/// `sync_ticks`. Replicas that are removed leave `replicas`.
fn run(replicas: &mut Vec<Replica>, sync_ticks: [u64; 3]) -> Option<u64> {
    let mut finished_at = [None; 3];
    let mut served_at = None;
    for tick in 0..400 {
        for replica in replicas.iter_mut() {
            replica.tick(|_| false).unwrap();
        }
        let mut is_active = true;
        while std::mem::replace(&mut is_active, false) | deliver(replicas) {
            for replica in replicas.iter_mut() {
                let disk = replica.id() as usize - 1;
                if let Some(write) = replica.take_write() {
                    finished_at[disk] = Some(tick + sync_ticks[disk] * u64::from(write.must_sync));
                }
                if finished_at[disk].take_if(|at| *at <= tick).is_some() {
                    replica.finish_write();
                    is_active = true;
                }
            }
        }
        served_at = served_at.or(replicas.iter().any(Replica::is_serving).then_some(tick));
    }
    served_at
}

/// Returns true if there were messages.
fn deliver(replicas: &mut Vec<Replica>) -> bool {
    let mut messages = Vec::new();
    for replica in replicas.iter_mut() {
        replica.advance().unwrap();
        assert!(!replica.is_leader() || replica.members().is_voter(replica.id()));
        messages.append(&mut replica.outbox);
    }
    for (to, envelope) in &messages {
        replicas.retain_mut(|replica| replica.me != *to || replica.receive(envelope.clone()).is_ok());
    }
    !messages.is_empty()
}

#[test]
fn a_leader_that_is_elected_during_its_removal_steps_down() {
    let mut replicas = start(&[2, 3], &[1, 2], None);
    run(&mut replicas, [1; 3]);
    assert_eq!(Vec::from_iter(replicas.iter().map(Replica::id)), [2, 3]);
    assert!(replicas[0].status().is_placed);
}

#[test]
fn an_election_takes_one_sync_even_if_that_is_longer_than_its_timeout() {
    for sync_ticks in [[40, 40, 0], [1, 40, 0], [40, 1, 0], [80, 40, 0]] {
        let mut replicas = start(&[1, 2, 3], &[], None);
        replicas.pop();
        let served_at = run(&mut replicas, sync_ticks).unwrap();
        assert!(served_at <= 2 * ELECTION_TICKS + sync_ticks[0].max(sync_ticks[1]), "{sync_ticks:?}: {served_at}");
        assert_eq!(replicas[0].term(), 2, "{sync_ticks:?}");
    }
}

#[test]
fn the_same_disks_do_not_repeat_a_term_after_a_restart() {
    for voters in [&[1][..], &[1, 2, 3]] {
        let terms = [5, 700].map(|draw| {
            let mut replicas = start(voters, &[], Some(draw));
            run(&mut replicas, [1; 3]).unwrap();
            replicas[0].applied().term
        });
        assert_eq!(terms, [7, 702]);
    }
}

#[test]
fn a_distant_replica_becomes_a_voter_under_constant_writes() {
    let mut replicas = start(&[1, 2], &[], None);
    let placement = Placement { wanted: (1..=3).map(node).collect(), ..replicas[0].placement.clone() };
    for replica in &mut replicas {
        replica.set_placement(placement.clone());
    }
    let mut in_transit = VecDeque::from([Vec::new(), Vec::new(), Vec::new()]);
    for _ in 0..100 {
        // The messages of the third replica take three ticks.
        in_transit.push_back(Vec::new());
        replicas[2].outbox.extend(in_transit.pop_front().unwrap());
        let mut distant = replicas.pop().unwrap();
        for (to, envelope) in std::mem::take(&mut distant.outbox) {
            replicas.iter_mut().find(|replica| replica.me == to).unwrap().receive(envelope).unwrap();
        }
        replicas.push(distant);
        if replicas[0].is_serving() {
            replicas[0].propose(Some(vec![1]), false).unwrap();
        }
        for replica in &mut replicas {
            replica.tick(|_| false).unwrap();
        }
        for _ in 0..8 {
            for replica in &mut replicas {
                replica.advance().unwrap();
                if replica.take_write().is_some() {
                    replica.finish_write();
                }
            }
            replicas[2].advance().unwrap();
            in_transit[2].append(&mut replicas[2].outbox);
            deliver(&mut replicas);
        }
    }
    assert!(replicas[0].applied().index > 50);
    assert_eq!(replicas[0].members().voters, [1, 2, 3]);
}

/// Three replicas. The first one leads, and has a lease that it has asked for at time 0.
fn leased() -> Vec<Replica> {
    let mut replicas = start(&[1, 2, 3], &[], None);
    run(&mut replicas, [0; 3]);
    replicas[0].wake();
    assert!(!replicas[0].use_lease(0));
    while deliver(&mut replicas) {}
    replicas
}

/// Completes all writes and delivers all messages, while no time passes.
fn settle(replicas: &mut Vec<Replica>) {
    for _ in 0..10 {
        deliver(replicas);
        for replica in replicas.iter_mut().filter_map(|it| it.take_write().map(|_| it)) {
            replica.finish_write();
        }
    }
}

#[test]
fn a_lease_counts_from_its_request() {
    let mut replicas = leased();
    assert_eq!([1, 199_999, 200_000].map(|now_us| replicas[0].use_lease(now_us)), [true, true, false]);
    while deliver(&mut replicas) {}
    assert_eq!([399_998, 399_999].map(|now_us| replicas[0].use_lease(now_us)), [true, false]);
}

#[test]
fn a_handover_ends_the_lease_and_does_not_wait_for_it() {
    let mut replicas = leased();
    replicas[0].transfer_leadership(2);
    assert!(!replicas[0].use_lease(1));
    settle(&mut replicas);
    assert!(replicas[1].is_serving());
}

#[test]
fn a_handover_that_arrives_after_it_was_given_up_does_not_break_a_new_lease() {
    let mut replicas = leased();
    replicas[0].transfer_leadership(2);
    replicas[0].advance().unwrap();
    let late = std::mem::take(&mut replicas[0].outbox);
    replicas[0].node.raft.abort_leader_transfer();
    assert!(!replicas[0].use_lease(100_000), "the old lease has been released");
    settle(&mut replicas);
    replicas[0].outbox = late;
    settle(&mut replicas);
    assert!(replicas[0].use_lease(100_001) && replicas.iter().all(|replica| replica.term() == 2));
}

#[test]
fn a_replica_that_has_just_started_does_not_vote() {
    let mut replicas = start(&[1, 2, 3], &[], None);
    for ticks in 0..=7 {
        replicas[0].node.campaign().unwrap();
        settle(&mut replicas);
        assert_eq!(replicas[0].is_leader(), ticks == 7, "after {ticks} ticks");
        for replica in &mut replicas[1..] {
            replica.tick(|_| false).unwrap();
        }
    }
}
