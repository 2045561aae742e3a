//! Behaviour that unmodified Redis, memcached and HTTP clients rely on. The client libraries themselves are run by
//! `tests/clients/check_graceful_restart.py` and `tests/clients/check_cluster_totals.py`.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::TcpStream;
use std::thread;

use nix::sys::socket::{getsockopt, sockopt};
use trellis::net::{Net, Stream};

use crate::running::{Client, Connection, DEADLINE, Node, http, parse_metrics, resp, send_inline, until};

const MIB: usize = 1024 * 1024;

fn set_large(node: &Node, key: &str, bytes: usize) {
    let command = resp::encode(&["SET", key, &"v".repeat(bytes)]);
    Connection::sending(&node.main, command).expect("+OK\r\n");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_draining_node_answers_every_request_that_it_executes() {
    let mut nodes = Node::cluster_with(3, &["--memcached-port", "0", "--consistency", "quorum"]);
    let cases = [("a", &nodes[1].main, "INCR a\r\n"), ("b", &nodes[1].memcached, "incr b 1\r\n")];
    let clients = cases.map(|(key, address, request)| {
        assert_eq!(send_inline(&nodes[0].main, &format!("SET {key} 0\r\n"), 1), "+OK\r\n");
        let mut client = Connection::open(address);
        assert!(client.line_after(request).is_some());
        thread::spawn(move || {
            let mut count = 1;
            while let Some(reply) = client.line_after(request) {
                count += 1;
                assert_eq!(reply.trim_start_matches(':'), count.to_string());
            }
            (key, count)
        })
    });
    nodes[1].signal("TERM");
    assert_eq!(nodes[1].wait().0, Some(0));
    for client in clients {
        let (key, count) = client.join().expect("no error reply");
        assert_eq!(send_inline(&nodes[0].main, &format!("INCRBY {key} 0\r\n"), 1), format!(":{count}\r\n"));
    }
}

#[test]
fn idle_connections_close_while_unfinished_requests_and_transactions_complete() {
    let mut node = Node::start(&["0"]);
    let [idle, mut partial, mut transaction] = ["PING\r\n", "PING\r\nSET k", "MULTI\r\n"].map(|request| {
        let mut client = Connection::sending(&node.main, request);
        assert!(client.line_after("").is_some());
        client
    });
    node.signal("TERM");
    assert_eq!(idle.rest(), "");
    assert_eq!(node.http("GET", "/health/ready").0, 503);
    assert_eq!(partial.line_after(" v\r\n").as_deref(), Some("+OK"));
    assert_eq!(transaction.line_after("INCR n\r\nEXEC\r\n").as_deref(), Some("+QUEUED"));
    assert_eq!([partial.rest(), transaction.rest()], ["", "*1\r\n:1\r\n"]);
    assert_eq!(node.wait().0, Some(0));
}

#[test]
fn a_node_that_is_about_to_stop_serves_no_blocking_pop() {
    let mut node = Node::start(&["0"]);
    let mut worker = Client::of(&node.main);
    assert_eq!(worker.ask("RPUSH queue job"), ":1");
    until("the node is ready", || (node.http("GET", "/health/ready").0 == 200).then_some(()));
    node.signal("TERM");
    until("readiness fails", || (node.http("GET", "/health/ready").0 == 503).then_some(()));
    assert_eq!(worker.try_ask("BRPOP queue 0"), None);
    assert_eq!(node.wait().0, Some(0));
}

#[test]
fn paused_requests_are_neither_executed_nor_refused_when_the_node_stops() {
    let mut node = Node::start(&["0", "--memcached-port", "0"]);
    assert_eq!(send_inline(&node.main, "CLIENT PAUSE 600000\r\n", 1), "+OK\r\n");
    let clients = [
        Connection::sending(&node.main, "SET k v\r\n"),
        Connection::sending(&node.memcached, "delete k\r\n"),
        http::begin(&node, "DELETE /v1/kv/k", "", ""),
    ];
    node.signal("TERM");
    assert_eq!(clients.map(Connection::rest), ["", "", ""]);
    assert_eq!(node.wait().0, Some(0));
}

#[test]
fn a_draining_node_answers_http_requests_with_connection_close() {
    let mut node = Node::start(&["0"]);
    let mut client = http::begin(&node, "PUT /v1/kv/k", "Content-Length: 2\r\n", "a");
    until("the node is ready", || (node.http("GET", "/health/ready").0 == 200).then_some(()));
    node.signal("TERM");
    until("readiness fails", || (node.http("GET", "/health/ready").0 == 503).then_some(()));
    assert_eq!(client.line_after("b").as_deref(), Some("HTTP/1.1 201 Created"));
    assert!(client.rest().contains("connection: close"));
    assert_eq!(node.wait().0, Some(0));
}

#[test]
fn a_stopping_node_serves_a_request_for_jobs_or_closes_its_connection() -> io::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut node = Node::start(&["0", "--data-dir", &dir.path().to_string_lossy()]);
    until("jobs are served", || (node.http("GET", "/v1/jobs/mail/1").0 == 404).then_some(()));
    let get_job = || {
        let mut stream = TcpStream::connect(&node.admin)?;
        stream.set_read_timeout(Some(DEADLINE))?;
        stream.write_all(&http::encode("GET /v1/jobs/mail/1", "", ""))?;
        http::Message::read(stream)
    };

    node.signal("TERM");
    while let Ok(response) = get_job() {
        assert_eq!(response.status(), 404, "{response}");
    }

    assert_eq!(node.wait().0, Some(0));
    Ok(())
}

/// Opens 12 connections that never read, and checks that some are closed while a reading client is served.
fn check_reply_budget(node: &Node, address: &str, request: &[u8]) {
    set_large(node, "served", MIB);
    let _stalled: Vec<_> = (0..12).map(|_| Connection::sending(address, request)).collect();
    let mut reader = Client::of(&node.main);
    until("a stalled client is closed", || {
        // A forwarded request can time out on a loaded machine. It must never get BUSY.
        let reply = reader.try_ask("GET served").expect("the reading client stays connected");
        if reply.contains("applied:") {
            return None;
        }
        assert_eq!(reply.len(), MIB, "{reply:.200}");
        let (status, page) = node.http("GET", "/metrics");
        (status == 200 && parse_metrics(&page)["trellis_connections_closed_output_total"] > 0.0).then_some(())
    });
}

#[test]
fn unread_replies_are_bounded_across_threads_on_every_protocol() {
    for protocol in 0..3 {
        let node = Node::start(&["0", "--threads", "4", "--memcached-port", "0"]);
        set_large(&node, "k", 60 * MIB);
        let http = http::encode("GET /v1/kv/k", "", "");
        let (address, request) =
            [(&node.main, &b"GET k\r\n"[..]), (&node.memcached, b"get k\r\n"), (&node.admin, &http)][protocol];
        check_reply_budget(&node, address, request);
    }
}

#[test]
fn forwarded_replies_count_towards_the_bound() {
    let holder = Node::start(&["0"]);
    set_large(&holder, "k", MIB / 4);
    let gateway = Node::start(&["0", &holder.main, "--weight", "0"]);
    until("the gateway has joined", || (send_inline(&gateway.main, "EXISTS k\r\n", 1) == ":1\r\n").then_some(()));
    check_reply_budget(&gateway, &gateway.main, &b"GET k\r\n".repeat(200));
}

#[test]
fn a_long_mget_keeps_its_order_and_is_refused_above_the_bound() {
    let node = Node::start(&["0"]);
    set_large(&node, "large", 8 * MIB);
    let commands =
        format!("SET a 1\r\nMGET{}\r\nINCR a\r\nMGET a{}\r\nQUIT\r\n", " a b".repeat(200), " large".repeat(2_000));
    let replies = Connection::sending(&node.main, &commands).rest();
    assert!(replies.starts_with(&format!("+OK\r\n*400\r\n{}:2\r\n-BUSY ", "$1\r\n1\r\n$-1\r\n".repeat(200))));
}

/// The ports of the primaries with a host in `CLUSTER SLOTS`, for a client that first sends `handshake`.
fn primaries(node: &Node, handshake: &str) -> BTreeSet<String> {
    let reply = Connection::sending(&node.main, format!("{handshake}\r\nCLUSTER SLOTS\r\nQUIT\r\n")).rest();
    let lines: Vec<&str> = reply.lines().collect();
    let primary = |lines: &[&str]| match lines {
        [last_slot, "*4", _, "127.0.0.1", port] if last_slot.starts_with(':') => Some((*port).to_owned()),
        _ => None,
    };
    lines.windows(5).filter_map(primary).collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn cluster_clients_find_one_primary_and_every_connection_sees_all_keys() {
    let nodes = Node::cluster(3);
    until("a plain client sees every coordinator", || (primaries(&nodes[0], "PING").len() == 3).then_some(()));
    let writes: String = (0..100).map(|n| format!("SET k{n} v\r\n")).collect();
    assert_eq!(
        send_inline(&nodes[0].main, &format!("TRELLIS CONSISTENCY all\r\n{writes}"), 101),
        "+OK\r\n".repeat(101)
    );
    let handshake = "CLIENT SETINFO LIB-NAME node-redis";
    assert_eq!(primaries(&nodes[0], handshake).len(), 1, "{handshake}");
    let commands = format!("{handshake}\r\nCLUSTER SLOTS\r\nREADONLY\r\nDBSIZE\r\nQUIT\r\n");
    assert!(Connection::sending(&nodes[0].main, &commands).rest().ends_with(":100\r\n+OK\r\n"));
}

#[tokio::test]
async fn dialled_and_accepted_sockets_have_keepalive() -> io::Result<()> {
    let listener = Net::Os.listen(([127, 0, 0, 1], 0).into()).await?;
    let address = listener.address()?.expect("a TCP listener");
    for stream in [Net::Os.connect(address, DEADLINE).await?, listener.accept().await?] {
        let Stream::Tcp(stream) = stream else { panic!("not a TCP stream") };
        assert!(getsockopt(&stream, sockopt::KeepAlive)?);
    }
    Ok(())
}
