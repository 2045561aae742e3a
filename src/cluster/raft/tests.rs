//! Tests elections in situations that the simulator rarely or never produces.

use super::*;

fn node(id: ReplicaId) -> NodeId {
    format!("n{id}").parse().unwrap()
}

/// Runs replicas 1 to 3 for 20 seconds, with disks that finish a write every `write_ticks`. Returns those that remain.
fn run(voters: &[ReplicaId], outgoing: &[ReplicaId], write_ticks: u64) -> Vec<Replica> {
    let nodes = (1..=3).map(|id| (id, node(id))).collect();
    let members = Members { nodes, voters: voters.into(), outgoing: outgoing.into(), ..Members::default() };
    let alive = (1..=3).map(|id| (node(id), true)).collect();
    let placement = Placement { wanted: voters.iter().copied().map(node).collect(), alive, ..Placement::default() };
    let start = |replica| {
        let mut log = Log::new(Checkpoint { index: 1, term: 1, members: members.clone() });
        log.state = HardState { replica, term: 1, vote: 0, commit: 1 };
        Replica::new(node(replica), log, placement.clone(), Start::default()).unwrap()
    };
    let mut replicas: Vec<_> = (1..=3).map(start).collect();
    for tick in 0..400u64 {
        for replica in &mut replicas {
            if tick.is_multiple_of(write_ticks) {
                replica.finish_write();
            }
            replica.tick(|_| false).unwrap();
        }
        while deliver(&mut replicas) {}
    }
    replicas
}

/// Returns true if there were messages.
fn deliver(replicas: &mut Vec<Replica>) -> bool {
    let mut messages = Vec::new();
    for replica in replicas.iter_mut() {
        replica.advance().unwrap();
        assert!(!replica.is_leader() || replica.members().is_voter(replica.id()));
        replica.take_write();
        messages.append(&mut replica.outbox);
    }
    for (to, envelope) in &messages {
        replicas.retain_mut(|replica| replica.me != *to || replica.receive(envelope.clone()).is_ok());
    }
    !messages.is_empty()
}

#[test]
fn a_leader_that_is_elected_during_its_removal_steps_down() {
    let replicas = run(&[2, 3], &[1, 2], 1);
    assert_eq!(Vec::from_iter(replicas.iter().map(Replica::id)), [2, 3]);
    assert!(replicas[0].status().is_placed);
}

#[test]
fn an_election_succeeds_when_syncs_take_longer_than_its_timeout() {
    assert!(run(&[1, 2, 3], &[], 2 * ELECTION_TICKS).iter().any(|replica| replica.applied().term > 1));
}
