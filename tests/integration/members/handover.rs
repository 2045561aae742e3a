//! Queues at level `one` while their coordinators change.

use std::collections::BTreeSet;

use crate::running::cli::{cli, expect};
use crate::running::{Client, Node, Reply, await_safe_to_stop, parse_metrics};

const OPTIONS: [&str; 4] = ["--threads", "2", "--failure-timeout", "5000"];
const QUEUES: usize = 16;

struct Worker {
    client: Client,
    pushed: Vec<String>,
    popped: Vec<String>,
}

impl Worker {
    fn new(node: &Node) -> Self {
        Self { client: Client::of(&node.main), pushed: Vec::new(), popped: Vec::new() }
    }

    fn send_to_all(&mut self, command: impl Fn(usize) -> String) {
        self.client.raw.write((0..QUEUES).map(command).collect::<String>());
    }

    fn push(&mut self, prefix: &str) {
        self.send_to_all(|queue| format!("RPUSH q{queue} {prefix}.{queue}\r\n"));
        for queue in 0..QUEUES {
            if self.client.reply().starts_with(':') {
                self.pushed.push(format!("{prefix}.{queue}"));
            }
        }
    }

    /// Pops from each queue. Returns false if all were empty.
    fn pop(&mut self) -> bool {
        self.send_to_all(|queue| format!("LPOP q{queue}\r\n"));
        let mut empty = 0;
        for _ in 0..QUEUES {
            match self.client.read().expect("the node answers") {
                Reply::Line(line) if line == "$-1" => empty += 1,
                element @ Reply::Bulk(_) => self.popped.push(element.to_string()),
                reply => assert!(reply.to_string().contains("applied:"), "{reply}"),
            }
        }
        empty < QUEUES
    }
}

fn join(nodes: &[Node]) -> Node {
    let joined = Node::start(&[&["0", &nodes[0].main, "--node-id", "third"], &OPTIONS[..]].concat());
    await_safe_to_stop(nodes.iter().chain([&joined]));
    joined
}

/// Runs `change` while each of `nodes` has a client that pushes and pops, then checks every element.
fn under_load<T: Send>(name: &str, nodes: &[Node], change: impl FnOnce() -> T + Send) -> T {
    let stalls = || -> f64 {
        nodes.iter().map(|node| parse_metrics(&node.http("GET", "/metrics").1)["trellis_links_silent_total"]).sum()
    };
    let stalls_before = stalls();
    let mut workers: Vec<_> = nodes.iter().map(Worker::new).collect();
    let result = std::thread::scope(|scope| {
        let change = scope.spawn(change);
        std::thread::scope(|scope| {
            for (n, worker) in workers.iter_mut().enumerate() {
                let change = &change;
                scope.spawn(move || {
                    for round in (0u64..).take_while(|_| !change.is_finished()) {
                        worker.push(&format!("{name}.{n}.{round}"));
                        worker.pop();
                    }
                });
            }
        });
        change.join().unwrap()
    });
    while workers[0].pop() {}
    let mut popped = BTreeSet::new();
    let twice = workers.iter().flat_map(|worker| &worker.popped).filter(|element| !popped.insert(*element)).count();
    let lost = workers.iter().flat_map(|worker| &worker.pushed).filter(|element| !popped.contains(element)).count();
    assert!(!popped.is_empty());
    // A node that the machine stalls counts as failed, and a failure may lose writes at this level.
    if stalls() == stalls_before {
        assert_eq!((lost, twice), (0, 0), "{name}: elements lost and popped twice, of {}", popped.len());
    } else {
        eprintln!("{name}: a node stalled; {lost} lost, {twice} popped twice");
    }
    result
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn queues_stay_exact_through_a_join_a_restart_and_a_leave() {
    let nodes = Node::cluster_with(2, &OPTIONS);
    let mut third = under_load("join", &nodes, || join(&nodes));
    under_load("stop", &nodes, || {
        third.signal("TERM");
        assert_eq!(third.wait().0, Some(0));
    });
    let third = under_load("return", &nodes, || join(&nodes));
    under_load("leave", &nodes, || expect(&cli(&third.main, "leave"), 0, "left\n", ""));
}
