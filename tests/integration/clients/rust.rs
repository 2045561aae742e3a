//! The Rust client against real nodes that crash, pause or join, and against mock servers.

#[allow(dead_code, reason = "the example's `main` is unused")]
#[path = "../../../examples/client.rs"]
mod example;

use std::collections::BTreeSet;
use std::future::IntoFuture;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use crate::running::{DEADLINE, Node, patient_options, until};
use bytes::{Bytes, BytesMut};
use futures_util::TryStreamExt;
use futures_util::future::join_all;
use trellis::base::op::{OpKind, OpRef};
use trellis::base::reply::ReplyKind;
use trellis::client::{Applied, Client, Error, ErrorKind, Level, Lifetime, Value};
use trellis::protocol::native::{
    Answer, Ask, Forward, Hello, Message, Misdirected, PREFACE, Replies, Routes, Welcome, frame,
};

/// Runs a test on a runtime of its own.
fn block_on<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(test)
}

fn addresses(nodes: &[Node]) -> Vec<String> {
    nodes.iter().map(|node| node.main.clone()).collect()
}

async fn connect(nodes: &[Node]) -> Client {
    patient_options().connect(addresses(nodes)).await.expect("a node answers")
}

/// One counter of a node's metrics.
fn counter(node: &Node, name: &str) -> f64 {
    let (_, page) = node.http("GET", "/metrics");
    let samples = crate::running::parse_metrics(&page);
    let found = samples.iter().find(|(series, _)| series.split('{').next() == Some(name));
    found.map_or_else(|| panic!("no {name}:\n{page}"), |(_, value)| *value)
}

#[test]
fn key_operations_round_trip() {
    let node = Node::start(&["0"]);
    block_on(async {
        let client = connect(std::slice::from_ref(&node)).await;
        assert_eq!(client.get("k").await, Ok(None));
        assert_eq!(client.set("k", "v").await, Ok(true));
        assert_eq!(client.get("k").await.unwrap().as_deref(), Some(&b"v"[..]));
        assert_eq!(client.set("k", "w").if_absent().await, Ok(false));
        assert_eq!(client.set("absent", "w").if_present().await, Ok(false));
        assert_eq!(client.ttl("absent").await, Ok(Lifetime::Missing));
        assert_eq!(client.ttl("k").await, Ok(Lifetime::Unlimited));
        assert_eq!(client.expire("k", Duration::from_secs(1000)).await, Ok(true));
        assert!(matches!(client.ttl("k").await, Ok(Lifetime::Left(left)) if left > Duration::from_secs(500)));
        assert_eq!(client.set("k", "x").keep_ttl().await, Ok(true));
        let item = client.get_item("k").await.unwrap().expect("it is there");
        assert!(item.value == "x" && item.ttl > Some(Duration::from_secs(500)));
        assert_eq!(client.persist("k").await, Ok(true));
        // That write changed the version.
        assert_eq!(client.set("k", "lost").if_version(item.version).await, Ok(false));
        let item = client.get_item("k").await.unwrap().expect("it is there");
        assert_eq!(client.set("k", "y").if_version(item.version).await, Ok(true));
        assert_eq!(client.delete_version("k", item.version).await, Ok(false));
        assert_eq!(client.exists("k").await, Ok(true));
        assert_eq!(client.delete("k").await, Ok(true));
        assert_eq!(client.delete("k").await, Ok(false));
        assert_eq!(client.get_item("k").await, Ok(None));
        assert_eq!(client.set("k", "z").if_version(item.version).await, Ok(false), "nothing is there");
        assert_eq!(client.incr("n", 5).await, Ok(5));
        assert_eq!(client.incr("n", -7).await, Ok(-2));
        let large = vec![7u8; 3_000_000];
        assert_eq!(client.set(b"\xff\0", large.clone()).await, Ok(true));
        assert_eq!(client.get(b"\xff\0").await.unwrap().as_deref(), Some(&large[..]));
        assert_eq!(client.status().await.unwrap()["keys"], 2);
        assert_eq!(client.ring("foo").await.unwrap()["slot"], 12182);
    });
}

#[test]
fn errors_report_kind_and_applied_status() {
    let node = Node::start(&["0", "--max-value-size", "1mb", "--max-memory", "8mb", "--eviction", "none"]);
    block_on(async {
        let client = connect(std::slice::from_ref(&node)).await;
        let response = |error: Error| (error.kind(), error.applied());
        client.set("text", "x").await.unwrap();
        let refused = (ErrorKind::Command, Applied::No);
        assert_eq!(response(client.incr("text", 1).await.unwrap_err()), refused);
        assert_eq!(response(client.set("k", vec![0; 1024 * 1024 + 1]).await.unwrap_err()), refused);
        assert_eq!(response(client.set(vec![b'k'; 70_000], "v").await.unwrap_err()), refused);
        assert_eq!(response(client.command(["NOSUCH", "k"]).await.unwrap_err()), refused);
        assert_eq!(response(client.command(["MULTI"]).await.unwrap_err()), refused);
        let full =
            join_all((0..12).map(|n| client.set(format!("large:{n}"), vec![0; 1024 * 1024]).into_future())).await;
        let full: Vec<Error> = full.into_iter().filter_map(Result::err).collect();
        assert!(!full.is_empty() && full.iter().all(|error| error.kind() == ErrorKind::OutOfMemory), "{full:?}");
        let (closed, other) = (client.clone(), client.clone());
        closed.close().await;
        assert_eq!(response(other.get("text").await.unwrap_err()), (ErrorKind::Closed, Applied::No));
    });
}

#[test]
fn raw_commands_and_pipelines_keep_their_order() {
    let nodes = Node::cluster(3);
    block_on(async {
        let client = connect(&nodes).await;
        assert_eq!(client.command(["SET", "k", "v", "PX", "100000"]).await, Ok(Value::OK));
        assert_eq!(client.command(["APPEND", "k", "w"]).await, Ok(Value::Int(2)));
        assert_eq!(client.command(["MGET", "k", "none"]).await, Ok(Value::Array(vec![Value::bulk("vw"), Value::Null])));
        assert_eq!(client.command(["PING"]).await, Ok(Value::simple("PONG")));
        let words = |line: &str| line.split(' ').map(|word| word.to_owned().into()).collect();
        let lines = ["SET a 1", "INCR a", "DEL a b", "EXISTS a", "SET a x", "INCR a", "GET a"];
        let replies = client.pipeline(lines.map(words).to_vec(), Some(Level::Quorum)).await;
        let [set, two, deleted, gone, again, wrong, x] = &replies[..] else { panic!("{replies:?}") };
        assert_eq!((set, two, deleted), (&Ok(Value::OK), &Ok(Value::Int(2)), &Ok(Value::Int(1))));
        assert_eq!((gone, again, x), (&Ok(Value::Int(0)), &Ok(Value::OK), &Ok(Value::bulk("x"))));
        assert_eq!(wrong.as_ref().unwrap_err().kind(), ErrorKind::Command);
    });
}

#[test]
fn requests_go_to_the_coordinator_itself() {
    let nodes = Node::cluster(3);
    let forwarded = || nodes.iter().map(|node| counter(node, "trellis_ops_forwarded_total")).sum::<f64>();
    block_on(async {
        let client = connect(&nodes).await;
        let before = forwarded();
        client.set_many((0..3000).map(|n| (format!("k{n}"), n.to_string()))).await.unwrap();
        let values = client.get_many((0..3000).map(|n| format!("k{n}"))).await.unwrap();
        assert!(values.iter().enumerate().all(|(n, value)| value.as_deref() == Some(n.to_string().as_bytes())));
        assert_eq!(forwarded(), before);
        let keys: BTreeSet<_> = client.scan("k*").try_collect().await.unwrap();
        assert_eq!(keys.len(), 3000);
        assert_eq!(client.delete_many((0..3100).map(|n| format!("k{n}"))).await, Ok(3000));
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn many_tasks_share_few_connections() {
    let nodes = Node::cluster(3);
    block_on(async {
        let client = patient_options().in_flight_max(300).connect(addresses(&nodes)).await.unwrap();
        let tasks: Vec<_> = (0..1000)
            .map(|n| {
                let client = client.clone();
                tokio::spawn(async move {
                    for round in 0..20 {
                        client.set(format!("k{n}"), format!("{n}:{round}")).await.unwrap();
                        let read = client.get(format!("k{n}")).await.unwrap();
                        assert_eq!(read.as_deref(), Some(format!("{n}:{round}").as_bytes()));
                    }
                })
            })
            .collect();
        for task in join_all(tasks).await {
            task.expect("no task fails");
        }
        for node in &nodes {
            let Value::Verbatim(list) = client.command(["CLIENT", "LIST"]).await.unwrap() else { panic!("no list") };
            let list = String::from_utf8_lossy(&list).into_owned();
            assert!(list.lines().count() <= 2, "{}: {list}", node.main);
        }
    });
}

/// Increments at quorum from eight tasks until `is_over`. Returns the counts of acknowledged and unknown outcomes.
async fn count(client: &Client, is_over: impl Fn(u64) -> bool + Clone + Send + 'static) -> (u64, u64) {
    let tasks: Vec<_> = (0..8)
        .map(|_| {
            let (client, is_over) = (client.clone(), is_over.clone());
            tokio::spawn(async move {
                let (mut done, mut unknown) = (0, 0);
                while !is_over(done) {
                    match client.incr("counter", 1).consistency(Level::Quorum).await {
                        Ok(_) => done += 1,
                        Err(error) if error.applied() == Applied::No => {}
                        Err(_) => unknown += 1,
                    }
                }
                (done, unknown)
            })
        })
        .collect();
    let response = join_all(tasks).await.into_iter().map(|task| task.expect("no task fails"));
    response.fold((0, 0), |(a, b), (done, unknown)| (a + done, b + unknown))
}

async fn value_of(client: &Client) -> u64 {
    let value = client.get("counter").consistency(Level::Quorum).await.expect("two of three live");
    value.map_or(0, |value| String::from_utf8_lossy(&value).parse().expect("a number"))
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn counts_are_exact_while_a_node_is_killed_and_another_joins() {
    let mut nodes = Node::cluster(3);
    block_on(async {
        let client = connect(&nodes).await;
        let (going, over) = tokio::sync::watch::channel(false);
        let counting = {
            let client = client.clone();
            tokio::spawn(async move { count(&client, move |_| *over.borrow()).await })
        };
        let grows_from = |from: u64| {
            let client = client.clone();
            async move {
                let began = Instant::now();
                while value_of(&client).await < from + 200 {
                    assert!(began.elapsed() < DEADLINE, "the counter stopped increasing");
                }
                value_of(&client).await
            }
        };
        let reached = grows_from(0).await;
        // Kill the counter's coordinator, which is the worst case.
        let first = client.ring("counter").await.unwrap()["replicas"][0]["address"].as_str().unwrap().to_owned();
        let place = nodes.iter().position(|node| node.main == first).expect("a node of ours");
        drop(nodes.remove(place));
        let reached = grows_from(reached).await;
        nodes.push(Node::start(&["0", &nodes[0].main]));
        let joined = nodes[2].main.clone();
        let began = Instant::now();
        while !client.members().contains(&joined) {
            assert!(began.elapsed() < DEADLINE, "the client does not learn of the new node");
            client.get("x").await.unwrap();
        }
        grows_from(reached).await;
        going.send(true).unwrap();
        let (done, unknown) = counting.await.unwrap();
        let value = value_of(&client).await;
        assert!(done <= value && value <= done + unknown, "{done} acknowledged, {unknown} unknown, {value} counted");
        assert!(unknown * 10 <= done, "{unknown} of {done} unknown");
    });
}

#[test]
fn calls_to_a_paused_node_respect_the_deadline() {
    let nodes = Node::cluster(3);
    block_on(async {
        let client = connect(&nodes).await;
        client.set_many((0..300).map(|n| (format!("k{n}"), "v"))).consistency(Level::All).await.unwrap();
        nodes[1].signal("STOP");
        // Without their deadline, these reads would fail over and succeed.
        let short = Duration::from_millis(200);
        let reads = join_all((0..300).map(|n| client.get(format!("k{n}")).timeout(short).into_future())).await;
        let late = Vec::from_iter(reads.into_iter().filter_map(Result::err));
        assert!(!late.is_empty(), "no read timed out");
        for error in late {
            assert_eq!((error.kind(), error.applied()), (ErrorKind::Timeout, Applied::No));
        }
        // With a longer timeout, reads fail over before the failure detector reports the node.
        let reads = join_all((0..300).map(|n| client.get(format!("k{n}")).into_future())).await;
        assert!(reads.into_iter().all(|read| read.is_ok_and(|value| value.is_some())));
        nodes[1].signal("CONT");
    });
}

#[test]
fn connect_diagnoses_foreign_servers() {
    let node = Node::start(&["0", "--cluster-name", "other"]);
    let garbage = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let at_garbage = garbage.local_addr().expect("bound").to_string();
    let talk = std::thread::spawn(move || {
        let (mut stream, _) = garbage.accept().expect("a connection");
        let _ = stream.write_all(&[0xF5; 4096]);
        let _ = stream.read(&mut [0; 512]);
    });
    let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port");
    block_on(async {
        let refused = |error: Error| (error.kind(), error.applied(), error.to_string());
        let (kind, applied, response) = refused(Client::connect([&node.main]).await.unwrap_err());
        assert_eq!((kind, applied), (ErrorKind::Refused, Applied::No));
        assert!(response.contains("another cluster name: `trellis` where this is `other`"), "{response}");
        let (kind, _, response) = refused(Client::connect([&node.admin]).await.unwrap_err());
        assert!(kind == ErrorKind::Refused && response.contains("admin port"), "{response}");
        let (kind, _, response) = refused(Client::connect([&at_garbage]).await.unwrap_err());
        assert!(kind == ErrorKind::Refused && response.contains("not the native protocol"), "{response}");
        let (kind, _, response) = refused(Client::connect([free.to_string()]).await.unwrap_err());
        assert!(kind == ErrorKind::Unreachable && response.contains(&free.to_string()), "{response}");
        let named = patient_options().cluster_name("other".parse().unwrap());
        let client = named.connect([&free.to_string(), &node.main]).await.expect("one of the seeds answers");
        assert_eq!(client.set("k", "v").await, Ok(true));
    });
    talk.join().expect("it was connected to");
}

/// A raw native protocol connection that has completed the handshake.
pub(crate) struct Wire(TcpStream, BytesMut);

impl Wire {
    pub(crate) fn to(address: &str) -> Self {
        let mut wire = Self(crate::running::connect(address), BytesMut::new());
        wire.0.write_all(&PREFACE).expect("the node reads");
        wire.send(&Message::Hello(Hello { cluster: "trellis", peer: None }));
        assert!(matches!(frame::decode(&wire.receive().expect("a welcome")), Ok(Message::Welcome(_))));
        wire
    }

    pub(crate) fn send(&mut self, message: &Message<'_>) {
        self.0.write_all(&frame::to_bytes(message)).expect("the other side reads");
    }

    pub(crate) fn receive(&mut self) -> Option<Bytes> {
        loop {
            if let Some(payload) = frame::cut(&mut self.1, 1 << 20).expect("a frame") {
                return Some(payload);
            }
            let mut piece = [0; 4096];
            match self.0.read(&mut piece).expect("the other side answers in time") {
                0 => return None,
                read => self.1.extend_from_slice(&piece[..read]),
            }
        }
    }

    /// Sends a request and returns the encoded reply or the routing error.
    fn response(&mut self, message: &Message<'_>) -> Result<String, Misdirected> {
        self.send(message);
        let payload = self.receive().expect("an answer");
        match frame::decode(&payload) {
            Ok(Message::Forwarded { result, .. }) => {
                result.map(|replies| String::from_utf8_lossy(replies.bytes).into_owned())
            }
            other => panic!("{other:?}"),
        }
    }
}

fn incr(key: &[u8], sequence: u64, retry: bool) -> Forward<'_> {
    Forward {
        epoch: 0,
        timeout_ms: 5000,
        level: Level::One,
        wire: trellis::base::reply::Wire::Item,
        router: 77,
        together: false,
        retry,
        begun_ms: 1,
        ops: vec![(sequence, OpRef { key, act: OpKind::Incr { by: 1 }, value: b"" })],
    }
}

#[test]
fn relayed_requests_are_applied_once() {
    let first = Node::start(&["0", "--replication-factor", "1"]);
    let second = Node::start(&["0", &first.main, "--replication-factor", "1"]);
    // Find a key that only the second node holds after rebalancing.
    let key = until("a key of the second node", || {
        (0..100).map(|n| format!("key:{n}")).find(|key| {
            let replicas = first.json(&format!("/v1/ring/{key}"))["replicas"].clone();
            replicas[0]["address"] == second.main.as_str() && replicas[0]["holds"] == true
        })
    });
    let mut wire = Wire::to(&first.main);
    let start_by = u64::MAX / 2;
    let relay = |sequence, retry| Message::Relay { id: 1, start_by, forward: incr(key.as_bytes(), sequence, retry) };
    until("the first has given the key up", || {
        let look = OpRef { key: key.as_bytes(), act: OpKind::Get, value: b"" };
        let forward = Forward { ops: vec![(0, look)], ..incr(b"", 0, false) };
        wire.response(&Message::Forward { id: 1, start_by, forward }).err()
    });
    assert_eq!(wire.response(&relay(1, false)), Ok(":1\r\n".to_owned()));
    // Retry the request, first relayed and then directly.
    assert_eq!(wire.response(&relay(1, true)), Ok(":1\r\n".to_owned()));
    let straight = Message::Forward { id: 1, start_by, forward: incr(key.as_bytes(), 1, true) };
    assert_eq!(Wire::to(&second.main).response(&straight), Ok(":1\r\n".to_owned()));
    assert_eq!(wire.response(&relay(2, false)), Ok(":2\r\n".to_owned()));
    // A request that arrives after `start_by` is rejected and not applied.
    let late = Message::Relay { id: 1, start_by: 0, forward: incr(key.as_bytes(), 3, false) };
    assert_eq!(wire.response(&late), Ok(format!("-{}\r\n", trellis::base::reply::LATE)));
    assert_eq!(wire.response(&relay(4, false)), Ok(":3\r\n".to_owned()));
    // Clients may not forward atomic batches.
    let together = Message::Forward { id: 1, start_by, forward: Forward { together: true, ..incr(b"k", 5, false) } };
    wire.send(&together);
    let last = wire.receive().expect("a reason");
    assert!(matches!(frame::decode(&last), Ok(Message::Refused { .. })));
    assert_eq!(wire.receive(), None);
}

#[test]
fn a_retry_on_a_strong_key_is_not_applied_again() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start(&["0", "--threads", "1", "--data-dir", directory.path().to_str().unwrap()]);
    assert!(crate::running::cli::cli(&node.main, "keyspace create all --mode strong").status.success());
    let (mut wire, start_by) = (Wire::to(&node.main), u64::MAX / 2);
    let relay = |sequence, retry| Message::Relay { id: 1, start_by, forward: incr(b"k", sequence, retry) };
    assert_eq!(wire.response(&Message::Forward { id: 1, start_by, forward: incr(b"k", 1, false) }).unwrap(), ":1\r\n");
    assert!(wire.response(&relay(1, true)).unwrap().contains("applied: unknown"));
    assert_eq!(wire.response(&relay(2, false)).unwrap(), ":2\r\n");
}

/// Accepts a client connection and performs the node's side of the handshake.
pub(crate) fn accept_handshake(listener: &TcpListener) -> Wire {
    let (mut stream, _) = listener.accept().expect("a connection");
    stream.set_read_timeout(Some(DEADLINE)).expect("a nonzero timeout");
    stream.read_exact(&mut [0; PREFACE.len()]).expect("a preface");
    let mut wire = Wire(stream, BytesMut::new());
    assert!(matches!(frame::decode(&wire.receive().expect("a hello")), Ok(Message::Hello(_))));
    wire.send(&Message::Welcome(Welcome { node: "a", incarnation: 1, now_ms: 1 }));
    wire
}

/// Returns the next request's IDs and retry flag. Answers route queries with an unreachable address.
fn next_request(wire: &mut Wire) -> (u64, u64, u64, bool) {
    let routes = Routes {
        mark: 1,
        epoch: 1,
        level: Level::Quorum,
        value_bytes_max: 1024,
        members: vec!["127.0.0.1:1"],
        serving: vec![vec![0]; 1024],
    };
    loop {
        let payload = wire.receive().expect("a request");
        match frame::decode(&payload).expect("a message") {
            Message::Ask { id, ask: Ask::Routes(_) } => {
                wire.send(&Message::Answer { id, answer: Answer::Routes(routes.clone()) });
            }
            Message::Ask { id, ask: Ask::Ping } => wire.send(&Message::Answer { id, answer: Answer::Pong }),
            Message::Relay { id, forward, .. } => return (id, forward.router, forward.ops[0].0, forward.retry),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_request_whose_connection_broke_is_sent_again_as_the_same_request() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let node = std::thread::spawn(move || {
        let mut wire = accept_handshake(&listener);
        let (_, router, sequence, retry) = next_request(&mut wire);
        assert!(!retry && sequence != 0);
        drop(wire);
        let mut wire = accept_handshake(&listener);
        let (id, again, same, retry) = next_request(&mut wire);
        assert_eq!((again, same, retry), (router, sequence, true));
        // `BUSY` means that this attempt was not applied. The first attempt's outcome is still unknown.
        let busy = Replies { marks: vec![(10, ReplyKind::Error)], bytes: b"-BUSY no\r\n" };
        wire.send(&Message::Forwarded { id, result: Ok(busy) });
        let (id, again, same, retry) = next_request(&mut wire);
        assert_eq!((again, same, retry), (router, sequence, true));
        let oom = Replies { marks: vec![(9, ReplyKind::Error)], bytes: b"-OOM no\r\n" };
        wire.send(&Message::Forwarded { id, result: Ok(oom) });
        // A new request has a new sequence number.
        let (id, again, other, retry) = next_request(&mut wire);
        assert!(again == router && other != sequence && !retry);
        wire.send(&Message::Forwarded {
            id,
            result: Ok(Replies { marks: vec![(4, ReplyKind::Int(7))], bytes: b":7\r\n" }),
        });
        while wire.receive().is_some() {}
    });
    block_on(async {
        let client = patient_options().connect([&address]).await.unwrap();
        let error = client.incr("k", 1).await.unwrap_err();
        assert_eq!((error.kind(), error.applied()), (ErrorKind::OutOfMemory, Applied::Unknown), "{error}");
        assert_eq!(client.incr("k", 1).await, Ok(7));
        client.close().await;
    });
    node.join().expect("the mock node's assertions pass");
}

#[test]
fn the_example_runs_against_three_nodes() {
    let nodes = Node::cluster(3);
    block_on(async { example::tour(&addresses(&nodes)).await.expect("the example succeeds") });
}

#[test]
fn graceful_leave_causes_no_errors() {
    let mut nodes = Node::cluster(3);
    let (going, over) = tokio::sync::watch::channel(false);
    block_on(async {
        let client = connect(&nodes).await;
        let counting = {
            let client = client.clone();
            tokio::spawn(async move { count(&client, move |_| *over.borrow()).await })
        };
        while client.get("counter").await.unwrap().is_none() {}
        nodes[2].signal("TERM");
        let (code, ..) = nodes[2].wait();
        assert_eq!(code, Some(0));
        going.send(true).unwrap();
        let (done, unknown) = counting.await.unwrap();
        assert_eq!((value_of(&client).await, unknown), (done, 0));
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn ping_is_answered_at_the_in_flight_limit() {
    let nodes = Node::cluster(3);
    let mut wire = Wire::to(&nodes[0].main);
    nodes[1].signal("STOP");
    let look = vec![(0, OpRef { key: b"k", act: OpKind::Get, value: b"" })];
    let forward = Forward { level: Level::All, ops: look, ..incr(b"", 0, false) };
    let mut frames = Vec::new();
    for id in 1..trellis::base::limits::CLIENT_INFLIGHT_FRAMES_MAX as u64 {
        frame::encode(&Message::Relay { id, start_by: u64::MAX / 2, forward: forward.clone() }, &mut frames);
    }
    frame::encode(&Message::Ask { id: 0, ask: Ask::Ping }, &mut frames);
    wire.0.write_all(&frames).expect("the node reads");
    let first = wire.receive().expect("an answer");
    assert!(matches!(frame::decode(&first), Ok(Message::Answer { id: 0, answer: Answer::Pong })));
}
