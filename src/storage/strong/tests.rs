//! Tests reads on a follower, and that operations in the log survive a snapshot that is written meanwhile.

use std::collections::BTreeMap;
use std::sync::Mutex;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::base::counters::Counter;
use crate::base::entry::Entry;
use crate::base::formats::Formats;
use crate::base::limits::HUGE_VALUE_BYTES;
use crate::base::reply::Wire;
use crate::base::slot::Partition;
use crate::commands::request::Request;
use crate::commands::{Context, Parsed, database, database_op, parse, steps};
use crate::protocol::keyspace::{Keyspace, Keyspaces};
use crate::protocol::strong::call::{Call, EncodedReplies, GroupResponse, Task};

pub(super) fn machine() -> StateMachine {
    let mut machine = StateMachine::new(GroupId { keyspace: 0, shard: 0 }, 1 << 20, 1, 1);
    let rule = Keyspace { is_active: true, ..Keyspace::built_in() };
    machine.store.policy.set_keyspaces(Arc::new(Keyspaces::new([rule], Default::default())));
    machine
}

pub(super) fn contents(store: &Store) -> BTreeMap<Bytes, Option<Entry>> {
    store.keys_in(&[0, 1]).into_iter().map(|key| (key.clone(), store.whole_entry(&key))).collect()
}

/// Executes commands, each in its database, as one transaction.
pub(super) fn execute(machine: &mut StateMachine, lines: &[(u8, String)], now: UnixMs) {
    let call = call(machine, lines, now);
    machine.finish(&call, now);
}

fn call(machine: &StateMachine, lines: &[(u8, String)], now: UnixMs) -> Call {
    let mut ops = Vec::new();
    for (number, line) in lines {
        let args = &mut line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let (command, mut parsed) = parse(args, &Context { now, value_bytes_max: 1 << 20 }).expect("a valid command");
        database::scope_command(command, &mut parsed, *number).expect("a valid command");
        let Parsed::Request(mut request) = parsed else { panic!("{line:.20} is a request") };
        database_op::send_to_shard(&mut request, machine.store.policy.keyspaces());
        match request {
            Request::One(op) => ops.push(op),
            Request::Several(command) => ops.extend(steps::steps(&command)),
            _ => panic!("{line:.20} runs in the shard"),
        }
    }
    let task = Task::Ops { is_transaction: ops.len() > 1, ops, wire: Wire::Resp2 };
    Call { finished_below: now, ..Call::new(RequestId { router: 1, sequence: now }, task) }
}

/// Returns the log entry.
fn commit(leader: &mut StateMachine, lines: &[(u8, String)], now: UnixMs) -> Bytes {
    leader.begin_batch();
    leader.expire(now);
    execute(leader, lines, now);
    let entry = leader.take_effects().unwrap_or_default();
    leader.end_batch(now);
    leader.confirm(now);
    entry.into()
}

fn random_command(rng: &mut SmallRng) -> (u8, String) {
    // The keys share a few partitions, so that a page may end within one.
    let [a, b] = [(); 2].map(|()| format!("{{{}}}{}", rng.random_range(0..4), rng.random_range(0..3)));
    let value = rng.random_range(0..10).to_string().repeat(HUGE_VALUE_BYTES + rng.random_range(0..100));
    let line = match rng.random_range(0..100) {
        0 => "FLUSHDB".to_owned(),
        1..7 => "SWAPDB 0 1".to_owned(),
        7..20 => format!("SET {a} {value}"),
        20..33 => format!("RPUSH {a} {value} tail"),
        33..38 => format!("SET {a} small"),
        38..45 => format!("APPEND {a} more"),
        45..52 => format!("RPOP {a}"),
        52..55 => format!("PEXPIRE {a} 5"),
        55..58 => format!("GETDEL {a}"),
        58..70 => format!("COPY {a} {b} DB 1 REPLACE"),
        _ => format!("RENAME {a} {b}"),
    };
    (if line.starts_with("COPY") { 0 } else { rng.random_range(0..2) }, line)
}

#[test]
fn a_snapshot_and_its_log_reproduce_renames_copies_and_swaps() {
    for seed in 0..if cfg!(unoptimized) { 6 } else { 300 } {
        let mut rng = SmallRng::seed_from_u64(seed);
        let [mut leader, mut follower, mut restored] = [(); 3].map(|()| machine());
        let mut log = Vec::new();
        let mut cursor = None::<SnapshotCursor>;
        for now in 1.. {
            let lines = Vec::from_iter((0..rng.random_range(1..3)).map(|_| random_command(&mut rng)));
            let entry = commit(&mut leader, &lines, now);
            follower.apply(&entry).unwrap();
            if cursor.is_some() {
                log.push(entry);
            }
            let writer = if seed % 2 == 0 { &mut leader } else { &mut follower };
            match &mut cursor {
                None if now < 50 => {}
                None => {
                    let (head, begun) = writer.begin_snapshot();
                    cursor = restored.restore(&head).map(|()| begun);
                }
                Some(cursor) if cursor.is_done() && rng.random_ratio(1, 4) => break,
                Some(cursor) if rng.random_ratio(1, 3) => {
                    let mut page = Vec::new();
                    writer.store.continue_snapshot(cursor, &mut page);
                    restored.store.replay_committed(&page).unwrap();
                }
                Some(_) => {}
            }
        }
        for entry in &log {
            restored.apply(entry).unwrap();
        }
        for replica in [&mut follower, &mut restored] {
            assert!(
                contents(&replica.store) == contents(&leader.store) && replica.digest() == leader.digest(),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn a_huge_value_is_logged_by_its_source_only_if_every_member_can_read_that() {
    for allowed in [Formats::V6, Formats::ALL] {
        for line in ["RENAME a b", "COPY a b", "MOVE a 1", "SWAPDB 0 1"] {
            let mut leader = machine();
            let mut follower = machine();
            leader.store.policy.allowed_formats = allowed;
            follower
                .apply(&commit(&mut leader, &[(0, format!("RPUSH a {}", "v".repeat(HUGE_VALUE_BYTES)))], 1))
                .unwrap();
            let entry = commit(&mut leader, &[(0, line.into())], 2);
            follower.apply(&entry).unwrap();
            let is_operation = allowed == Formats::ALL;
            assert_eq!(entry.len() < 200, is_operation, "{line}");
            assert_eq!(
                [&leader, &follower].map(|it| it.store.formats().contains(Formats::V7)),
                [is_operation; 2],
                "{line}"
            );
            assert!(contents(&follower.store) == contents(&leader.store), "{line}");
        }
    }
}

#[test]
fn a_transaction_that_pauses_in_a_swap_is_admitted_once() {
    let mut leader = machine();
    commit(&mut leader, &[(0, format!("RPUSH a {}", "v".repeat(HUGE_VALUE_BYTES)))], 1);
    leader.store.scripts.clock = Some(Box::new(|| u64::MAX));
    let call = call(&leader, &[(0, "SWAPDB 0 1".into()), (0, "SET b v".into())], 2);
    leader.begin_batch();
    let mut response = leader.execute(&call, 2);
    assert!(leader.is_swapping());
    leader.memory_bytes_max = Some(1);
    for _ in 0..Partition::all().count() {
        response = response.or_else(|| leader.resume(&call, 2, 2));
    }
    assert!(response.is_some() && !leader.is_swapping());
    assert_eq!(leader.store.keys_in(&[1]).len(), 1);
}

#[test]
fn a_read_on_a_follower_hides_an_expired_key_and_keeps_it() {
    let mut follower = machine();
    let now = 1_000_000;
    execute(&mut follower, &[(0, "SET k v PX 10".into())], now);
    follower.take_effects();
    follower.end_batch(1);
    let digest = follower.digest();
    let get = call(&follower, &[(0, "GET k".into())], now + 1);
    for (at, expected) in [(now + 20, "$-1\r\n"), (now + 5, "$1\r\nv\r\n")] {
        let Some(GroupResponse::Replies(replies)) = follower.read(&get, at, now + 20, Thread::Data) else {
            panic!("no reply")
        };
        assert_eq!((replies.bytes, follower.digest(), follower.take_effects()), (expected.into(), digest, None));
    }
}

#[test]
fn a_leased_read_of_an_expired_key_is_left_to_a_batch() {
    let mut leader = machine();
    commit(&mut leader, &[(0, "SET a 1".into()), (0, "SET b 2 PX 10".into())], 1);
    let read = |leader: &mut StateMachine, now| {
        let Task::Ops { ops, .. } = call(leader, &[(0, "GET a".into()), (0, "GET b".into())], now).task else {
            panic!()
        };
        assert!(leader.may_read_committed(&ops));
        let replies = leader.read_committed(&ops, Wire::Resp2, now).map(|replies| EncodedReplies::from(replies).bytes);
        let counters = leader.take_counters();
        (replies, [Counter::Hits, Counter::Misses].map(|counter| counters.count(counter)), leader.store.len())
    };
    assert_eq!(read(&mut leader, 5), (Some("$1\r\n1\r\n$1\r\n2\r\n".into()), [2, 0], 2));
    assert_eq!(read(&mut leader, 20), (None, [0, 0], 2));
    commit(&mut leader, &[(0, "GET b".into())], 20);
    leader.take_counters();
    assert_eq!(read(&mut leader, 21), (Some("$1\r\n1\r\n$-1\r\n".into()), [1, 1], 1));
}

#[test]
fn a_caller_on_the_leader_keeps_its_replies_and_a_retry_changes_nothing() {
    let [mut leader, mut successor] = [(); 2].map(|()| machine());
    let kept = Arc::<Mutex<EncodedReplies>>::default();
    let call = Call { kept_replies: Some(kept.clone()), ..call(&leader, &[(0, "APPEND a xyz".into())], 1) };
    leader.begin_batch();
    assert!(matches!(leader.finish(&call, 1), GroupResponse::Replies(replies) if replies.bytes == ":3\r\n"));
    successor.apply(&leader.take_effects().unwrap().into()).unwrap();
    let retry = Call { is_retry: true, kept_replies: None, ..call };
    assert!(matches!(successor.finish(&retry, 2), GroupResponse::Replies(replies) if replies.is_empty()));
    assert_eq!(
        (kept.lock().unwrap().bytes.clone(), contents(&successor.store)),
        (":3\r\n".into(), contents(&leader.store))
    );
}
