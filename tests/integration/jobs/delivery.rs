//! Delivery to HTTP and HTTPS servers, channels and commands. Every route points at a server that its test owns.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use ring::hmac;
use rustls::pki_types::PrivateKeyDer;
use rustls::version::{TLS12, TLS13};
use serde_json::{Value as Json, json};
use tempfile::TempDir;
use trellis::protocol::base64;

use crate::running::http::{Message, create, send_json};
use crate::running::{Client, DEADLINE, Node, connect, parse_metrics, refused, until};

/// A server whose connections the test accepts and answers step by step.
struct Server {
    listener: TcpListener,
    port: u16,
}

impl Server {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("an open socket");
        Self { port: listener.local_addr().expect("an open socket").port(), listener }
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}/", self.port)
    }

    fn route(&self) -> Json {
        json!({"type": "http", "url": self.url(), "timeout": "10m", "retry": {"attempts": 1}})
    }

    fn accept(&self) -> TcpStream {
        let (stream, _) = until("a connection", || self.listener.accept().ok());
        stream.set_nonblocking(false).and(stream.set_read_timeout(Some(DEADLINE))).expect("an open socket");
        stream
    }

    /// Accepts a connection and reads its first request.
    fn request(&self) -> (TcpStream, Message) {
        let mut stream = self.accept();
        let request = read(&mut stream);
        (stream, request)
    }
}

fn read(stream: impl Read) -> Message {
    Message::read(stream).expect("a request")
}

fn respond(mut stream: impl Write, status: &str) {
    stream.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 2\r\n\r\nok").as_bytes()).expect("the node reads");
}

fn schedule(node: &Node, route: &str, id: &str) {
    let job = json!({"route": route, "trigger_ms": 1_700_000_000_000_u64, "meta": [1]});
    create(node, &format!("PUT /v1/jobs/c/{id}"), &job);
}

/// Creates a route and a due job, both named `id`.
fn fire(node: &Node, id: &str, route: &Json) {
    create(node, &format!("PUT /v1/routes/{id}"), route);
    schedule(node, id, id);
}

/// Waits for the first attempt to end, checks the job's state and returns the job.
fn attempted(node: &Node, id: &str, state: &str) -> Json {
    let job = until("the end of an attempt", || {
        let job = node.json(&format!("/v1/jobs/c/{id}"));
        (job["state"] != "running" && job["attempts"][0].is_object()).then_some(job)
    });
    assert_eq!(job["state"], state, "{job}");
    job
}

fn assert_dead(node: &Node, id: &str, reason: &str) {
    let error = attempted(node, id, "dead")["attempts"][0]["error"].to_string();
    assert!(error.contains(reason), "{error}");
}

fn file(dir: &TempDir, name: &str, text: &str) -> String {
    let path = dir.path().join(name);
    fs::write(&path, text).expect("a writable directory");
    path.display().to_string()
}

#[test]
fn a_request_is_signed_labelled_and_counted() {
    let (server, proxy) = (Server::new(), Server::new());
    let node = Node::start_with_env(&[("http_proxy", &proxy.url())], &["0"]);
    let url = format!("http://me:p%40ss@127.0.0.1:{}/in?a=1", server.port);
    let route = json!({"type": "http", "url": url, "secret": "whsec_a2V5", "headers": {"X-A": "b"}});
    create(&node, "PUT /v1/routes/r", &route);
    schedule(&node, "r", "%C3%A9%20x");
    let (stream, Message { line, headers, body }) = server.request();
    assert_eq!((&*line, &*body), ("POST /in?a=1 HTTP/1.1", &b"[1]"[..]));
    let signed = format!("{}.{}.[1]", headers["webhook-id"], headers["webhook-timestamp"]);
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b"key"), signed.as_bytes());
    assert_eq!(headers["webhook-signature"], format!("v1,{}", base64::encode(signature.as_ref())));
    assert_eq!(headers["authorization"], format!("Basic {}", base64::encode(b"me:p@ss")));
    assert_eq!([&headers["x-a"], &headers["content-type"]], ["b", "application/json"]);
    let labels = ["collection", "job", "trigger-ms", "attempt"].map(|name| &headers[&format!("trellis-{name}")]);
    assert_eq!(labels, ["c", "%C3%A9%20x", "1700000000000", "1"]);
    respond(stream, "200 OK");
    attempted(&node, "%C3%A9%20x", "done");
    let metrics = parse_metrics(&node.http("GET", "/metrics").1);
    for name in ["jobs_delivered_total", "job_lateness_seconds_count", "jobs{state=\"done\"}"] {
        assert_eq!(metrics[&format!("trellis_{name}")], 1.0, "{name}");
    }
}

#[test]
fn the_head_of_the_response_decides_the_result() {
    let (server, other, node) = (Server::new(), Server::new(), Node::start(&["0"]));
    fire(&node, "moved", &server.route());
    respond(server.request().0, &format!("307 Moved\r\nlocation: {}", other.url()));
    assert_dead(&node, "moved", "redirects are not followed");
    assert!(other.listener.accept().is_err());

    fire(&node, "endless", &server.route());
    let (mut stream, _) = server.request();
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n").unwrap();
    attempted(&node, "endless", "done");
    assert_eq!(stream.read(&mut [0]).unwrap(), 0, "the node closes the connection");

    for (id, retry_after) in [("seconds", "3600"), ("date", "Fri, 01 Jan 2100 00:00:00 GMT")] {
        fire(&node, id, &json!({"type": "http", "url": server.url()}));
        respond(server.request().0, &format!("429 Busy\r\nretry-after: {retry_after}"));
        let job = attempted(&node, id, "scheduled");
        let started = job["attempts"][0]["started_ms"].as_u64().unwrap();
        assert!(job["next_attempt_ms"].as_u64().unwrap() >= started + 3_600_000, "{job}");
    }
}

#[test]
fn a_closed_connection_costs_an_attempt_only_if_it_was_new() {
    let (server, node) = (Server::new(), Node::start(&["0"]));
    fire(&node, "first", &server.route());
    let (pooled, _) = server.request();
    respond(&pooled, "200 OK");
    attempted(&node, "first", "done");

    schedule(&node, "first", "stale");
    let lost = read(pooled);
    let (stream, repeated) = server.request();
    assert_eq!(lost.headers, repeated.headers);
    respond(stream, "200 OK");
    attempted(&node, "stale", "done");

    schedule(&node, "first", "new");
    drop(server.request());
    assert_dead(&node, "new", "closed");
}

#[test]
fn a_hanging_endpoint_delays_no_other_route() {
    let (server, node) = (Server::new(), Node::start(&["0"]));
    let route = json!({"type": "http", "url": server.url(), "timeout": "10m", "concurrency": 3});
    create(&node, "PUT /v1/routes/hangs", &route);
    for n in 0..20 {
        schedule(&node, "hangs", &n.to_string());
    }
    let _unanswered = [(); 3].map(|()| server.request());
    fire(&node, "other", &server.route());
    let (stream, request) = server.request();
    assert_eq!(request.headers["trellis-job"], "other");
    respond(stream, "200 OK");
    attempted(&node, "other", "done");
    let metrics = parse_metrics(&node.http("GET", "/metrics").1);
    assert_eq!([metrics["trellis_jobs{state=\"running\"}"], metrics["trellis_jobs_overdue"]], [3.0, 17.0]);
}

#[test]
fn https_verifies_the_server() {
    let (dir, server) = (TempDir::new().unwrap(), Server::new());
    let [trusted, unknown, misnamed] =
        ["127.0.0.1", "127.0.0.1", "a.example"].map(|name| rcgen::generate_simple_self_signed([name.into()]).unwrap());
    let roots = file(&dir, "ca.pem", &(trusted.cert.pem() + &misnamed.cert.pem()));
    let node = Node::start_with_env(&[("SSL_CERT_FILE", &roots)], &["0"]);
    let route = json!({"type": "http", "url": server.url().replace("http", "https"), "retry": {"attempts": 1}});
    for (id, identity, version, is_valid) in [
        ("tls12", &trusted, &TLS12, true),
        ("tls13", &trusted, &TLS13, true),
        ("unknown", &unknown, &TLS13, false),
        ("misnamed", &misnamed, &TLS13, false),
    ] {
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        #[expect(deprecated, reason = "the tests use the same provider as the node")]
        let config = rustls::ServerConfig::builder_with_protocol_versions(&[version]).with_no_client_auth();
        let config = config.with_single_cert(vec![identity.cert.der().clone()], key).unwrap();
        fire(&node, id, &route);
        let mut stream =
            rustls::StreamOwned::new(rustls::ServerConnection::new(config.into()).unwrap(), server.accept());
        if is_valid {
            assert_eq!(read(&mut stream).text(), "[1]");
            respond(&mut stream, "200 OK");
            attempted(&node, id, "done");
        } else {
            assert!(stream.read(&mut [0]).is_err());
            assert_dead(&node, id, "certificate");
        }
    }
}

#[test]
fn the_nodes_own_ports_refuse_tls_1_2() {
    let (dir, identity) = (TempDir::new().unwrap(), rcgen::generate_simple_self_signed(["localhost".into()]).unwrap());
    let (cert, key) =
        (file(&dir, "cert", &identity.cert.pem()), file(&dir, "key", &identity.signing_key.serialize_pem()));
    let node = Node::start(&["0", "--tls-cert", &cert, "--tls-key", &key]);
    for (version, is_accepted) in [(&TLS12, false), (&TLS13, true)] {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(identity.cert.der().clone()).unwrap();
        #[expect(deprecated, reason = "the tests use the same provider as the node")]
        let config = rustls::ClientConfig::builder_with_protocol_versions(&[version]);
        let config = Arc::new(config.with_root_certificates(roots).with_no_client_auth());
        for address in [&node.main, &node.admin] {
            let mut client = rustls::ClientConnection::new(config.clone(), "localhost".try_into().unwrap()).unwrap();
            assert_eq!(client.complete_io(&mut connect(address)).is_ok(), is_accepted, "{version:?}");
        }
    }
}

#[test]
fn invalid_targets_are_refused() {
    let (server, node) = (Server::new(), Node::start(&["0"]));
    let with = |headers| json!({"type": "http", "url": server.url(), "headers": headers});
    for (field, route) in [
        ("headers", with(json!({"a": "hunter2\r\nb: c"}))),
        ("headers", with(json!({"a: hunter2": ""}))),
        ("headers", with(json!({"a": "1", "A": "2"}))),
        ("headers", with(json!({"Content-Length": "1"}))),
        ("headers", with(json!({"Webhook-Id": "1"}))),
        ("url", json!({"type": "http", "url": server.url() + " hunter2"})),
        ("secret", json!({"type": "http", "url": server.url(), "secret": "whsec_hunter2!"})),
        ("channel", json!({"type": "publish", "channel": ""})),
        ("command", json!({"type": "exec", "command": "true"})),
    ] {
        let response = send_json(&node, "PUT /v1/routes/r", &route);
        let (status, body) = (response.status(), response.text());
        assert!(status == 400 && body.contains(field) && !body.contains("hunter2"), "{route}: {body}");
    }
    assert_eq!(node.http("GET", "/v1/routes/r").0, 404);
}

#[test]
fn the_allow_list_applies_to_new_and_stored_routes() {
    let (dir, server) = (TempDir::new().unwrap(), Server::new());
    let config = file(&dir, "config", "webhook-allow = ['a.example']");
    let data = dir.path().join("data");
    let args = ["0", "--config", &config, "--data-dir", data.to_str().unwrap()];
    let node = Node::start_with_env(&[("TRELLIS_WEBHOOK_ALLOW", "a.example, 127.0.0.1/32")], &args);
    create(&node, "PUT /v1/routes/stored", &server.route());
    fire(&node, "named", &json!({"type": "http", "url": format!("http://localhost:{}", server.port)}));
    respond(server.request().0, "200 OK");
    attempted(&node, "named", "done");
    drop(node);

    let node = Node::start(&args);
    assert!(send_json(&node, "PUT /v1/routes/new", &server.route()).text().contains("--webhook-allow"));
    schedule(&node, "stored", "refused");
    assert_dead(&node, "refused", "--webhook-allow");
    assert!(server.listener.accept().is_err());
}

#[test]
fn invalid_settings_are_refused() {
    let dir = TempDir::new().unwrap();
    for (text, reason) in [
        ("webhook-allow = []", "webhook-allow"),
        ("webhook-allow = 'a.example:80'", "without a scheme or port"),
        ("grpc-port = 5000", "already used"),
        ("[commands]\na = []", "`a` is not a program"),
        ("[commands]\na = 'echo hi'", "line 2"),
    ] {
        let output = refused(&["5000", "--check-config", "--config", &file(&dir, "config", text)]);
        assert!(
            output.status.code() == Some(2) && String::from_utf8_lossy(&output.stderr).contains(reason),
            "{output:?}"
        );
    }
}

#[test]
fn a_publish_route_reaches_subscribers() {
    let node = Node::start(&["0"]);
    let mut subscriber = Client::of(&node.main);
    assert_eq!(subscriber.ask("SUBSCRIBE news"), "[subscribe news :1]");
    fire(&node, "p", &json!({"type": "publish", "channel": "news"}));
    assert_eq!(subscriber.reply(), "[message news [1]]");
    attempted(&node, "p", "done");
}

fn wait_until_killed(pid_file: &str) {
    let pid: u32 = fs::read_to_string(pid_file).expect("a file").trim().parse().expect("a process ID");
    let is_running = || fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "));
    until("the end of the command's child", || (!is_running()).then_some(()));
}

#[test]
fn commands_get_the_payload_and_are_killed_at_the_timeout() {
    let dir = TempDir::new().unwrap();
    let (out, pid) = (file(&dir, "out", ""), file(&dir, "pid", ""));
    let config = format!(
        r#"[commands]
        copy = ['sh', '-c', '(cat; echo "$1"; env) > "$0"', '{out}', '$HOME *']
        fail = ['sh', '-c', 'echo broken >&2; exit 3']
        hang = ['sh', '-c', 'sleep 900 & echo $! > "$0"; wait', '{pid}']
        absent = ['{out}.absent']"#
    );
    let mut node = Node::start_with_env(&[("TOKEN", "hunter2")], &["0", "--config", &file(&dir, "config", &config)]);
    for name in ["copy", "fail", "hang", "absent"] {
        let timeout = if name == "hang" { "5s" } else { "10m" };
        fire(&node, name, &json!({"type": "exec", "command": name, "timeout": timeout, "retry": {"attempts": 1}}));
    }
    attempted(&node, "copy", "done");
    let seen = fs::read_to_string(out).unwrap();
    assert!(seen.starts_with("[1]$HOME *\n") && seen.contains("TRELLIS_JOB=copy\n") && !seen.contains("hunter2"));
    assert_dead(&node, "fail", "status: 3");
    assert_dead(&node, "absent", "No such file");
    assert_dead(&node, "hang", "timed out");
    wait_until_killed(&pid);
    node.signal("TERM");
    node.wait();
    assert!(node.log().contains("broken"));
}

#[test]
fn a_stopping_node_finishes_deliveries_and_aborts_those_that_hang() {
    let (dir, server) = (TempDir::new().unwrap(), Server::new());
    let (pid, data) = (file(&dir, "pid", ""), dir.path().join("data"));
    let config = format!(r#"commands.hang = ['sh', '-c', 'sleep 900 & echo $! > "$0"; wait', '{pid}']"#);
    let args = ["0", "--data-dir", data.to_str().unwrap(), "--config", &file(&dir, "config", &config)];
    let mut node = Node::start(&args);
    fire(&node, "hang", &json!({"type": "exec", "command": "hang", "timeout": "10m"}));
    until("the command's start", || fs::read(&pid).unwrap().pop());
    fire(&node, "slow", &server.route());
    let (stream, _) = server.request();
    let mut client = Client::of(&node.main);
    assert_eq!(client.ask("PING"), "+PONG");
    node.signal("TERM");
    assert_eq!(client.raw.rest_until_error(), b"", "clients are disconnected first");
    respond(stream, "200 OK");
    assert_eq!(node.wait().0, Some(0));
    wait_until_killed(&pid);
    let job = attempted(&Node::start(&args[..3]), "slow", "done");
    assert_eq!(job["attempts"].as_array().unwrap().len(), 1);
}

#[test]
fn deliveries_to_many_servers_stay_within_the_limit_on_open_files() {
    let node = Node::start_with_files(100, &["0", "--threads", "1"]);
    let servers: Vec<_> = (0..100).map(|_| Server::new()).collect();
    for server in &servers {
        fire(&node, &server.port.to_string(), &server.route());
    }
    let mut kept_open = Vec::new();
    until("every server is called", || {
        for (stream, _) in servers.iter().filter_map(|server| server.listener.accept().ok()) {
            stream.set_nonblocking(false).unwrap();
            read(&stream);
            respond(&stream, "200 OK");
            kept_open.push(stream);
        }
        (kept_open.len() == servers.len()).then_some(())
    });
}
