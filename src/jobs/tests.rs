//! Properties of the job state machine and the backoff, and the pinned encodings of stored records.

use std::fmt::Debug;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde::de::DeserializeOwned;

use super::cron::{Cron, Missed};
use super::hook;
use super::job::{self, Attempt, AttemptResult, Job, LEASE_MS, Next, State};
use super::op::{Effect, SystemOp};
use super::route::{self, Policy, Route, Target};
use crate::base::hlc::Version;
use crate::base::slot::Partition;
use crate::protocol::hook::{EventKind, Hook, HookTable};
use crate::protocol::record::{decode, encode};

fn random_op(rng: &mut SmallRng, now: u64) -> SystemOp {
    let token = rng.random_range(1..4);
    let result = AttemptResult { error: rng.random_bool(0.5).then(|| "failed".into()), ..AttemptResult::default() };
    match rng.random_range(0..30) {
        0 => SystemOp::CancelJob,
        1 => SystemOp::PutJob(Box::new(Job::new("r".into(), "1".into(), now + rng.random_range(0..9_000), None))),
        2..5 => SystemOp::RetryJob,
        5..9 => SystemOp::Renew { token },
        9..15 => SystemOp::Finish { token, result, next: Next::Retry { delay_ms: 3_000 } },
        15..18 => SystemOp::Finish { token, result, next: Next::End { keep_ms: 1 << 30 } },
        _ => SystemOp::Claim { token, route: "r".into() },
    }
}

#[test]
fn claims_are_exclusive_never_early_and_reported_to_a_cancel() {
    for seed in 0..50 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut now = 1;
        let mut stored = None::<Vec<u8>>;
        // The model: the token that holds the job, when another may claim it, and its delivery ID.
        let mut holder = None;
        let mut due = None;
        let mut is_dead = false;
        let mut id = None;
        for _ in 0..1_000 {
            now += rng.random_range(1..2_000);
            let op = random_op(&mut rng, now);
            let value = stored.as_deref().map(|record| (record, Version::ZERO));
            let (effect, reply) = op.clone().evaluate(value, Version::earliest_at(now), now);
            let changes = match op {
                SystemOp::PutJob(_) | SystemOp::CancelJob => {
                    assert_eq!(reply.was_running, holder.take().is_some(), "seed {seed}");
                    due = if let SystemOp::PutJob(job) = op { Some(job.trigger_ms) } else { None };
                    is_dead = false;
                    id = None;
                    due.is_some() || stored.is_some()
                }
                SystemOp::Claim { token, .. } if holder == Some(token) || due.is_some_and(|due| due <= now) => {
                    let job: Job = decode(reply.record.as_ref().unwrap()).unwrap();
                    assert!(job.trigger_ms <= now && job.history.len() <= 10, "seed {seed}");
                    assert_eq!(*id.get_or_insert(job.delivery_id(b"k")), job.delivery_id(b"k"), "seed {seed}");
                    holder = Some(token);
                    due = Some(now + LEASE_MS);
                    true
                }
                SystemOp::Renew { token } if holder == Some(token) => {
                    due = Some(now + LEASE_MS);
                    true
                }
                SystemOp::Finish { token, result, next } if holder == Some(token) => {
                    due = if let Next::Retry { delay_ms } = next { Some(now + delay_ms) } else { None };
                    holder = None;
                    is_dead = due.is_none() && result.error.is_some();
                    true
                }
                SystemOp::RetryJob if is_dead => {
                    due = Some(now);
                    is_dead = false;
                    true
                }
                _ => false,
            };
            assert!(reply.changed == changes && (changes || reply.record.is_none()), "seed {seed}");
            match effect {
                Some(Effect::Put(record, expires_at)) => {
                    assert_eq!(expires_at.is_some(), due.is_none(), "only ended jobs expire, seed {seed}");
                    stored = Some(record);
                }
                Some(Effect::Delete) => stored = None,
                None => {}
            }
        }
    }
}

#[test]
fn missed_occurrences_follow_the_policy() {
    const HOUR: u64 = 3_600_000;
    for (missed, expected) in [(Missed::Once, &[1][..]), (Missed::All, &[1, 2, 3]), (Missed::Skip, &[])] {
        let mut job = Job::new("r".into(), "1".into(), HOUR, Some(Cron::new("0 * * * *", "UTC", missed).unwrap()));
        let now = 3 * HOUR + HOUR / 2;
        let mut hours = Vec::new();
        while job.claim(1, now) && job.is_claimed_by(1) {
            let id = job.delivery_id(b"k");
            hours.push(job.trigger_ms / HOUR);
            job.finish(1, AttemptResult::default(), Next::End { keep_ms: 0 }, now);
            assert_ne!(job.delivery_id(b"k"), id);
        }
        assert_eq!((&hours[..], job.state, job.due_ms), (expected, State::Scheduled, 4 * HOUR));
    }
}

#[test]
fn skipping_keeps_an_occurrence_that_is_less_than_a_minute_late() {
    let mut job = Job::new("r".into(), "1".into(), 0, Some(Cron::new("0 * * * *", "UTC", Missed::Skip).unwrap()));
    assert!(job.claim(1, 3_620_000) && job.is_claimed_by(1));
    assert_eq!(job.trigger_ms, 3_600_000);
}

#[test]
fn backoff_doubles_up_to_an_hour_and_honours_retry_after() {
    let mut rng = SmallRng::seed_from_u64(1);
    for _ in 0..200 {
        let mut backoff_ms = rng.random_range(0..100_000);
        let policy = Policy { attempts: rng.random_range(1..100), backoff_ms, ..Policy::default() };
        for failures in 1..policy.attempts {
            let requested = rng.random_bool(0.5).then(|| rng.random::<u64>() >> rng.random_range(0..64u32));
            let least = backoff_ms.max(requested.unwrap_or(0).min(86_400_000));
            let delay = policy.retry_delay_ms(failures, requested, rng.random()).unwrap();
            assert!((least..=least + backoff_ms / 4).contains(&delay), "{policy:?} {failures} {requested:?}");
            backoff_ms = (backoff_ms * 2).min(3_600_000);
        }
        assert_eq!(policy.retry_delay_ms(policy.attempts, Some(1), 0), None);
    }
}

fn pin<T: serde::Serialize + DeserializeOwned + PartialEq + Debug>(record: T, bytes: &[u8]) {
    assert_eq!(encode(&record), bytes, "{record:?}");
    assert_eq!(decode(bytes), Some(record));
    assert!((0..bytes.len()).all(|length| decode::<T>(&bytes[..length]).is_none()));
}

#[test]
fn stored_records_keep_their_encoding() {
    let version = Version { time: 5, origin: 6 };
    let result = Some(AttemptResult { duration_ms: 11, status: Some(500), error: Some("e".into()) });
    let job = Job {
        state: State::Dead,
        due_ms: 4,
        cron: Some(Cron { expression: "x".into(), timezone: "z".into(), missed: Missed::Skip }),
        created: version,
        token: 7,
        failures: 8,
        history: vec![Attempt { trigger_ms: 9, started_ms: 10, result }],
        transient: Some(("k".into(), version)),
        ..Job::new("r".into(), "{}".into(), 2, None)
    };
    pin(
        job,
        b"\x01\x03\x02\x04\x01r\x02{}\x01\x01x\x01z\x02\x05\x06\x07\x08\
        \x01\x09\x0a\x01\x0b\x01\xf4\x03\x01\x01e\x01\x01k\x05\x06",
    );
    pin((State::Scheduled, State::Running, State::Done, Missed::Once, Missed::All), &[1, 0, 1, 2, 0, 1]);

    let policy = Policy { timeout_ms: 2, attempts: 3, backoff_ms: 4, concurrency: 5, keep_done_ms: 6, keep_dead_ms: 7 };
    let target =
        Target::Http { url: "u".into(), secret: Some(b"s".into()), headers: [("h".into(), "v".into())].into() };
    pin(Route { target, policy }, b"\x01\x00\x01u\x01\x01s\x01\x01h\x01v\x02\x03\x04\x05\x06\x07");
    pin(Target::Publish { channel: "p".into() }, b"\x01\x01\x01p");
    pin(Target::Exec { command: "x".into() }, b"\x01\x02\x01x");

    let events = vec![EventKind::Set, EventKind::Del, EventKind::Expired];
    let hook = Hook { prefix: "p".into(), events, route: "r".into(), transient: true, created_ms: 9 };
    let table = HookTable { revision: version, hooks: [("h".into(), hook)].into() };
    pin(table, b"\x01\x05\x06\x01\x01h\x01p\x03\x00\x01\x02\x01r\x01\x09");
}

#[test]
fn system_keys_keep_their_encoding() {
    for (key, suffix) in [
        (route::key("foo"), &b"r\x2f\x96foo"[..]),
        (job::key("q", "{foo}"), b"j\x2f\x96q/{foo}"),
        (job::key(hook::COLLECTION, "258.x"), b"j\x01\x02_hooks/258.x"),
        (hook::table_key(Partition(1)), b"h\x00\x10"),
    ] {
        assert_eq!(key, [b"\xff\xf5TRL\0\xc0s", suffix].concat());
    }
}
