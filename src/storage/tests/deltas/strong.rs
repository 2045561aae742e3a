//! Tests that the log and snapshots of a Raft group reproduce its leader's data.

use std::sync::Arc;

use super::*;
use crate::base::id::RequestId;
use crate::base::op::{Expiry, SetReply, When};
use crate::base::reply::Wire;
use crate::commands::restore;
use crate::protocol::dump;
use crate::protocol::keyspace::{GroupId, Keyspace, Keyspaces, Mode};
use crate::protocol::strong::call::{Call, GroupResponse, Task};
use crate::storage::strong::StateMachine;

fn machine(origin: u32) -> StateMachine {
    let mut machine = StateMachine::new(GroupId { keyspace: 1, shard: 0 }, 1 << 20, origin.into(), origin);
    let rule = Keyspace { id: 1, is_active: true, mode: Mode::Strong, shards: 1, ..Keyspace::default() };
    machine.store.policy.set_keyspaces(Arc::new(Keyspaces::new([rule], Default::default())));
    machine
}

fn execute(machine: &mut StateMachine, call: &Call, now: UnixMs) -> Bytes {
    let Some(GroupResponse::Replies(replies)) = machine.execute(call, now) else { panic!("the call was refused") };
    replies.bytes
}

fn call_of(ops: Vec<Op>, sequence: u64) -> Call {
    let task = Task::Ops { ops, is_transaction: false, wire: Wire::Resp2 };
    Call { is_retry: true, ..Call::new(RequestId { router: 1, sequence }, task) }
}

fn random_call(rng: &mut SmallRng, sequence: u64, now: UnixMs) -> Call {
    let ops = (0..3).map(|_| {
        let key = KEYS[rng.random_range(0..KEYS.len())];
        parse(&random_command(rng, key), now)
    });
    call_of(ops.collect(), sequence)
}

/// At the initial time, so that expired keys count too.
fn data(machine: &mut StateMachine) -> [Option<Content>; 6] {
    contents(&mut machine.store, &ColdValues::new(), T0)
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn undoing_entries_restores_the_earlier_data() {
    for seed in 0..40 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut now = T0;
        let [mut leader, mut follower] = [1, 2].map(machine);
        // Each entry of the log, and the data after it.
        let mut log = vec![(Bytes::new(), data(&mut leader))];
        for sequence in 0..120 {
            now += rng.random_range(0..12u64);
            leader.begin_batch();
            leader.expire(now);
            execute(&mut leader, &random_call(&mut rng, sequence, now), now);
            if rng.random_bool(0.1) {
                leader.discard_batch(now).unwrap();
            } else {
                log.push((leader.take_effects().unwrap().into(), data(&mut leader)));
                leader.end_batch(log.len() as u64 - 1);
            }
            if rng.random_bool(0.1) {
                log.truncate(log.len().saturating_sub(rng.random_range(1..6)).max(1));
                leader.undo_after(log.len() as u64 - 1).unwrap();
            }
            assert!(data(&mut leader) == log[log.len() - 1].1, "seed {seed}, call {sequence}");
        }
        for (entry, _) in &log {
            follower.apply(entry).unwrap();
        }
        assert!(data(&mut follower) == data(&mut leader), "seed {seed}");
    }
}

#[test]
fn parts_restore_a_collection_only_if_none_is_missing() {
    let mut source = machine(1);
    let mut sequence = 0..;
    let mut run = |machine: &mut StateMachine, op| execute(machine, &call_of(vec![op], sequence.next().unwrap()), T0);
    for n in 0..20 {
        run(&mut source, parse(&format!("RPUSH {{a}}l {n}{}", "x".repeat(400_000)), T0));
    }
    let (table, key) = source.store.find(b"{a}l");
    let list = source.store.data.tables[table].peek(key).and_then(collection_of).unwrap();
    let parts: Vec<_> = dump::pack_parts(list, Default::default()).collect();
    let read = parse("LRANGE {a}l 0 -1", T0);
    let elements = run(&mut source, read.clone());
    assert_eq!(parts.len(), 4);
    for (order, is_whole) in [(&[0, 1, 2, 3][..], true), (&[0, 1, 0, 1, 1, 2, 3], true), (&[0, 1, 3], false)] {
        let mut target = machine(2);
        for &n in order {
            let options = (Expiry::Clear, When::Absent, SetReply::Done);
            run(&mut target, restore::op("{a}l".into(), options, &parts[n]));
            assert_eq!(run(&mut target, parse("LLEN {a}l", T0)).starts_with(b"-LOADING"), n < 3);
        }
        let expected = if is_whole { &elements[..] } else { b"*0\r\n" };
        assert!(run(&mut target, read.clone()) == expected, "{order:?}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_concurrent_snapshot_and_the_log_reproduce_the_leader() {
    for seed in 0..40 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let [mut leader, mut follower, mut restored] = [1, 2, 3].map(machine);
        let mut now = T0;
        let mut log = Vec::new();
        let mut answered = Vec::new();
        let mut cursor = SnapshotCursor::default();
        for sequence in 0..100 {
            now += rng.random_range(0..12u64);
            let call = random_call(&mut rng, sequence, now);
            leader.begin_batch();
            answered.push((execute(&mut leader, &call, now), call));
            if rng.random_bool(0.2) {
                leader.expire(now);
            }
            log.push(Bytes::from(leader.take_effects().unwrap()));
            leader.end_batch(sequence);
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
            for entry in entries {
                replica.apply(entry).unwrap();
            }
            for (reply, call) in &answered {
                assert_eq!(execute(replica, call, now), *reply);
            }
            assert!(contents(&mut replica.store, &ColdValues::new(), T0) == expected, "seed {seed}");
        }
    }
}
