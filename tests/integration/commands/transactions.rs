//! Concurrent transactions through any node: atomicity within one hash tag, and aborts when a watched key changes.
//! `tests/clients` compares exact replies with redis-server.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use trellis::base::limits::TRANSACTION_BYTES_MAX;
use trellis::base::op::Op;

use crate::running::{Client, Node, until};

/// Returns true for the transient errors that a busy machine can cause. No other error is acceptable.
fn is_transient(reply: &str) -> bool {
    reply.starts_with("-NOQUORUM ") || reply.starts_with("-TIMEOUT ")
}

/// Decrements the worker count on drop, including after a panic.
struct WorkerGuard<'a>(&'a AtomicUsize);

impl Drop for WorkerGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Adds to both counters in transactions. Returns how often both were acknowledged.
fn add_to_both(address: &str, level: &str, rounds: usize) -> usize {
    let mut client = Client::at(address, level);
    let (mut done, mut unknown) = (0, 0);
    for _ in 0..rounds {
        let replies = client.pipeline(&["MULTI", "INCR {t}a", "PING", "INCR {t}b", "EXEC"]);
        assert_eq!(replies[..4], ["+OK", "+QUEUED", "+QUEUED", "+QUEUED"]);
        if replies[4].contains('-') {
            assert!(is_transient(&replies[4][1..]) || replies[4].contains("PONG -"), "{replies:?}");
            unknown += 1;
            continue;
        }
        let shown: Vec<&str> = replies[4].trim_matches(['[', ']']).split(' ').collect();
        assert!(shown[0].starts_with(':') && shown[1] == "+PONG" && shown[0] == shown[2], "{replies:?}");
        done += 1;
    }
    assert!(done > unknown, "{done} done, {unknown} unknown: nearly nothing works");
    done
}

/// Reads both counters in transactions while writers run, and asserts that they are equal.
fn find_both_equal(address: &str, level: &str, active_workers: &AtomicUsize) {
    let mut client = Client::at(address, level);
    while active_workers.load(Ordering::Relaxed) > 0 {
        let replies = client.pipeline(&["MULTI", "GET {t}a", "MGET {t}b", "EXEC"]);
        if !replies[3].contains("applied:") {
            let seen = replies[3].replace(['[', ']'], "");
            let (one, other) = seen.split_once(' ').expect("two replies");
            assert_eq!(one, other, "seen in between");
        }
    }
}

/// Two counters updated in one transaction always read as equal: on one node at `one`, and on three at `quorum`.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn transaction_within_one_hash_tag_is_atomic() {
    const ROUNDS: usize = 150;
    for (count, level) in [(1, "one"), (3, "quorum")] {
        let nodes = Node::cluster(count);
        let addresses: Vec<&str> = (0..3).map(|n| nodes[n % count].main.as_str()).collect();
        let active_workers = AtomicUsize::new(addresses.len());
        let done: usize = std::thread::scope(|scope| {
            let active_workers = &active_workers;
            let add = |address| {
                scope.spawn(move || {
                    let _at_work = WorkerGuard(active_workers);
                    add_to_both(address, level, ROUNDS)
                })
            };
            let writers: Vec<_> = addresses.iter().map(|address| add(*address)).collect();
            for address in &addresses {
                scope.spawn(move || find_both_equal(address, level, active_workers));
            }
            writers.into_iter().map(|writer| writer.join().expect("a writer")).sum()
        });
        let total = Client::at(&nodes[0].main, level).ask("MGET {t}a {t}b");
        let (one, other) = total[1..total.len() - 1].split_once(' ').expect("two values");
        let one: usize = one.parse().expect("a number");
        assert_eq!(one.to_string(), other);
        assert!((done..=3 * ROUNDS).contains(&one), "{done} acknowledged, {one} counted");
    }
}

/// Increments a counter with `WATCH` until `rounds` attempts succeed. Returns the number of unknown outcomes.
fn count_by_watching(address: &str, level: &str, rounds: usize) -> usize {
    let mut client = Client::at(address, level);
    let (mut won, mut unknown) = (0, 0);
    while won < rounds {
        let seen = match client.pipeline(&["WATCH {t}n", "GET {t}n"]) {
            replies if replies.iter().any(|reply| is_transient(reply)) => continue,
            replies => replies[1].parse::<usize>().unwrap_or(0),
        };
        let set = format!("SET {{t}}n {}", seen + 1);
        let replies = client.pipeline(&["MULTI", &set, "APPEND {t}log x", "EXEC"]);
        match replies[3].as_str() {
            "*-1" => {}
            done if done == format!("[+OK :{}]", seen + 1) => won += 1,
            trouble if trouble.contains("applied: unknown") => unknown += 1,
            trouble => assert!(trouble.contains("applied: no"), "{trouble}"),
        }
    }
    unknown
}

/// Eight clients at once, through different nodes: each success counts once.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn watching_clients_count_exactly_through_different_nodes() {
    const ROUNDS: usize = 25;
    for (count, level) in [(1, "one"), (3, "quorum")] {
        let nodes = Node::cluster(count);
        let addresses: Vec<&str> = (0..8).map(|n| nodes[n % count].main.as_str()).collect();
        let unknown: usize = std::thread::scope(|scope| {
            let clients = addresses.iter().map(|address| scope.spawn(|| count_by_watching(address, level, ROUNDS)));
            let clients: Vec<_> = clients.collect();
            clients.into_iter().map(|client| client.join().expect("a client")).sum()
        });
        let mut client = Client::at(&nodes[0].main, level);
        let counted: usize = client.ask("GET {t}n").parse().expect("a number");
        let logged: usize = client.ask("STRLEN {t}log")[1..].parse().expect("a number");
        let possible = 8 * ROUNDS..=8 * ROUNDS + unknown;
        assert!(
            possible.contains(&counted) && possible.contains(&logged),
            "{} acknowledged, {unknown} unknown, {counted} counted, {logged} logged at {level}",
            8 * ROUNDS
        );
    }
}

/// Increments a series of keys in transactions. Returns the timeout errors that arrived well before the deadline.
fn collect_early_timeouts(address: &str, rounds: usize) -> Vec<String> {
    let mut client = Client::at(address, "quorum");
    let mut early_timeouts = Vec::new();
    for round in 0..rounds {
        let asked = Instant::now();
        let count = format!("INCR hits{}", round * 6 / rounds);
        let reply = client.pipeline(&["MULTI", &count, &count, &count, &count, "EXEC"]).remove(5);
        assert!(reply.contains(':') || reply.contains("-TIMEOUT") || reply.contains("-NOQUORUM"), "{reply}");
        if reply.contains("did not acknowledge") && asked.elapsed() < Duration::from_secs(1) {
            early_timeouts.push(reply);
        }
    }
    early_timeouts
}

/// With two nodes of two threads each, every write needs both nodes and most requests cross threads.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_busy_counter_at_quorum_is_acknowledged_whichever_thread_asks() {
    const ROUNDS: usize = 1_500;
    let nodes = Node::cluster_with(2, &["--threads", "2"]);
    let early_timeouts: Vec<String> = std::thread::scope(|scope| {
        let client = |n: usize| {
            let address = &nodes[n % 2].main;
            scope.spawn(move || collect_early_timeouts(address, ROUNDS))
        };
        let clients: Vec<_> = (0..6).map(client).collect();
        clients.into_iter().flat_map(|client| client.join().expect("a client")).collect()
    });
    assert!(early_timeouts.is_empty(), "{} of {}: {}", early_timeouts.len(), 6 * ROUNDS, early_timeouts[0]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_key_is_watched_across_a_change_of_its_coordinator() {
    let mut nodes = Node::cluster(3);
    let mut client = Client::at(&nodes[0].main, "quorum");
    // Pick a key coordinated by another node, which then shuts down cleanly.
    let key = (0..)
        .map(|n| format!("k{n}"))
        .find(|key| nodes[0].json(&format!("/v1/ring/{key}"))["replicas"][0]["address"] == nodes[2].main.as_str())
        .expect("it coordinates some");
    for (changed, expected) in [(false, "[:6]"), (true, "*-1")] {
        assert_eq!(client.pipeline(&[&format!("SET {key} 5"), &format!("WATCH {key}")]), ["+OK", "+OK"]);
        if changed {
            assert_eq!(Client::at(&nodes[1].main, "quorum").ask(&format!("SET {key} 5")), "+OK");
        } else {
            let mut coordinator = nodes.pop().expect("three");
            coordinator.signal("TERM");
            assert_eq!(coordinator.wait().0, Some(0));
            until("the failure is detected", || {
                let members = nodes[0].json("/v1/members");
                let alive = members["members"].as_array()?.iter().filter(|member| member["state"] == "alive").count();
                (alive == 2).then_some(())
            });
        }
        let replies = client.pipeline(&["MULTI", &format!("INCR {key}"), "EXEC"]);
        assert_eq!(replies[2], expected);
    }
}

#[test]
fn a_transaction_without_its_replicas_fails_as_a_whole() {
    let mut nodes = Node::cluster(2);
    let mut other = nodes.pop().expect("two");
    other.signal("KILL");
    other.wait();
    let mut client = Client::at(&nodes[0].main, "all");
    let refused = until("the other is found dead", || {
        let replies = client.pipeline(&["MULTI", "INCR {k}a", "PING", "GET {k}a", "EXEC"]);
        replies[4].contains("-NOQUORUM").then(|| replies[4].clone())
    });
    assert!(refused.starts_with("-NOQUORUM ") && refused.ends_with("applied: no"), "{refused}");
    assert_eq!(client.ask("TRELLIS CONSISTENCY one"), "+OK");
    assert_eq!(client.ask("GET {k}a"), "$-1");
    assert_eq!(client.pipeline(&["MULTI", "INCR {k}a", "GET {k}a", "EXEC"])[3], "[:1 1]");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_transaction_has_bounds_and_is_counted_when_it_is_refused() {
    let node = Node::start(&["0"]);
    let mut client = Client::of(&node.main);
    let many = format!("EXISTS{}", " k".repeat(30_000));
    let fitting = TRANSACTION_BYTES_MAX / size_of::<Op>() / 30_000;
    let mut commands = vec!["MULTI"];
    commands.extend(std::iter::repeat_n(many.as_str(), fitting + 1));
    commands.extend(["SET k v", "EXEC", "EXISTS k", "CLIENT LIST"]);
    let replies = client.pipeline(&commands).split_off(fitting);
    assert_eq!(replies[0], "+QUEUED");
    assert!(replies[1].starts_with("-ERR the transaction is too large"), "{}", replies[1]);
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    assert_eq!((replies[3].as_str(), replies[4].as_str()), (aborted, ":0"));
    assert!(replies[5].contains(" flags=N ") && replies[5].contains(" multi=-1 "), "{}", replies[5]);
    let (_, metrics) = node.http("GET", "/metrics");
    assert!(metrics.contains("\ntrellis_transactions_refused_total 1\n"), "{metrics}");
}
