//! Outbound-only members, relays and `--max-round-trip` on loopback. `tests/experiments/networks.py` has broken
//! links, NAT and delays.

use serde_json::Value as Json;

use crate::running::cli::{cli, row, stdout_of};
use crate::running::{Client, Node, await_settled, parse_metrics, refused, send_raw, until};

fn start(id: &str, options: &[&str]) -> Node {
    Node::start(&[&["0"], options, &["--node-id", id, "--threads", "2"]].concat())
}

fn member(node: &Node, id: &str) -> Json {
    let status = node.json("/v1/status");
    status["members"].as_array().into_iter().flatten().find(|member| member["id"] == id).cloned().unwrap_or_default()
}

/// A public member and two outbound-only ones.
fn behind_nat(options: &[&str]) -> [Node; 3] {
    let public = start("p", options);
    let [a, b] = ["a", "b"].map(|id| start(id, &[&[&public.main, "--outbound-only"], options].concat()));
    let nodes = [public, a, b];
    await_settled(&nodes);
    nodes
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn outbound_only_members_are_full_replicas() {
    let nodes = behind_nat(&[]);
    for (n, node) in nodes.iter().enumerate() {
        let mut client = Client::at(&node.main, "all");
        for key in 0..30 {
            assert_eq!(client.ask(&format!("INCR k{key}")), format!(":{}", n + 1));
        }
    }
    let [public, a, b] = &nodes;
    for (from, to, path) in [(public, "a", "reversed"), (a, "p", "direct"), (a, "b", "relayed"), (b, "a", "relayed")] {
        let member = until("a measured round trip", || Some(member(from, to)).filter(|it| it["rtt_ms"].is_f64()));
        assert_eq!(member["path"], path);
        assert_eq!(member["relay"].as_str(), (path == "relayed").then_some("p"));
    }
    assert_eq!(row(&stdout_of(&cli(&a.main, "status")), "b")[1..3], ["outbound-only", "-"]);
    assert!(a.http("GET", "/metrics").1.contains(r#"trellis_member_path{member="b",path="relayed"} 1"#));
    assert!(parse_metrics(&public.http("GET", "/metrics").1)["trellis_relayed_connections"] >= 2.0);
    assert_eq!(
        public.json("/v1/status")["not_safe_to_stop"],
        "no other member can relay for the outbound-only members"
    );
    assert!(std::net::UdpSocket::bind(&a.main).is_ok(), "it has no UDP socket");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn clients_are_not_sent_to_outbound_only_members() {
    let nodes = behind_nat(&["--sentinel-port", "0"]);
    let port = nodes[0].main.rsplit(':').next().expect("a port");
    for node in &nodes {
        let slots = Client::of(&node.main).ask("CLUSTER SLOTS");
        assert!(slots.starts_with(&format!("[[:0 :16383 [127.0.0.1 :{port} ")) && !slots.contains("100::"), "{slots}");
        let mut sentinel = Client::of(&node.sentinel);
        assert_eq!(sentinel.ask("SENTINEL get-master-addr-by-name mymaster"), format!("[127.0.0.1 {port}]"));
        assert_eq!(sentinel.ask("SENTINEL replicas mymaster"), "[]");
    }
    assert_eq!(Client::of(&nodes[0].main).ask("CLUSTER NODES").matches("connected").count(), 1);
    // The Rust client has requests relayed to the hidden coordinators.
    for key in 0..12 {
        stdout_of(&cli(&nodes[0].main, &format!("put k{key} v")));
        assert_eq!(Client::of(&nodes[1].main).ask(&format!("GET k{key}")), "v");
    }
    assert!(parse_metrics(&nodes[0].http("GET", "/metrics").1)["trellis_ops_forwarded_total"] > 0.0);
}

#[test]
fn a_control_connection_needs_the_cluster_key_and_a_leg_needs_a_token() {
    let dir = tempfile::tempdir().expect("a directory");
    let [ours, theirs] = ["k", "x"].map(|letter| {
        let path = dir.path().join(letter);
        std::fs::write(&path, letter.repeat(32)).expect("the file is written");
        path.to_str().expect("a UTF-8 path").to_owned()
    });
    let mut public = start("p", &["--cluster-key-file", &ours]);
    let _stranger = start("x", &[&public.main, "--outbound-only", "--cluster-key-file", &theirs]);
    let _member = start("a", &[&public.main, "--outbound-only", "--cluster-key-file", &ours]);
    until("the member has joined", || (member(&public, "a")["state"] == "alive").then_some(()));
    assert_eq!(send_raw(&public.main, [&[0xF6][..], &[7; 16]].concat()), b"");
    assert_eq!(member(&public, "x"), Json::Null);
    public.signal("TERM");
    public.wait();
    assert!(public.log().contains("invalid cluster key"));
}

#[test]
fn invalid_settings_are_refused() {
    for (args, reason) in [
        (&["0", "--outbound-only"][..], "other members cannot connect to this node"),
        (&["0", "127.0.0.1:1", "--outbound-only=maybe"], "true or false"),
        (&["0", "--max-round-trip", "2s"], "at most 500ms"),
        (&["0", "--max-round-trip", "300"], "with its unit"),
    ] {
        let stderr = String::from_utf8_lossy(&refused(args).stderr).into_owned();
        assert!(stderr.contains(reason), "{args:?}: {stderr}");
    }
}

#[test]
fn members_with_different_round_trips_serve_and_warn() {
    let near = start("near", &[]);
    let nodes = [start("far", &[&near.main, "--max-round-trip", "300ms"]), near];
    await_settled(&nodes);
    for (n, node) in nodes.iter().enumerate() {
        assert_eq!(Client::at(&node.main, "quorum").ask("INCR k"), format!(":{}", n + 1));
    }
    let warnings = nodes[1].json("/v1/status")["warnings"].to_string();
    assert!(warnings.contains("`far` has --max-round-trip 300ms, but this node has 100ms"), "{warnings}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_node_without_a_quorum_for_its_default_level_is_not_ready() {
    let mut nodes = Node::cluster_with(3, &["--consistency", "quorum"]);
    nodes.truncate(1);
    until("the node is not ready", || {
        let (status, body) = nodes[0].http("GET", "/health/ready");
        (status == 503 && body.contains("too few reachable replicas for level quorum")).then_some(())
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn local_reads_use_the_replica_in_the_same_zone() {
    let options = |zone| ["--zone", zone, "--read-from", "local"];
    let far = start("far", &options("west"));
    let near = start("near", &[&[far.main.as_str()][..], &options("east")].concat());
    let gateway = start("gateway", &[&[far.main.as_str(), "--weight", "0"][..], &options("east")].concat());
    let nodes = [far, near, gateway];
    await_settled(&nodes);
    let local_reads = |node: &Node| parse_metrics(&node.http("GET", "/metrics").1)["trellis_local_reads_total"];
    let mut client = Client::of(&nodes[2].main);
    let read_all = |client: &mut Client, round: usize| {
        for key in 0..20 {
            assert_eq!(client.ask(&format!("GET k{key}")), round.to_string());
        }
    };
    for round in 1..=2 {
        for key in 0..20 {
            assert_eq!(client.ask(&format!("SET k{key} {round}")), "+OK");
        }
        until("every read is answered in the zone", || {
            let before = local_reads(&nodes[1]);
            read_all(&mut client, round);
            (local_reads(&nodes[1]) == before + 20.0).then_some(())
        });
    }
    assert_eq!(local_reads(&nodes[0]), 0.0);
}
