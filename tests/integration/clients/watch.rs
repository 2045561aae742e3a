//! The watch stream, over server-sent events and the native protocol.

use std::collections::BTreeSet;
use std::io::BufRead;
use std::time::Instant;

use serde_json::Value;

use crate::running::http::{self, Message};
use crate::running::{Connection, DEADLINE, Node, patient_options, send_inline, until};

pub(crate) struct Watch {
    stream: Connection,
    last_id: String,
}

impl Watch {
    pub(crate) fn open(node: &Node, prefix: &str, last_id: &str) -> Self {
        let headers = format!("Last-Event-ID: {last_id}\r\n");
        let mut stream = http::begin(node, &format!("GET /v1/watch?prefix={prefix}"), &headers, "");
        assert_eq!(Message::read_head(&mut stream.0).unwrap().line, "HTTP/1.1 200 OK");
        Self { stream, last_id: last_id.into() }
    }

    /// The next event's name, followed by its key or reason.
    pub(crate) fn next(&mut self) -> String {
        let event = self.next_event();
        let subject = event["key"].as_str().or(event["reason"].as_str()).unwrap();
        format!("{} {subject}", event["event"].as_str().unwrap())
    }

    pub(crate) fn next_event(&mut self) -> Value {
        let began = Instant::now();
        loop {
            assert!(began.elapsed() < DEADLINE, "no event");
            let line = (&mut self.stream.0).lines().next().unwrap().unwrap();
            if let Some(id) = line.strip_prefix("id: ") {
                self.last_id = id.into();
            } else if let Some(data) = line.strip_prefix("data: ") {
                return serde_json::from_str(data).unwrap();
            }
        }
    }

    fn skip_to(&mut self, event: &str) {
        until(event, || (self.next() == event).then_some(()));
    }
}

fn run(node: &Node, commands: &str) {
    let replies = send_inline(&node.main, commands, commands.lines().count());
    assert!(!replies.contains('-'), "{replies}");
}

#[test]
fn changes_of_a_key_arrive_in_order() {
    let node = Node::start(&["0"]);
    let mut watch = Watch::open(&node, "a", "");
    run(&node, "SET b 1\nDEL a\nSET a 1\nSETNX a 2\nDEL a\nSET a 3 PX 1\n");
    assert_eq!([(); 4].map(|()| watch.next()), ["set a", "del a", "set a", "expired a"]);
    run(&node, "FLUSHALL\n");
    assert_eq!(watch.next(), "gap flush");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn any_node_resumes_a_stream_without_loss_or_repetition() {
    let nodes = Node::cluster_with(3, &["--threads", "2"]);
    let mut watch = Watch::open(&nodes[0], "k", "");
    run(&nodes[1], &(0..90).map(|n| format!("SET k{n} v PX 300\n")).collect::<String>());
    let mut expected: BTreeSet<_> = (0..90).flat_map(|n| [format!("set k{n}"), format!("expired k{n}")]).collect();
    for node in nodes.iter().cycle().take(9) {
        for event in [(); 20].map(|()| watch.next()) {
            assert!(expected.remove(&event), "{event}");
        }
        watch = Watch::open(node, "k", &watch.last_id);
    }
    run(&nodes[0], "SET key v\n");
    assert_eq!(watch.next(), "set key");
}

#[test]
fn a_join_a_crash_and_a_restart_are_gaps() {
    let first = Node::start(&["0"]);
    run(&first, "SET k v\n");
    let mut watch = Watch::open(&first, "", "");
    let start = || Node::start(&["0", &first.main, "--node-id", "second"]);
    let second = start();
    watch.skip_to("gap member_joined");
    drop(second);
    watch.skip_to("gap member_unreachable");
    let _second = start();
    watch.skip_to("gap member_restarted");
}

#[test]
fn an_overflow_is_a_gap_only_for_its_prefix() {
    let node = Node::start(&["0"]);
    let watches = ["a", "b"].map(|prefix| Watch::open(&node, prefix, ""));
    run(&node, "SET a v\nSET b v\n");
    let [a, b] = watches.map(|mut watch| {
        watch.next();
        watch.last_id
    });
    run(&node, &("SETRANGE a 60000 v\n".repeat(200) + "DEL b\n"));
    assert_eq!(Watch::open(&node, "a", &a).next(), "gap overflow");
    assert_eq!(Watch::open(&node, "b", &b).next(), "del b");
    assert_eq!(Watch::open(&node, "c", &b).next(), "gap cursor_expired");
}

#[test]
fn streams_are_limited_and_end_when_the_node_stops() {
    let mut node = Node::start(&["0"]);
    for query in ["cursor=x", "prefx=a", &format!("prefix={}", "a".repeat(1025))] {
        assert_eq!(node.http("GET", &format!("/v1/watch?{query}")).0, 400, "{query}");
    }
    let _watches: Vec<_> = (0..128).map(|_| Watch::open(&node, "", "")).collect();
    assert_eq!((node.http("GET", "/v1/watch").0, node.http("GET", "/v1/ring").0), (503, 200));
    node.signal("TERM");
    assert_eq!(node.wait().0, Some(0));
}

#[tokio::test]
async fn the_native_protocol_returns_batches() {
    let node = Node::start(&["0"]);
    let client = patient_options().connect([&node.main]).await.unwrap();
    let batch =
        async |cursor: &str| client.admin(None, format!("GET v1/watch?prefix=a%3A&cursor={cursor}")).await.unwrap().1;
    let first = batch("").await;
    run(&node, "SET a 1\nSET a:1 2\n");
    assert_eq!(batch(first["cursor"].as_str().unwrap()).await["events"][0]["value"], "2");
}
