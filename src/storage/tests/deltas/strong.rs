//! Tests that the log and snapshots of a Raft group reproduce its leader's data.

use std::sync::Arc;

use super::*;
use crate::base::id::RequestId;
use crate::base::reply::Wire;
use crate::protocol::keyspace::{GroupId, Keyspace, Keyspaces, Mode};
use crate::protocol::strong::call::{Call, GroupResponse, Task};
use crate::storage::strong::StateMachine;

fn machine(origin: u32) -> StateMachine {
    let mut machine = StateMachine::new(GroupId { keyspace: 1, shard: 0 }, 1 << 20, origin.into(), origin);
    let rule = Keyspace { id: 1, is_active: true, mode: Mode::Strong, shards: 1, ..Keyspace::default() };
    machine.store.keyspaces = Arc::new(Keyspaces::new([rule], Default::default()));
    machine
}

fn execute(machine: &mut StateMachine, call: &Call, now: UnixMs) -> Bytes {
    let GroupResponse::Replies(replies) = machine.execute(call, now) else { panic!("the call was refused") };
    replies.bytes
}

#[test]
fn a_concurrent_snapshot_and_the_log_reproduce_the_leader() {
    for seed in 0..40 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let ([mut leader, mut follower, mut restored], mut now) = ([1, 2, 3].map(machine), T0);
        let (mut log, mut answered, mut cursor) = (Vec::new(), Vec::new(), SnapshotCursor::default());
        for sequence in 0..100 {
            now += rng.random_range(0..12u64);
            let ops = (0..3).map(|_| {
                let key = KEYS[rng.random_range(0..KEYS.len())];
                parse(&random_command(&mut rng, key), now)
            });
            let task = Task::Ops { ops: ops.collect(), is_transaction: false, wire: Wire::Resp2 };
            let call = Call { id: RequestId { router: 1, sequence }, finished_below: 0, is_retry: true, task };
            answered.push((execute(&mut leader, &call, now), call));
            if rng.random_bool(0.2) {
                leader.expire(now);
            }
            log.push(leader.take_effects().unwrap());
            if sequence == 70 {
                let head;
                (head, cursor) = leader.begin_snapshot();
                restored.restore(&head).unwrap();
            }
            restored.store.replay_committed(&page(&mut leader.store, &mut cursor, 1)).unwrap();
        }
        while !cursor.is_done() {
            restored.store.replay_committed(&page(&mut leader.store, &mut cursor, 1)).unwrap();
        }
        // At the initial time, a key whose expiry was not logged would be visible.
        let expected = contents(&mut leader.store, &ColdValues::new(), T0);
        // A leader's snapshot starts before its uncommitted entries.
        for (replica, entries) in [(&mut follower, &log[..]), (&mut restored, &log[69..])] {
            entries.iter().for_each(|entry| replica.apply(entry).unwrap());
            answered.iter().for_each(|(reply, call)| assert_eq!(execute(replica, call, now), *reply));
            assert!(contents(&mut replica.store, &ColdValues::new(), T0) == expected, "seed {seed}");
        }
    }
}
