//! Write hooks, and the storage of jobs beside users' keys.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::running::http::{Message, create, send_json};
use crate::running::{DEADLINE, Node, command, send_inline, until};

fn start(args: &str) -> Node {
    Node::start(&["0", "--threads", "1"].into_iter().chain(args.split_whitespace()).collect::<Vec<_>>())
}

/// The endpoint of the route `r`. It answers a delivery only when the test takes it.
pub(crate) struct Receiver(mpsc::Receiver<Value>);

impl Receiver {
    pub(crate) fn start(node: &Node) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}/", listener.local_addr().expect("it is bound"));
        create(node, "PUT /v1/routes/r", &json!({"type": "http", "url": url, "timeout": "10m"}));
        let (sender, bodies) = mpsc::sync_channel(0);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let Ok(request) = Message::read(&stream) else { continue };
                let Ok(body) = serde_json::from_slice(&request.body) else { continue };
                if sender.send(body).is_err() {
                    return;
                }
                let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n");
            }
        });
        Self(bodies)
    }

    pub(crate) fn take(&self) -> Value {
        self.0.recv_timeout(DEADLINE).expect("a delivery")
    }

    /// Takes these events in any order. Each is written as its kind, key and value.
    pub(crate) fn expect(&self, events: &[&str]) {
        let text = |event: Value| {
            ["event", "key", "value"].iter().filter_map(|field| event[field].as_str()).collect::<Vec<_>>().join(" ")
        };
        let found: BTreeSet<String> = events.iter().map(|_| text(self.take())).collect();
        assert_eq!(found, events.iter().map(ToString::to_string).collect());
    }
}

fn count_jobs(node: &Node, collection: &str) -> usize {
    node.json(&format!("/v1/jobs/{collection}?limit=1000"))["jobs"].as_array().expect("a list").len()
}

fn await_events(node: &Node, pending: usize) {
    until("delivered events are removed", || (count_jobs(node, "_hooks") == pending).then_some(()));
}

fn create_jobs(node: &Node, count: usize) {
    create(node, "POST /v1/jobs/c", &vec![json!({"route": "r", "delay": "1h"}); count].into());
}

/// Writes 4 MB.
fn fill_cache(node: &Node) {
    let sets: String = (0..2_000).map(|n| format!("SET k{n} {}\r\n", "v".repeat(2_000))).collect();
    assert_eq!(send_inline(&node.main, &sets, 2_000), "+OK\r\n".repeat(2_000));
    assert_ne!(command(node, "DBSIZE"), ":2000");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn every_protocol_causes_events() {
    for size in [1, 3] {
        let nodes = Node::cluster_with(size, &["--memcached-port", "0", "--threads", "2"]);
        let (receiver, node) = (Receiver::start(&nodes[0]), &nodes[size - 1]);
        create(&nodes[0], "PUT /v1/hooks/h", &json!({"prefix": "h", "route": "r"}));
        send_inline(&node.main, "SET other 1\r\nDEL h0\r\nINCR h1\r\nSETNX h1 9\r\nDEL h1\r\nSET h2 2 PX 50\r\n", 6);
        receiver.expect(&["set h1 1", "del h1", "set h2 2", "expired h2"]);
        send_inline(&node.memcached, "set h3 0 0 1\r\n3\r\ndelete h3\r\nset h4 0 1 1\r\n4\r\n", 3);
        receiver.expect(&["set h3 3", "del h3", "set h4 4", "expired h4"]);
        create(node, "PUT /v1/kv/h5?consistency=quorum", &json!(5));
        assert_eq!(node.http("DELETE", "/v1/kv/h5").0, 204);
        create(node, "PUT /v1/kv/h6?ttl=50ms", &json!(6));
        receiver.expect(&["set h5 5", "del h5", "set h6 6", "expired h6"]);
        assert!(node.http("DELETE", "/v1/hooks/h").0 < 300);
        assert_eq!(command(node, "SET h7 7"), "+OK");
        await_events(node, 0);
    }
}

#[test]
fn transient_key_stays_until_its_current_version_is_delivered() {
    let node = start("");
    let receiver = Receiver::start(&node);
    create(&node, "PUT /v1/hooks/h", &json!({"prefix": "t", "route": "r", "transient": true}));
    command(&node, "SET t 1");
    until("the first attempt", || (node.json("/v1/jobs/_hooks")["jobs"][0]["state"] == "running").then_some(()));
    command(&node, "SET t 2");
    let is_current = receiver.take()["value"] == "2";
    await_events(&node, 1);
    assert_eq!(command(&node, "EXISTS t"), if is_current { ":0" } else { ":1" });
    receiver.take();
    await_events(&node, 0);
    assert_eq!(command(&node, "EXISTS t"), ":0");
}

#[test]
fn jobs_and_expiries_survive_a_kill() {
    let directory = tempfile::tempdir().expect("a directory");
    let start = || Node::start(&["0", "--fsync", "always", "--data-dir", directory.path().to_str().expect("UTF-8")]);
    let node = start();
    let receiver = Receiver::start(&node);
    create(&node, "PUT /v1/hooks/h", &json!({"prefix": "h", "route": "r", "events": ["expired"]}));
    create_jobs(&node, 100);
    assert_eq!(command(&node, "FLUSHALL"), "+OK");
    create(&node, "PUT /v1/jobs/soon/1", &json!({"route": "r", "delay": "2s", "meta": {"event": "job"}}));
    send_inline(&node.main, "SET h1 1 EX 2\r\nSET h2 2 EX 2\r\nPERSIST h2\r\n", 3);
    drop(node);
    let killed = Instant::now();
    until("the expiry time", || (killed.elapsed() > Duration::from_secs(2)).then_some(()));

    let node = start();
    assert_eq!(command(&node, "SET h1 new"), "+OK");
    receiver.expect(&["expired h1", "job"]);
    await_events(&node, 0);
    assert_eq!((count_jobs(&node, "c"), &*command(&node, "STRLEN h2")), (100, ":1"));
}

#[test]
fn jobs_are_invisible_to_key_commands() {
    let node = start("");
    let _receiver = Receiver::start(&node);
    create_jobs(&node, 100);
    let replies = send_inline(&node.main, "KEYS *\r\nDBSIZE\r\nRANDOMKEY\r\nSCAN 0\r\nFLUSHALL\r\n", 8);
    assert_eq!(replies, "*0\r\n:0\r\n$-1\r\n*2\r\n$1\r\n0\r\n*0\r\n+OK\r\n");
    assert_eq!(node.json("/v1/kv")["keys"], json!([]));
    assert_eq!(count_jobs(&node, "c"), 100);

    create(&node, "PUT /v1/routes/foo", &json!({"type": "publish", "channel": "c"}));
    let key = r#""\xff\xf5TRL\x00\xc0sr\x2f\x96foo""#;
    assert_eq!(command(&node, &format!("GET {key}")), "$-1");
    for line in ["SET KEY v", "DEL KEY", "DUMP KEY", "EXPIRE KEY 0", "COPY KEY k", "RENAME KEY {foo}"] {
        let reply = command(&node, &line.replace("KEY", key));
        assert!(reply.contains("reserved"), "{line}: {reply}");
    }
    assert_eq!(node.json("/v1/routes/foo")["channel"], "c");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn jobs_survive_eviction_and_a_move_between_full_caches() {
    let mut first = start("--node-id a --max-memory 2mb");
    let _receiver = Receiver::start(&first);
    create_jobs(&first, 300);
    fill_cache(&first);
    let second = start(&format!("{} --max-memory 2mb", first.main));
    until("the join", || (first.json("/v1/status")["members"].as_array()?.len() == 2).then_some(()));
    fill_cache(&first);
    until("the leave begins", || (first.http("POST", "/v1/members/a/leave").0 < 300).then_some(()));
    first.wait();
    assert_eq!(count_jobs(&second, "c"), 300);
}

#[test]
fn full_memory_refuses_jobs_and_hooked_writes_and_loses_nothing() {
    for eviction in ["lru", "none"] {
        let node = start(&format!("--max-memory 2mb --eviction {eviction}"));
        let _receiver = Receiver::start(&node);
        create(&node, "PUT /v1/hooks/h", &json!({"prefix": "h", "route": "r"}));
        assert_eq!(command(&node, "SET h v"), "+OK");
        let job = json!({"route": "r", "delay": "1h", "meta": "x".repeat(50_000)});
        let put = |n| send_json(&node, &format!("PUT /v1/jobs/c/{n}"), &job);
        let stored = (0..100).take_while(|n| put(*n).status() == 201).count();
        assert_eq!(put(100).status(), 507, "{}", put(100));
        (0..1_000).find(|_| command(&node, "SET h v").starts_with("-OOM")).expect("events fill the rest");

        assert_eq!(command(&node, "SET {t} v"), "+OK");
        assert!(command(&node, "RENAME {t} h{t}").starts_with("-OOM"));
        assert_eq!(command(&node, "EXISTS {t}"), ":1");
        assert_eq!(command(&node, "DEL h"), ":1");
        assert_eq!(count_jobs(&node, "c"), stored);
        for n in 0..5 {
            assert_eq!(node.http("DELETE", &format!("/v1/jobs/c/{n}")).0, 200);
        }
        create(&node, "PUT /v1/jobs/c/new", &job);
    }
}
