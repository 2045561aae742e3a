//! Replication of collections and large strings: deltas, and fetches by replicas that lack their base. Also the
//! streaming of partitions to a new owner.

use std::ops::Range;

use crate::jobs::api::call;
use crate::running::{Node, await_safe_to_stop, parse_metrics, send_inline, until};

const OPTIONS: [&str; 2] = ["--threads", "1"];
/// Enough for several chunks.
const FIELDS: usize = 3_000;

fn count(nodes: &[Node], counter: &str) -> f64 {
    nodes.iter().map(|node| parse_metrics(&node.http("GET", "/metrics").1)[&format!("trellis_{counter}_total")]).sum()
}

/// Pipelines idempotent commands with one-line replies until none fails. Returns the last reply.
fn run(node: &Node, level: &str, commands: &str) -> String {
    let input = format!("TRELLIS CONSISTENCY {level}\n{commands}\n");
    until(format!("{commands:.40} succeeds"), || {
        let replies = send_inline(&node.main, &input, input.lines().count());
        replies.lines().last().filter(|_| !replies.contains("\n-")).map(str::to_owned)
    })
}

fn add_fields(node: &Node, level: &str, key: &str, fields: Range<usize>) {
    let pairs: Vec<_> = fields.map(|n| format!("f{n} {n:0100}")).collect();
    for pairs in pairs.chunks(250) {
        run(node, level, &format!("HSET {key} {}", pairs.join(" ")));
    }
}

/// Kills all nodes but the last, which then answers from its own copies.
fn keep_last(mut nodes: Vec<Node>) -> Node {
    assert_eq!(count(&nodes, "checksum_mismatches"), 0.0);
    let last = nodes.pop().expect("a node");
    for node in &nodes {
        node.signal("KILL");
    }
    last
}

#[test]
fn writes_replicate_only_their_changes() {
    let nodes = Node::cluster_with(3, &OPTIONS);
    add_fields(&nodes[0], "all", "h", 0..FIELDS);
    run(&nodes[0], "all", "SETRANGE s 2000000 x");
    let sent = || count(&nodes, "replication_bytes") + count(&nodes, "value_chunk_bytes");
    for level in ["one", "quorum"] {
        // A stall of the machine can cause a failover, and with it a fetch.
        until("a write costs less than 300 bytes per replica", || {
            let before = sent();
            std::thread::scope(|scope| {
                for node in &nodes {
                    let write =
                        move |n| run(node, level, &format!("HSET h f{n} {}\nSETRANGE s {n} {before}", node.main));
                    scope.spawn(move || {
                        for n in 0..20 {
                            write(n);
                        }
                    });
                }
            });
            ((sent() - before) / (3.0 * 40.0 * 2.0) < 300.0).then_some(())
        });
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn paused_replica_fetches_the_values_it_missed() {
    let nodes = Node::cluster_with(3, &OPTIONS);
    add_fields(&nodes[0], "all", "h", 0..FIELDS);
    run(&nodes[0], "all", "SETRANGE s 2000000 x");
    nodes[2].signal("STOP");
    for node in &nodes[..2] {
        until("the node is down", || {
            node.json("/v1/status")["members"].as_array()?.iter().any(|member| member["state"] == "down").then_some(())
        });
    }
    run(&nodes[0], "quorum", "HDEL h f0 f1 f2\nSETBIT s 7 1");
    nodes[2].signal("CONT");
    run(&nodes[0], "all", "HSET h new 1\nSETBIT s 8 1");
    assert!(count(&nodes[2..], "values_fetched") >= 2.0);

    let last = keep_last(nodes);
    assert_eq!(run(&last, "one", "HLEN h"), format!(":{}", FIELDS - 2));
    assert_eq!(run(&last, "one", "BITCOUNT s"), ":6");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn joining_node_catches_up_with_a_busy_key() {
    let mut nodes = Node::cluster_with(2, &OPTIONS);
    add_fields(&nodes[0], "all", "h", 0..FIELDS);
    for n in 0..50 {
        add_fields(&nodes[0], "all", &format!("medium{n}"), 0..50);
    }
    nodes.push(Node::start(&[&["0", nodes[0].main.as_str()], &OPTIONS[..]].concat()));
    let mut fields = FIELDS;
    std::thread::scope(|scope| {
        let join = scope.spawn(|| await_safe_to_stop(&nodes));
        while !join.is_finished() {
            add_fields(&nodes[0], "quorum", "h", fields..fields + 1);
            fields += 1;
        }
    });
    run(&nodes[0], "all", "HDEL h f0");

    let last = keep_last(nodes);
    assert_eq!(run(&last, "one", "HLEN h"), format!(":{}", fields - 1));
    for n in 0..50 {
        assert_eq!(run(&last, "one", &format!("HLEN medium{n}")), ":50");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn write_to_an_evicted_collection_keeps_its_elements() {
    // A majority evicts the values, and the first node keeps them.
    let mut nodes = Node::cluster_with(1, &OPTIONS);
    for _ in 0..2 {
        nodes.push(Node::start(&[&["0", nodes[0].main.as_str(), "--max-memory", "2mb"], &OPTIONS[..]].concat()));
    }
    await_safe_to_stop(&nodes);
    let size = |n: usize| [5, 50, 700][n % 3];
    for n in 0..18 {
        add_fields(&nodes[0], "all", &format!("h{n}"), 0..size(n));
    }
    for (added, level) in [(1, "one"), (2, "quorum")] {
        for n in 0..150 {
            run(&nodes[0], "all", &format!("SET {level}{n} {n:030000}"));
        }
        for n in 0..18 {
            let length = run(&nodes[2], level, &format!("HSET h{n} {level} 1\nHLEN h{n}"));
            assert_eq!(length, format!(":{}", size(n) + added), "h{n} at {level}");
        }
    }
    assert!(count(&nodes[2..], "values_fetched") > 0.0);
}

/// Runs `command KEY rest` for long keys that fill `partitions` partitions.
fn for_keys(node: &Node, (command, rest): (&str, &str), numbers: Range<usize>, partitions: usize) {
    let commands: Vec<_> = numbers.map(|n| format!("{command} {{{}}}{n:0200} {rest}", n % partitions)).collect();
    for commands in commands.chunks(250) {
        run(node, "all", &commands.join("\n"));
    }
}

fn join(seed: &Node, options: &[&str]) -> Node {
    Node::start(&[&["0", seed.main.as_str()], options].concat())
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn new_owner_receives_each_key_once() {
    // The second node's arrival puts the first keys below a GC watermark. Their partition has several segments.
    let mut nodes = Node::cluster_with(1, &OPTIONS);
    for_keys(&nodes[0], ("SET", "v"), 0..8_000, 1);
    nodes.push(join(&nodes[0], &OPTIONS));
    await_safe_to_stop(&nodes);
    assert_eq!(count(&nodes[1..], "sync_entries"), 8_000.0);
    // A comparison would send each key in both directions.
    assert!(count(&nodes[1..], "sync_bytes") < 8_000.0 * 300.0);
    assert_eq!(run(&keep_last(nodes), "one", "DBSIZE"), ":8000");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn new_owner_receives_every_kind_of_entry() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let options = directories.each_ref().map(|directory| {
        [&OPTIONS[..], &["--eviction=disk", "--max-memory=4mb", "--data-dir", directory.path().to_str().unwrap()]]
            .concat()
    });
    let mut nodes = Node::cluster_with(1, &options[0]);
    nodes.push(join(&nodes[0], &options[1]));
    await_safe_to_stop(&nodes);
    run(&nodes[0], "all", "SET {0}flushed v\nFLUSHALL\nSET {0}expiring v EXAT 99999999999");
    call(&nodes[0], "PUT /v1/routes/r", r#"{"type":"publish","channel":"news"}"#, 201);
    call(&nodes[0], "POST /v1/jobs/c", r#"[{"id":"j","route":"r","delay":"7d"}]"#, 201);
    // Most of these values are offloaded.
    for_keys(&nodes[0], ("SETRANGE", "9999 x"), 0..800, 1);
    for_keys(&nodes[0], ("DEL", ""), 0..100, 1);
    add_fields(&nodes[0], "all", "{0}h", 0..FIELDS);
    run(&nodes[0], "all", "SETRANGE {0}s 2000000 x");
    nodes.push(join(&nodes[0], &OPTIONS));
    await_safe_to_stop(&nodes);
    assert!(count(&nodes[..2], "cold_values_written") > 0.0);
    // 703 values, the route and the job.
    assert!(count(&nodes[2..], "sync_entries") >= 705.0);

    let last = keep_last(nodes);
    assert_eq!(run(&last, "one", "DBSIZE"), ":703");
    assert_eq!(run(&last, "one", "EXPIRETIME {0}expiring"), ":99999999999");
    assert_eq!(run(&last, "one", "HLEN {0}h"), format!(":{FIELDS}"));
    assert_eq!(run(&last, "one", "STRLEN {0}s"), ":2000001");
    for n in (100..800).step_by(20) {
        assert_eq!(run(&last, "one", &format!("BITPOS {{0}}{n:0200} 1")), ":79993");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn new_owner_completes_its_copy_after_a_source_dies() {
    let mut nodes = Node::cluster_with(3, &OPTIONS);
    for_keys(&nodes[0], ("SET", "v"), 0..20_000, 40);
    nodes.push(join(&nodes[0], &[&OPTIONS[..], &["--replication-factor", "4"]].concat()));
    until("the first slice arrives", || (count(&nodes[3..], "sync_entries") > 0.0).then_some(()));
    nodes.remove(0).signal("KILL");
    until("the node holds every partition", || {
        let metrics = parse_metrics(&nodes[2].http("GET", "/metrics").1);
        (metrics["trellis_partitions_syncing"] == 0.0).then_some(())
    });
    assert_eq!(run(&keep_last(nodes), "one", "DBSIZE"), ":20000");
}
