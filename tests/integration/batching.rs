//! Requests of many connections that are forwarded together.

use crate::running::{Client, Node};

const KEYS: usize = 12;

/// Sends a pipeline on every connection before reading any. `step` returns a key's commands and their replies.
fn exchange(clients: &mut [Client], step: impl Fn(usize) -> (String, String)) {
    let pipeline = |client: usize| -> (String, String) { (client * KEYS..(client + 1) * KEYS).map(&step).unzip() };
    for (n, client) in clients.iter_mut().enumerate() {
        client.raw.write(pipeline(n).0);
    }
    for (n, client) in clients.iter_mut().enumerate() {
        client.raw.expect(&pipeline(n).1);
    }
}

#[test]
fn each_connection_gets_its_own_replies_in_order() {
    let bulk = |n: usize| format!("${}\r\n{n}\r\n", n.to_string().len());
    for level in ["one", "quorum"] {
        let nodes = Node::cluster_with(3, &["--threads", "2", "--failure-timeout", "5000", "--consistency", level]);
        let clients = &mut Vec::from_iter((0..40).map(|_| Client::of(&nodes[0].main)));
        exchange(clients, |n| (format!("SET k{n} {n}\r\n"), "+OK\r\n".into()));
        exchange(clients, |n| (format!("INCR k{n}\r\nINCR k{n}\r\n"), format!(":{}\r\n:{}\r\n", n + 1, n + 2)));
        exchange(clients, |n| (format!("GET k{n}\r\n"), bulk(n + 2)));
        exchange(clients, |n| match n / KEYS % 3 {
            0 => (format!("GET k{n}\r\nSET k{n} 7\r\nGET k{n}\r\n"), bulk(n + 2) + "+OK\r\n" + &bulk(7)),
            1 => (format!("INCRBY k{n} {}\r\n", i64::MAX), "-ERR increment or decrement would overflow\r\n".into()),
            _ => (format!("DEL k{n}\r\n"), ":1\r\n".into()),
        });
    }
}
