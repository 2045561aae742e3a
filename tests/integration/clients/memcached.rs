//! The memcached port: pipelines, `noreply`, errors and keys shared with the other protocols.

use std::net::TcpListener;

use crate::running::{Connection, DEADLINE, Node, await_settled, command, refused, until};

fn node(args: &[&str]) -> Node {
    Node::start(&[&["0", "--memcached-port", "0"], args].concat())
}

#[track_caller]
fn check(client: &mut Connection, text: &str, expected: &str) {
    client.write(text);
    client.expect(expected);
}

#[test]
fn mixed_pipeline_is_answered_in_order() {
    let node = node(&["--threads", "2"]);
    assert!(node.ready.contains(" memcached=127.0.0.1:"), "{}", node.ready);
    let mut client = Connection::open(&node.memcached);
    check(
        &mut client,
        "set a 7 0 1\r\nx\r\nset b 0 0 1 noreply\r\ny\r\nget a b c\r\nbad\r\nmg a v f\r\nmg no q\r\nms a 1 q\r\nz\r\nmn\r\nincr a 1\r\nversion\r\n",
        "STORED\r\nVALUE a 7 1\r\nx\r\nVALUE b 0 1\r\ny\r\nEND\r\nERROR\r\nVA 1 f7\r\nx\r\nMN\r\n\
         CLIENT_ERROR cannot increment or decrement non-numeric value\r\nVERSION 1.6.45\r\n",
    );
    let many: String = (0..5_000).map(|n| format!("set k{n} 0 0 2\r\nvv\r\n")).collect();
    check(&mut client, &many, &"STORED\r\n".repeat(5_000));
    let keys: String = (0..20_000).map(|n| format!(" k{n}")).collect();
    let values: String = (0..5_000).map(|n| format!("VALUE k{n} 0 2\r\nvv\r\n")).collect();
    check(&mut client, &format!("get{keys}\r\n"), &format!("{values}END\r\n"));
    assert_eq!(
        Connection::sending(&node.memcached, "get a\r\nquit\r\nget b\r\n").rest(),
        "VALUE a 0 1\r\nz\r\nEND\r\n"
    );
    assert_eq!(Connection::sending(&node.memcached, "GET / HTTP/1.0\r\n\r\n").rest(), "");
    assert!(Connection::sending(&node.memcached, "stats\r\nquit\r\n").rest().contains("STAT curr_items 5002\r\n"));
    assert_eq!(Connection::sending(&node.memcached, "stats slabs\r\nquit\r\n").rest(), "END\r\n");
}

#[test]
fn oversized_write_is_rejected_and_deletes_the_old_value() {
    let node = node(&["--memcached-max-item-size", "2kb"]);
    let mut client = Connection::open(&node.memcached);
    let large = "x".repeat(2_048);
    check(&mut client, "set a 0 0 3\r\nold\r\n", "STORED\r\n");
    let refused = "SERVER_ERROR object too large for cache\r\n";
    check(
        &mut client,
        &format!("add a 0 0 2048\r\n{large}\r\nget a\r\n"),
        &format!("{refused}VALUE a 0 3\r\nold\r\nEND\r\n"),
    );
    check(&mut client, &format!("set a 0 0 2048\r\n{large}\r\nget a\r\n"), &format!("{refused}END\r\n"));
    assert!(node.http("GET", "/metrics").1.contains("trellis_items_refused_too_large_total 2\n"));
}

#[test]
fn later_flush_replaces_a_delayed_flush() {
    let node = node(&[]);
    let mut client = Connection::open(&node.memcached);
    check(&mut client, "set a 0 0 1\r\nx\r\nflush_all 1\r\nget a\r\n", "STORED\r\nOK\r\nVALUE a 0 1\r\nx\r\nEND\r\n");
    until("the flush", || (client.line_after("mg a\r\n").expect("an answer") == "EN").then_some(()));
    check(&mut client, "set a 0 0 1\r\nx\r\nflush_all 1000\r\nflush_all\r\nget a\r\n", "STORED\r\nOK\r\nOK\r\nEND\r\n");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn keys_are_shared_across_protocols_and_nodes() {
    let nodes = {
        let first = node(&[]);
        let seed = first.main.clone();
        let rest: Vec<Node> =
            (0..2).map(|_| Node::start(&["0", &seed, "--memcached-port", "0", "--consistency", "quorum"])).collect();
        std::iter::once(first).chain(rest).collect::<Vec<_>>()
    };
    await_settled(&nodes);
    let (quorum, other) = (&nodes[1], &nodes[2]);
    let mut client = Connection::open(&quorum.memcached);
    for n in 0..40 {
        check(&mut client, &format!("set k{n} 5 1000 1\r\nx\r\n"), "STORED\r\n");
        assert_eq!(command(other, &format!("STRLEN k{n}")), ":1");
        assert_eq!(command(other, &format!("APPEND k{n} y")), ":2");
        check(&mut client, &format!("get k{n}\r\n"), &format!("VALUE k{n} 5 2\r\nxy\r\nEND\r\n"));
        let ttl: u64 = command(other, &format!("TTL k{n}"))[1..].parse().expect("a number");
        assert!((1000 - DEADLINE.as_secs()..=1000).contains(&ttl), "{ttl}");
        // The CAS token is the same on every node.
        let mut there = Connection::open(&other.memcached);
        let cas = |client: &mut Connection| {
            let line = client.line_after(&format!("mg k{n} c\r\n")).expect("an answer");
            line.trim_end().strip_prefix("HD c").expect("a hit").to_owned()
        };
        let seen = cas(&mut client);
        assert_eq!(cas(&mut there), seen);
        check(&mut there, &format!("ms k{n} 1 C{seen}\r\na\r\nms k{n} 1 C{seen} c\r\nb\r\n"), "HD\r\nEX c0\r\n");
        check(&mut client, &format!("md k{n} I\r\nmg k{n} v\r\n"), "HD\r\nVA 1 X W\r\na\r\n");
        check(&mut there, &format!("mg k{n} v\r\n"), "VA 1 Z X\r\na\r\n");
        check(&mut there, &format!("ms k{n} 1\r\n9\r\nincr k{n} 1\r\ndecr k{n} 5\r\n"), "HD\r\n10\r\n5\r\n");
        check(
            &mut client,
            &format!("get k{n}\r\nma n{n} N0 J7 v\r\n"),
            &format!("VALUE k{n} 0 2\r\n5 \r\nEND\r\nVA 1\r\n7\r\n"),
        );
    }
}

#[test]
fn port_in_use_error_names_the_option() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("bound");
    let output = refused(&["0", "--memcached-port", &address.port().to_string()]);
    let reason = String::from_utf8(output.stderr).expect("text");
    assert_eq!(output.status.code(), Some(1), "{reason}");
    assert!(reason.contains(&format!("cannot listen on memcached {address}")), "{reason}");
    assert!(reason.contains("--memcached-port takes another"), "{reason}");
}
