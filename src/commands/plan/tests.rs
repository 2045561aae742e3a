//! Tables of batches and their plans.

use super::*;
use crate::commands::{Context, Parsed, parse};
use crate::protocol::keyspace::{Keyspace, Mode};

fn requests(pipeline: &str) -> Vec<Request> {
    let request = |line: &str| {
        let mut args = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let Ok((_, Parsed::Request(request))) = parse(&mut args, &Context { now: 0, value_bytes_max: 100 }) else {
            panic!("{line}")
        };
        request
    };
    pipeline.split(", ").map(request).collect()
}

/// Lists each step with the number of its requests, and each phase with their indexes.
fn describe(steps: &[Step]) -> String {
    let describe = |step: &Step| match step {
        Step::Direct(_) => format!("direct {}", step.requests()),
        Step::Atomic(_) => format!("atomic {}", step.requests()),
        Step::Locked(_) => format!("locked {}", step.requests()),
        Step::Spanning(_) => "spanning".into(),
        Step::ClusterWide(_) => "cluster-wide".into(),
        Step::Phases(phases) => Vec::from_iter(phases.iter().map(|(_, indexes)| format!("{indexes:?}"))).join(" then "),
    };
    Vec::from_iter(steps.iter().map(describe)).join(", ")
}

/// A batch that starts with `multi, ` is a transaction.
fn check(planner: Planner<'_>, cases: &[(&str, &str)]) {
    for (batch, expected) in cases {
        let mut rest = requests(batch.trim_start_matches("multi, ")).into_iter();
        let mut plans = Vec::new();
        while rest.len() > 0 {
            let (level, steps) = planner.plan(&mut rest, batch.starts_with("multi"));
            plans.push(describe(&steps) + &if level == Level::One { String::new() } else { format!(" at {level:?}") });
        }
        assert_eq!(plans.join("; "), *expected, "{batch}");
    }
}

fn cluster(keyspaces: &Keyspaces) -> Planner<'_> {
    let (has_one_store, applies_levels, is_strict, has_locks) = Default::default();
    Planner {
        keyspaces,
        has_one_store,
        has_transactions: true,
        level: Level::One,
        applies_levels,
        is_strict,
        has_locks,
    }
}

fn keyspaces(rule: Keyspace) -> Keyspaces {
    Keyspaces::new([Keyspace { is_active: true, ..rule }], Default::default())
}

#[test]
fn only_requests_that_span_stores_take_locks() {
    let cases = [
        ("set a 1, get b", "direct 2"),
        ("mset {t}a 1 {t}b 2", "atomic 1"),
        ("mset a 1 b 2", "locked 1"),
        ("get x, rename a b, get y, del c d, get z", "direct 1, locked 3, direct 1"),
        ("rename {t}a {t}b, del {t}c {t}d", "atomic 1, direct 1"),
        ("multi, incr {t}a, get {t}b", "atomic 2"),
        ("multi, incr a, get b", "locked 2"),
        ("set a 1, dbsize, flushall, get a", "direct 1; cluster-wide; locked 1; direct 1"),
    ];
    check(cluster(&Keyspaces::default()), &cases);
}

#[test]
fn one_store_needs_no_locks() {
    let cases =
        [("mset a 1 b 2, lmove a b left left", "atomic 1, direct 1"), ("multi, incr a, rename b c", "atomic 2")];
    check(Planner { has_one_store: true, ..cluster(&Keyspaces::default()) }, &cases);
}

#[test]
fn nothing_is_locked_twice_or_with_an_older_member() {
    let none = Keyspaces::default();
    let cases = [("mset a 1 b 2", "direct 1"), ("rename a b", "spanning"), ("flushall", "cluster-wide")];
    check(Planner { has_transactions: false, ..cluster(&none) }, &cases);
    check(Planner { has_locks: true, ..cluster(&none) }, &cases);
}

#[test]
fn strong_keys_take_no_locks() {
    let cases = [
        ("mset a 1 b 2, get c", "atomic 1, direct 1"),
        ("multi, incr a, get b", "atomic 2"),
        ("set a 1, dbsize, flushall", "direct 3"),
    ];
    check(cluster(&keyspaces(Keyspace::built_in())), &cases);
    let rule = Keyspace { prefix: "s:".into(), mode: Mode::Strong, shards: 1, ..Keyspace::default() };
    let cases = [
        ("mset s:a 1 s:b 2", "atomic 1"),
        ("rename s:a b", "spanning"),
        ("del a b, get s:a, del c d", "locked 1, direct 1, locked 1"),
    ];
    check(cluster(&keyspaces(rule)), &cases);
}

#[test]
fn keyspaces_set_the_level_of_each_run() {
    let rule = Keyspace { prefix: "q:".into(), consistency: Some(Level::Quorum), ..Keyspace::default() };
    let cases = [
        ("get a, get q:a, get q:b, get b", "direct 1; direct 2 at Quorum; direct 1"),
        ("multi, get a, get q:a", "locked 2 at Quorum"),
    ];
    check(Planner { applies_levels: true, ..cluster(&keyspaces(rule.clone())) }, &cases);
    check(cluster(&keyspaces(rule)), &[("get a, get q:a", "direct 2")]);
}

#[test]
fn announcements_follow_the_writes_of_other_commands() {
    let cases = [
        ("set a 1, get b, incr c, hset d f 1", "direct 4"),
        ("rpush a 1, rpush b 1, rpush c 1", "direct 3"),
        ("hset a f 1, rpush q a, hset b f 1, rpush q b", "[0, 2] then [1, 3]"),
        ("set {t}a 1, del {t}b", "direct 2"),
        ("sadd a 1, rpush b 1, zadd c 1 m", "[0] then [1] then [2]"),
        ("set a 1, del b, set b 1, get b, rpush q b", "[0] then [1, 2, 3] then [4]"),
        ("sadd a 1, rpush b 1, sadd c 1, rpush d 1, sadd e 1", "locked 5"),
    ];
    check(cluster(&Keyspaces::default()), &cases);
}

#[test]
fn strict_order_shares_a_phase_only_within_a_partition() {
    let cases = [("set {t}a 1, get {t}b, set c 1, set d 1, get e", "[0, 1] then [2] then [3] then [4]")];
    check(Planner { is_strict: true, ..cluster(&Keyspaces::default()) }, &cases);
}
