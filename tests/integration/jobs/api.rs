//! Jobs, routes and hooks through the JSON API, with a webhook receiver on loopback.

use std::io::Write;
use std::net::{TcpListener, TcpStream};

use serde_json::{Value, json};
use trellis::access::users::hash;
use trellis::client::ErrorKind;

use crate::running::http::{self, Message};
use crate::running::{DEADLINE, Node, patient_options, send_inline, until};

const PUBLISH: &str = r#"{"type":"publish","channel":"news"}"#;
const LATER: &str = r#"{"route":"r","delay":"7d"}"#;
const NOW: &str = r#"{"route":"r","delay":"0s"}"#;

/// Sends a request as `curl -d` does.
fn send(node: &Node, headers: &str, request: &str, body: &str) -> (u16, Value) {
    let headers = format!("{headers}Content-Type: application/x-www-form-urlencoded\r\n");
    let response = http::send(node, request, &headers, body);
    (response.status(), serde_json::from_slice(&response.body).expect("JSON"))
}

#[track_caller]
pub(crate) fn call(node: &Node, request: &str, body: impl ToString, expected: u16) -> Value {
    let (status, body) = send(node, &node.authorization, request, &body.to_string());
    assert_eq!(status, expected, "{request}: {:.500}", body.to_string());
    body
}

/// Starts a node with the route `r`.
fn start(route: impl ToString) -> Node {
    let node = Node::start(&["0"]);
    call(&node, "PUT /v1/routes/r", route, 201);
    node
}

fn wait_for(node: &Node, job: &str, state: &str) -> Value {
    until(state, || Some(node.json(&format!("/v1/jobs/{job}"))).filter(|job| job["state"] == state))
}

fn column(array: &Value, field: &str) -> Vec<Value> {
    array.as_array().expect("an array").iter().map(|item| item[field].clone()).collect()
}

/// The IDs on all pages of a listing.
fn list(node: &Node, kind: &str, rest: &str) -> Vec<Value> {
    let (mut ids, mut cursor) = (Vec::new(), json!(""));
    while let Some(text) = cursor.as_str() {
        let page = node.json(&format!("/v1/{kind}{rest}&cursor={text}"));
        ids.extend(column(&page[kind], "id"));
        cursor = page["cursor"].clone();
    }
    ids
}

struct Receiver(TcpListener);

/// A webhook request that stays open until the test responds.
struct Delivery {
    id: String,
    body: String,
    stream: TcpStream,
}

impl Receiver {
    /// Starts a receiver and a node whose route `r` makes two attempts to reach it.
    fn with_node() -> (Self, Node) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("an open socket");
        let url = format!("http://{}/", listener.local_addr().expect("an address"));
        let retry = json!({ "attempts": 2, "backoff": "10ms" });
        (Self(listener), start(json!({ "type": "http", "url": url, "timeout": "10m", "retry": retry })))
    }

    fn accept(&self) -> Delivery {
        let (stream, _) = until("a delivery", || self.0.accept().ok());
        stream.set_nonblocking(false).and(stream.set_read_timeout(Some(DEADLINE))).expect("an open socket");
        let request = Message::read(&stream).expect("a request");
        Delivery { id: request.headers["webhook-id"].clone(), body: request.text().to_owned(), stream }
    }
}

impl Delivery {
    fn respond(mut self, status: u16) -> Self {
        let response = format!("HTTP/1.1 {status} Test\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        self.stream.write_all(response.as_bytes()).expect("the node reads");
        self
    }
}

#[test]
fn a_job_fires_with_its_exact_payload() {
    let (receiver, node) = Receiver::with_node();
    let meta = r#"{"z": 123456789012345678901234567890, "a":[1.10,"\u00e9é"]}"#;
    let body = format!("\u{feff} {{\"route\":\"r\",\r\n\"delay\":\"200ms\",\"meta\":{meta}}}\r\n");
    let created = call(&node, "PUT /v1/jobs/c/a%2F%C3%A9%20+%25", body, 201);
    assert_eq!(created["id"], "a/é +%");
    let delivery = receiver.accept().respond(200);
    assert_eq!(delivery.body, meta);
    assert_eq!(created["delivery_id"], delivery.id);
    let job = wait_for(&node, "c/a%2F%C3%A9%20+%25", "done");
    assert!(job["attempts"][0]["started_ms"].as_u64() >= created["trigger_ms"].as_u64(), "{job}");
    assert!(node.http("GET", "/v1/jobs/c?state=done").1.contains(meta));
}

#[test]
fn a_failing_job_becomes_dead_and_can_be_retried() {
    let (receiver, node) = Receiver::with_node();
    call(&node, "POST /v1/jobs/c/a/retry", "", 404);
    call(&node, "PUT /v1/jobs/c/a", r#"{"route":"r","at":"2001-01-01T00:00:00+02:00"}"#, 201);
    let id = receiver.accept().respond(500).id;
    assert_eq!(receiver.accept().respond(404).id, id);
    wait_for(&node, "c/a", "dead");
    assert_eq!(list(&node, "jobs", "/c?state=dead"), ["a"]);
    assert_eq!(call(&node, "POST /v1/jobs/c/a/retry", "", 200)["state"], "scheduled");
    assert_eq!(receiver.accept().respond(200).id, id);
    assert_eq!(column(&wait_for(&node, "c/a", "done")["attempts"], "status"), [500, 404, 200]);
    call(&node, "POST /v1/jobs/c/a/retry", "", 409);
}

#[test]
fn cancel_and_replace_report_a_running_attempt_and_prevent_its_retry() {
    let (receiver, node) = Receiver::with_node();
    call(&node, "PUT /v1/jobs/c/a", NOW, 201);
    let running = receiver.accept();
    assert_eq!(call(&node, "DELETE /v1/jobs/c/a", "", 200), json!({ "cancelled": true, "running": true }));
    running.respond(500);
    call(&node, "PUT /v1/jobs/c/b", NOW, 201);
    let running = receiver.accept();
    let new = call(&node, "PUT /v1/jobs/c/b", r#"{"route":"r","delay":"500ms","meta":2}"#, 200);
    assert_eq!([&new["replaced"], &new["running"]], [true, true]);
    assert_ne!(new["delivery_id"], running.respond(500).id);
    assert_eq!(receiver.accept().respond(200).body, "2");
    assert_eq!(column(&wait_for(&node, "c/b", "done")["attempts"], "status"), [200]);
    call(&node, "DELETE /v1/jobs/c/a", "", 404);
}

#[test]
fn a_cron_job_repeats_and_its_body_can_be_stored_again() {
    let (receiver, node) = Receiver::with_node();
    call(&node, "PUT /v1/jobs/c/a", r#"{"route":"r","cron":"* * * * * *","timezone":"Asia/Tokyo"}"#, 201);
    assert_ne!(receiver.accept().respond(200).id, receiver.accept().respond(200).id);
    assert_eq!(call(&node, "PUT /v1/jobs/c/a", node.json("/v1/jobs/c/a"), 200)["timezone"], "Asia/Tokyo");
    let once = call(&node, "POST /v1/jobs/c", LATER, 201);
    assert_eq!(call(&node, "PUT /v1/jobs/d/copy", &once, 201)["trigger_ms"], once["trigger_ms"]);
}

#[test]
fn storing_an_unchanged_job_keeps_its_attempts() {
    let (receiver, node) = Receiver::with_node();
    let job = r#"{"route":"r","at":"2001-01-01T00:00:00Z","meta":1}"#;
    assert_eq!(call(&node, "PUT /v1/jobs/c/a", job, 201)["unchanged"], false);
    let first = receiver.accept();
    assert_eq!(call(&node, "PUT /v1/jobs/c/a", job, 200)["unchanged"], true);
    assert_eq!(first.respond(500).id, receiver.accept().respond(200).id);
    wait_for(&node, "c/a", "done");
    assert_eq!(column(&call(&node, "PUT /v1/jobs/c/a", job, 200)["attempts"], "status"), [500, 200]);

    let daily = r#"{"route":"r","cron":"0 9 * * MONDAY"}"#;
    let (first, again) = (call(&node, "PUT /v1/jobs/c/b", daily, 201), call(&node, "PUT /v1/jobs/c/b", daily, 200));
    assert_eq!([&again["delivery_id"], &again["unchanged"]], [&first["delivery_id"], &json!(true)]);
    assert_eq!(call(&node, "PUT /v1/jobs/c/b", daily.replace("MONDAY", "FRI-MON"), 200)["unchanged"], false);
}

#[test]
fn status_410_ends_the_retries() {
    let (receiver, node) = Receiver::with_node();
    call(&node, "PUT /v1/jobs/c/a", NOW, 201);
    receiver.accept().respond(410);
    assert_eq!(column(&wait_for(&node, "c/a", "dead")["attempts"], "status"), [410]);
}

#[test]
fn a_local_time_uses_its_time_zone() {
    let job = r#"{"route":"r","at":"2030-01-31T09:00:00","timezone":"Europe/Paris"}"#;
    assert_eq!(call(&start(PUBLISH), "PUT /v1/jobs/c/a", job, 201)["trigger_ms"], 1_896_076_800_000_u64);
}

#[test]
fn a_prefix_that_looks_like_a_pattern_gets_a_warning() {
    let node = start(PUBLISH);
    for (path, body) in
        [("hooks/a", r#"{"prefix":"order:*","route":"r"}"#), ("keyspaces/a", r#"{"prefix":"order:*","evict":false}"#)]
    {
        let reply = call(&node, &format!("PUT /v1/{path}"), body, 201);
        assert!(reply["warning"].as_str().is_some_and(|warning| warning.contains("`order:`")), "{reply}");
        call(&node, &format!("PUT /v1/{path}"), reply, 200);
    }
}

#[test]
fn bulk_jobs_are_listed_in_pages_on_a_node_that_has_just_joined() {
    const START: u64 = 100_000_000_000_000;
    let first = start(PUBLISH);
    let node = Node::start(&["0", &first.main]);
    let job = |n: u64| json!({ "id": format!("{n:04}"), "route": "r", "trigger_ms": START + n / 2 });
    let jobs: Value = (0..1_100).map(job).collect();
    assert_eq!(column(&call(&node, "POST /v1/jobs/c", &jobs, 201)["jobs"], "id"), column(&jobs, "id"));
    assert_eq!(list(&node, "jobs", "/c?limit=333"), column(&jobs, "id"));
    assert_eq!(list(&first, "jobs", &format!("/c?limit=1&from={0}&to={0}", START + 1)), ["0002", "0003"]);
    assert!(list(&node, "jobs", "/c?state=dead").is_empty());
    let same: Value = (0..300).map(|n| json!({ "id": "a", "route": "r", "delay": "1h", "meta": n })).collect();
    assert_eq!(column(&call(&node, "POST /v1/jobs/d", same, 201)["jobs"], "replaced")[..2], [false, true]);
    assert_eq!(node.json("/v1/jobs/d/a")["meta"], 299);
}

#[test]
fn a_full_node_reports_which_jobs_it_stored() {
    let node = Node::start(&["0", "--max-memory", "4mb", "--threads", "1"]);
    call(&node, "PUT /v1/routes/r", PUBLISH, 201);
    let job = |n| json!({ "id": format!("{n:04}"), "route": "r", "delay": "1h", "meta": "x".repeat(4_000) });
    let reply = call(&node, "POST /v1/jobs/c", (0..1_200).map(job).collect::<Value>(), 507);
    assert_eq!(reply["error"]["applied"], "unknown");
    assert_eq!(reply["jobs"][1_199]["error"]["applied"], "no");
    let stored = reply["jobs"].as_array().expect("results").iter().filter(|job| job["error"].is_null());
    assert_eq!(list(&node, "jobs", "/c?limit=1000"), column(&stored.cloned().collect(), "id"));
}

#[test]
fn a_hook_delivers_writes_and_protects_its_route() {
    let (receiver, node) = Receiver::with_node();
    let hook = call(&node, "PUT /v1/hooks/a", r#"{"prefix":"user:","route":"r"}"#, 201);
    assert_eq!(hook["events"], json!(["set", "del", "expired"]));
    assert_eq!(call(&node, "PUT /v1/hooks/a", node.json("/v1/hooks/a"), 200), hook);
    call(&node, "PUT /v1/routes/s", PUBLISH, 201);
    call(&node, "PUT /v1/hooks/b", r#"{"prefix":"","route":"s"}"#, 201);
    assert_eq!(list(&node, "hooks", "?limit=1"), ["a", "b"]);
    assert_eq!(list(&node, "routes", "?limit=1"), ["r", "s"]);
    send_inline(&node.main, "SET other 1\r\nSET user:1 Ada\r\n", 2);
    assert!(receiver.accept().respond(200).body.contains(r#""key":"user:1""#));
    for (path, status) in [("routes/r", 409), ("hooks/a", 200), ("hooks/a", 404), ("routes/r", 200), ("routes/r", 404)]
    {
        call(&node, &format!("DELETE /v1/{path}"), "", status);
    }
}

#[test]
fn an_invalid_field_is_named_and_nothing_is_stored() {
    let node = start(PUBLISH);
    let job = ("jobs/c/a", r#""route":"r""#);
    let route = ("routes/a", r#""type":"http","url":"http://127.0.0.1/""#);
    let hook = ("hooks/a", r#""route":"r""#);
    for ((path, valid), invalid, field) in [
        (job, r#""meta":1"#, "trigger_ms"),
        (job, r#""trigger_ms":-1"#, "trigger_ms"),
        (job, r#""trigger_ms":18446744073709551616"#, "trigger_ms"),
        (job, r#""trigger_ms":1896080400"#, "trigger_ms"),
        (job, r#""delay":"1M""#, "delay"),
        (job, r#""delay":"1h","timezone":"UTC""#, "timezone"),
        (job, r#""trigger_ms":1,"delay":"1s""#, "delay"),
        (job, r#""delay":"999999999999d""#, "delay"),
        (job, r#""delay":5"#, "delay"),
        (job, r#""dealy":"5s""#, "dealy"),
        (job, r#""at":"2030-01-01T00:00:00""#, "at"),
        (job, r#""cron":"61 * * * *""#, "cron"),
        (job, r#""cron":"* * * * *","timezone":"Mars/Base""#, "timezone"),
        (job, r#""delay":"1s","missed":"all""#, "missed"),
        (job, r#""delay":"1s","id":"b""#, "id"),
        (job, r#""delay":"1s","route":"r""#, "route"),
        (job, "", "body"),
        (route, r#""timeout":"0s""#, "timeout"),
        (route, r#""concurrency":0"#, "concurrency"),
        (route, r#""retry":{"attempts":1001}"#, "retry.attempts"),
        (route, r#""retention":{"all":"1d"}"#, "retention.all"),
        (route, r#""secret":["hidden"]"#, "secret"),
        (route, r#""headers":"hidden""#, "headers"),
        (route, r#""headers":{"a":"hidden\r\nb: c"}"#, "headers"),
        (hook, r#""events":["set"]"#, "prefix"),
        (hook, &format!(r#""prefix":"{}""#, "p".repeat(257)), "prefix"),
        (hook, r#""prefix":"p","events":[]"#, "events"),
        (hook, r#""prefix":"p","events":["del"],"transient":true"#, "transient"),
    ] {
        let reply = call(&node, &format!("PUT /v1/{path}"), format!("{{{valid},{invalid}}}"), 400);
        assert!(reply["error"]["field"] == field && !reply.to_string().contains("hidden"), "{invalid}: {reply}");
        call(&node, &format!("GET /v1/{path}"), "", 404);
    }
}

#[test]
fn invalid_names_queries_and_arrays_are_refused() {
    let node = start(PUBLISH);
    let field = |request: &str, body: &str, status| call(&node, request, body, status)["error"]["field"].clone();
    for id in ["a%0Ab", "%ff", "50%", "%2e%2e", &"i".repeat(201)] {
        assert_eq!(field(&format!("PUT /v1/jobs/c/{id}"), LATER, 400), "id");
    }
    for collection in ["a%2Fb", "_hooks"] {
        assert_eq!(field(&format!("POST /v1/jobs/{collection}"), LATER, 400), "collection");
    }
    for name in ["state", "from", "to", "limit", "cursor", "unknown"] {
        assert_eq!(field(&format!("GET /v1/jobs/c?{name}=-1"), "", 400), name);
    }
    let large = json!({ "route": "r", "delay": "1h", "meta": "x".repeat(256 << 10) });
    assert_eq!(field("POST /v1/jobs/c", &large.to_string(), 413), "meta");
    assert_eq!(field("POST /v1/jobs/c", &format!("[{}]", vec![LATER; 10_001].join(",")), 413), "body");
    let reply = call(&node, "POST /v1/jobs/c", format!(r#"[{LATER},{{"route":"none","delay":"1h"}}]"#), 400);
    assert!(reply["error"]["field"] == "route" && reply["error"]["index"] == 1, "{reply}");
    assert_eq!(send(&node, "Origin: null\r\n", "POST /v1/jobs/c", LATER).0, 403);
    assert_eq!(node.json("/v1/jobs/c"), json!({ "jobs": [], "cursor": null }));
}

#[tokio::test]
async fn both_protocols_check_rights_and_keep_secrets() {
    let (file, password) = (tempfile::NamedTempFile::new().expect("a file"), hash(b"pw", [1; 16]));
    let users = [("root", "'admin'"), ("shop", "'write'\nkeys = ['shop:']"), ("reader", "'read'")];
    let users = users.map(|(name, right)| format!("[{name}]\npassword = '{password}'\nright = {right}\n"));
    std::fs::write(&file, users.concat()).expect("the file is written");
    let mut node = Node::start(&["0", "--users-file", file.path().to_str().expect("a UTF-8 path")]);
    let (url, secret) = ("http://u:hidden@127.0.0.1/p?k=hidden&hidden==", format!("whsec_{}", "hidden00".repeat(4)));
    let route = json!({ "type": "http", "url": url, "secret": secret, "headers": { "a": "hidden" } }).to_string();
    for (user, method, path, body, is_allowed) in [
        ("root", "PUT", "routes/r", PUBLISH, true),
        ("root", "PUT", "routes/s", &route, true),
        ("root", "GET", "routes", "", true),
        ("root", "GET", "jobs/_hooks", "", true),
        ("shop", "PUT", "routes/s", &route, false),
        ("shop", "DELETE", "hooks/h", "", false),
        ("shop", "POST", "jobs/shop%3Amail", LATER, true),
        ("shop", "PUT", "jobs/mail/shop:1", LATER, false),
        ("shop", "GET", "jobs/mail", "", false),
        ("reader", "GET", "jobs/shop:mail", "", true),
        ("reader", "DELETE", "jobs/shop:mail/a", "", false),
        ("reader", "GET", "jobs/%5Fhooks", "", false),
        ("reader", "GET", "routes/s", "", false),
    ] {
        let http = send(&node, &format!("Authorization: Bearer {user}:pw\r\n"), &format!("{method} /v1/{path}"), body);
        let client = patient_options().user(user, "pw").connect([&node.main]).await.expect("a valid login");
        let native = client.admin(None, format!("{method} v1/{path}\n{body}")).await;
        let context = format!("{user} {method} {path}: {http:?} {native:?}");
        assert!(!context.contains("hidden"), "{context}");
        match native {
            Ok((status, _)) => assert!(is_allowed && status < 300 && http.0 < 300, "{context}"),
            Err(error) => assert!(!is_allowed && error.kind() == ErrorKind::Denied && http.0 == 403, "{context}"),
        }
    }
    node.signal("TERM");
    node.wait();
    let log = node.log();
    assert!(
        log.contains("\"PUT v1/routes/s\"") && log.contains("PUT /v1/routes/r") && !log.contains("hidden"),
        "{log}"
    );
}

#[test]
fn deleting_a_route_and_creating_its_hook_never_both_succeed() {
    let node = Node::start(&["0"]);
    let status = |request: String, body: &str| send(&node, "", &request, body).0;
    for n in 0..10 {
        let (route, hook) = (format!("/v1/routes/{n}"), format!("/v1/hooks/{n}"));
        call(&node, &format!("PUT {route}"), PUBLISH, 201);
        let body = json!({"route": n.to_string(), "prefix": "k"}).to_string();
        let (is_created, is_deleted) = std::thread::scope(|scope| {
            let deletion = scope.spawn(|| status(format!("DELETE {route}"), ""));
            (status(format!("PUT {hook}"), &body) == 201, deletion.join().unwrap() == 200)
        });
        assert!(!(is_created && is_deleted));
        assert_eq!([hook, route].map(|path| node.http("GET", &path).0 == 200), [is_created, !is_deleted]);
    }
}
