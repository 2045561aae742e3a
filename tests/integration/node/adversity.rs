//! Nodes under resource pressure: blocked logs, few file descriptors, many clients and oversized replies.

use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use crate::running::{
    Client, Node, inject_fault, is_settled, parse_metrics, refused_logging_to, refused_with_files, resp, send_inline,
    until,
};

/// Returns a log stream whose read end is closed.
fn unread_log() -> OwnedFd {
    let (log, _) = UnixStream::pair().expect("a pair of sockets");
    log.into()
}

/// Makes a node log a peer's join and crash to `log`, and checks that it keeps running and shuts down cleanly.
fn survives_peer_crash(log: impl Fn() -> OwnedFd) {
    let mut first = Node::start_logging_to(log(), &["0"]);
    let second = Node::start_logging_to(log(), &["0", first.main.as_str()]);
    let state = |node: &Node, state: &str| {
        let status = node.json("/v1/status");
        let members = status["members"].as_array().into_iter().flatten();
        members.filter(|member| member["state"] == state).count()
    };
    until("the nodes connect", || (state(&first, "alive") == 2 && state(&second, "alive") == 2).then_some(()));
    drop(second);
    until("the other is down", || (state(&first, "down") == 1).then_some(()));
    assert_eq!(send_inline(&first.main, "SET k v\r\nGET k\r\n", 3), "+OK\r\n$1\r\nv\r\n");
    first.signal("TERM");
    let (code, _) = first.wait();
    assert_eq!(code, Some(0));
}

#[test]
fn node_survives_a_closed_log() {
    survives_peer_crash(unread_log);
    let node = Node::start_logging_to(unread_log(), &["0", "127.0.0.1:1"]);
    let metrics = || parse_metrics(&node.http("GET", "/metrics").1);
    until("a line is lost", || (metrics()["trellis_log_lines_dropped_total"] >= 1.0).then_some(()));
    let held = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = held.local_addr().expect("bound").port().to_string();
    assert_eq!(refused_logging_to(unread_log(), &["0", "--admin-port", &taken]).status.code(), Some(1));
    assert_eq!(refused_logging_to(unread_log(), &["0", "--threads", "0"]).status.code(), Some(2));
    assert_eq!(refused_logging_to(unread_log(), &["0", "--wieght", "1"]).status.code(), Some(2));
}

/// Returns a log stream whose buffer is full and never read.
fn stuck_log() -> (UnixStream, OwnedFd) {
    let (reader, mut log) = UnixStream::pair().expect("a pair of sockets");
    log.set_nonblocking(true).expect("a socket");
    while log.write_all(&[0; 4096]).is_ok() {}
    while log.write_all(&[0]).is_ok() {}
    log.set_nonblocking(false).expect("a socket");
    (reader, log.into())
}

#[test]
fn full_log_does_not_block_the_node() {
    let readers = RefCell::new(Vec::new());
    let log = || {
        let (reader, log) = stuck_log();
        readers.borrow_mut().push(reader);
        log
    };
    survives_peer_crash(log);
    let held = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = held.local_addr().expect("bound").port().to_string();
    assert_eq!(refused_logging_to(log(), &["0", "--admin-port", &taken]).status.code(), Some(1));
    let mut node = Node::start_logging_to(log(), &["0"]);
    inject_fault(&node, b"POST debug/panic");
    let (code, _) = node.wait();
    assert_eq!(code, Some(70));
}

#[test]
fn too_few_open_files_are_refused_in_one_line() {
    for limit in [12, 20, 56] {
        let output = refused_with_files(limit, &["0", "--threads", "2"]);
        let reason = String::from_utf8(output.stderr).expect("text");
        assert_eq!(output.status.code(), Some(1), "{reason}");
        let expected = format!(
            "trellis: the hard limit on open files, {limit}, is too low: with 2 threads at least 57 are needed\n"
        );
        assert_eq!(reason, expected);
    }
}

#[test]
fn client_limit_does_not_block_peers() {
    let first = Node::start(&["0", "--max-connections", "1"]);
    let mut client = Client::of(&first.main);
    assert_eq!(client.ask("PING"), "+PONG");
    assert_eq!(send_inline(&first.main, "PING\r\n", 1), "-ERR max number of clients reached\r\n");
    // An idle connection is eventually treated as a client and gets the same error.
    assert_eq!(Client::of(&first.main).raw.rest(), "-ERR max number of clients reached\r\n");
    let second = Node::start(&["0", &first.main]);
    until("both hold their share", || is_settled(&second.json("/v1/status"), 2).then_some(()));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn the_replies_to_one_batch_are_bounded_and_the_rest_of_it_is_refused() {
    const REPLIES_BYTES_MAX: usize = 256 * 1024 * 1024;
    const KEY_BYTES: usize = 60_000;
    let node = Node::start(&["0"]);
    let mut stream = Client::of(&node.main).raw;
    let mut answered = |commands: &[u8], end: &[u8]| {
        stream.write(commands);
        let (mut bytes, mut chunk) = (0, vec![0; 1 << 20]);
        let mut tail = Vec::new();
        while !tail.ends_with(end) {
            let read = stream.0.read(&mut chunk).unwrap();
            assert!(read > 0, "the node hung up");
            bytes += read;
            tail.extend_from_slice(&chunk[..read]);
            tail.drain(..tail.len().saturating_sub(4096));
        }
        (bytes, String::from_utf8_lossy(&tail).into_owned())
    };
    let mut sets: Vec<u8> = (0..500).flat_map(|n| resp::encode(&["SET", &format!("{n:0KEY_BYTES$}"), "v"])).collect();
    sets.extend_from_slice(b"ECHO done\r\n");
    answered(&sets, b"done\r\n");
    // Small replies let the batch size grow, so that the next commands form one batch.
    answered(&[&b"PING\r\n".repeat(100)[..], b"ECHO done\r\n"].concat(), b"done\r\n");
    let (bytes, tail) = answered(&[&b"KEYS *\r\n".repeat(12)[..], b"ECHO done\r\n"].concat(), b"done\r\n");
    let one = 500 * KEY_BYTES;
    assert!(bytes > REPLIES_BYTES_MAX && bytes < REPLIES_BYTES_MAX + 2 * one, "{bytes} bytes");
    assert!(tail.contains("-BUSY the replies to one batch are too large"), "{tail:?}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn request_waiting_for_a_dead_coordinators_lease_gets_a_definite_reply() {
    let nodes = Node::cluster_with(3, &["--consistency", "quorum"]);
    let at = |n: usize| nodes[n].main.as_str();
    // Node 2 coordinates these keys, node 1 takes over when it dies, and node 0 receives the requests.
    let is_coordinated = |key: &String| {
        let replicas = nodes[0].json(&format!("/v1/ring/{key}"));
        let order = replicas["replicas"].as_array().into_iter().flatten().map(|replica| &replica["address"]);
        order.eq([at(2), at(1), at(0)])
    };
    let keys: Vec<String> = (0..).map(|n| format!("k{n}")).filter(is_coordinated).take(8).collect();
    for key in &keys {
        assert_eq!(send_inline(at(0), &format!("SET {key} old GET\r\n"), 1), "$-1\r\n");
    }
    nodes[2].signal("KILL");
    until("the first knows", || {
        let status = nodes[0].json("/v1/status");
        let members = status["members"].as_array().into_iter().flatten();
        (members.filter(|member| member["state"] == "alive").count() == 2).then_some(())
    });
    let ask = |key: &String| {
        let mut client = Client::of(at(0));
        client.send(&[&format!("SET {key} new GET")]);
        client
    };
    for mut client in keys.iter().map(ask).collect::<Vec<_>>() {
        assert_eq!(client.reply(), "old");
    }
}
