//! Read leases and replica ports in strong mode. The simulator's `strongreads` scenario adds the faults.

use crate::running::{Client, Node, command, parse_metrics, refused, until};
use crate::strong::mode::{Cluster, run_script};

const READ_ONLY: &str = "-READONLY You can't write against a read only replica.";

/// The leader first, once it is the one that the ring chooses.
fn by_role(cluster: &Cluster) -> Vec<&Node> {
    let leader = until("an idle group", || {
        let group = cluster.nodes[0].json("/v1/keyspaces/@default")["groups"][0].clone();
        (group["idle"] == true).then(|| group["leader"].clone())
    });
    let mut nodes = Vec::from_iter(&cluster.nodes);
    nodes.sort_by_cached_key(|node| node.json("/v1/status")["node_id"] != leader);
    nodes
}

fn hits(node: &Node) -> f64 {
    parse_metrics(&node.http("GET", "/metrics").1)["trellis_keyspace_hits_total"]
}

#[test]
fn a_follower_answers_current_reads_itself_and_forwards_the_rest() {
    for method in ["confirmed", "lease"] {
        let cluster = Cluster::strong(3, &["--replica-port", "0", "--strong-reads", method]);
        let nodes = by_role(&cluster);
        let (mut writer, mut reader) = (Client::of(&nodes[0].main), Client::of(&nodes[1].replica));
        for n in 0..50 {
            assert_eq!((writer.ask(&format!("SET k {n}")), reader.ask("GET k")), ("+OK".into(), n.to_string()));
        }
        assert_eq!(reader.pipeline(&["MULTI", "GET k", "DBSIZE", "EXEC"])[3], "[49 :1]");
        assert_eq!(reader.pipeline(&["SCAN 0 COUNT 100000", "KEYS *"]), ["[0 [k]]", "[k]"]);
        assert_eq!(reader.ask(r#"EVAL_RO "return redis.call('GET', 'k')" 0"#), "49");
        until("the follower's hits", || (hits(nodes[1]) >= 52.0).then_some(()));
        assert_eq!(hits(nodes[0]), 0.0, "{method}");

        assert_eq!(reader.pipeline(&["INCR k", "GET k", "WATCH absent"]), [":50", "50", "+OK"]);
        writer.pipeline(&["SET absent 1", "DEL absent"]);
        assert_eq!(reader.pipeline(&["MULTI", "GET k", "EXEC"])[2], "*-1");
    }
}

#[test]
fn a_read_only_replica_port_refuses_writes_in_both_modes() {
    let options = ["--replica-port", "0", "--replica-read-only"];
    let (strong, lww) = (Cluster::strong(3, &options), Node::start(&[&["0"], &options[..]].concat()));
    for node in [by_role(&strong)[1], &lww] {
        let (mut client, mut subscriber) = (Client::of(&node.replica), Client::of(&node.main));
        assert_eq!(command(node, "SET k v"), "+OK");
        for write in ["SET k w", "DEL k", "HSET h f v", "FLUSHALL", "BLPOP list 0", "GETEX k PERSIST", "FUNCTION FLUSH"]
        {
            assert_eq!(client.ask(write), READ_ONLY, "{write}");
        }
        let replies = client.pipeline(&["MULTI", "INCR n", "EXEC"]);
        assert!(replies[1] == READ_ONLY && replies[2].starts_with("-EXECABORT"), "{replies:?}");
        assert!(run_script(&mut client, "return redis.call('DEL', 'k')").starts_with(READ_ONLY));
        assert!(run_script(&mut client, "#!lua\nreturn 1").starts_with("-READONLY Can not run script with write flag"));
        assert_eq!(run_script(&mut client, "return redis.call('GET', 'k')"), "v");
        assert!(client.ask("INFO replication").contains("slave_read_only:1"));

        subscriber.ask("SUBSCRIBE news");
        assert_eq!(client.ask("PUBLISH news 1"), ":1");
        run_script(&mut client, "return redis.call('PUBLISH', 'news', 2)");
        assert_eq!([subscriber.reply(), subscriber.reply()], ["[message news 1]", "[message news 2]"]);
    }
}

#[test]
fn a_node_without_a_leader_does_not_call_itself_a_master() {
    let mut cluster = Cluster::strong(3, &[]);
    assert!(cluster.nodes.iter().all(|node| command(node, "INFO replication").contains("role:master")));
    cluster.nodes.truncate(1);
    let info = || command(&cluster.nodes[0], "INFO replication");
    let info = until("the role", || Some(info()).filter(|info| info.contains("role:slave")));
    assert!(info.contains("master_link_status:down") && !info.contains("role:master"), "{info}");
}

#[test]
fn an_unknown_read_method_is_refused() {
    let output = refused(&["0", "--strong-reads", "stale"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("confirmed or lease"), "{output:?}");
}
