//! Graceful leaves and weight changes through `trellis-cli`.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::running::cli::{cli, cli_with, expect, stdout_of};
use crate::running::{Node, is_settled, program, send_inline, until};
use serde_json::Value as Json;

#[test]
fn starting_node_delays_requests_until_it_reaches_its_peers() {
    let first = Node::start(&["0"]);
    expect(&cli(&first.main, "put key value"), 0, "OK\n", "");
    for _ in 0..5 {
        let next = Node::start(&["0", &first.main]);
        assert_eq!(send_inline(&next.main, "GET key\r\n", 2), "$5\r\nvalue\r\n");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn member_transfers_its_data_leaves_and_rejoins() {
    let mut nodes = Node::cluster(3);
    let at: Vec<String> = nodes.iter().map(|node| node.main.clone()).collect();
    let id_of = |node: &Node| node.json("/v1/status")["node_id"].as_str().expect("text").to_owned();
    let ids: Vec<String> = nodes.iter().map(id_of).collect();
    for n in 0..50 {
        expect(&cli(&at[n % 3], &format!("put key:{n} value:{n}")), 0, "OK\n", "");
    }
    expect(&cli(&at[0], "leave nobody"), 1, "", "no such member\n");
    // Remove one member through a peer and one directly. The last member ends up with all the data.
    for (asked, leave) in [(0, format!("leave {}", ids[2])), (1, "leave".to_owned())] {
        expect(&cli(&at[asked], &leave), 0, "left\n", "");
        let mut gone = nodes.pop().expect("one is left");
        assert_eq!(gone.wait().0, Some(0));
        let log = gone.log();
        assert!(log.contains("stopping (left the cluster)") && !log.contains("ERROR"), "{log}");
        assert!(!log.contains("state=Down"), "a member that has left is not down: {log}");
        let members = nodes[0].json("/v1/members");
        let listed: Vec<&str> =
            members["members"].as_array().expect("a list").iter().filter_map(|m| m["id"].as_str()).collect();
        let staying: Vec<String> = nodes.iter().map(id_of).collect();
        assert_eq!(listed.len(), staying.len());
        assert!(listed.iter().all(|id| staying.iter().any(|staying| staying == id)));
        for n in 0..50 {
            let read = cli(&at[n % nodes.len()], &format!("get key:{n} --consistency quorum"));
            expect(&read, 0, &format!("value:{n}"), "");
        }
    }
    let last = "no other member takes a share, so all data would be lost; stop the node if that is intended\n";
    expect(&cli(&at[0], "leave"), 1, "", last);
    let again = Node::start(&["0", &at[0], "--node-id", &ids[2]]);
    until("the node rejoins", || (again.http("GET", "/health/ready").0 == 200).then_some(()));
    expect(&cli(&again.main, "get key:7 --consistency all"), 0, "value:7", "");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn blocked_leave_names_the_peer_and_can_be_cancelled() {
    let options = ["--replication-factor", "2"];
    let nodes = Node::cluster_with(3, &options);
    let ids: Vec<String> =
        nodes.iter().map(|node| node.json("/v1/status")["node_id"].as_str().expect("text").to_owned()).collect();
    for n in 0..50 {
        expect(&cli(&nodes[n % 3].main, &format!("put key:{n} value:{n}")), 0, "OK\n", "");
    }
    let of = |node: &Node, id: &str| {
        let members = node.json("/v1/members");
        members["members"].as_array().expect("a list").iter().find(|m| m["id"] == id).cloned().expect("a member")
    };
    let mut command = program(assert_cmd::cargo::cargo_bin!("trellis-cli"));
    command.args([&nodes[0].main, "leave", &ids[2]]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut leave = command.spawn().expect("the process starts");
    // Pause one of the two new owners only now: a leave is refused while a member is suspect.
    until("the leave has begun", || (of(&nodes[0], &ids[2])["leaving"] == true).then_some(()));
    nodes[1].signal("STOP");
    let mut said = BufReader::new(leave.stderr.take().expect("piped"));
    let mut line = String::new();
    said.read_line(&mut line).expect("text");
    let leaver = of(&nodes[0], &ids[2]);
    let waits_for = &leaver["waits_for"][0];
    assert_eq!((&leaver["leaving"], &waits_for["id"]), (&true.into(), &ids[1].clone().into()), "{leaver}");
    let expected = format!("{} ({} partitions)", waits_for["id"], waits_for["partitions"]);
    assert!(line.contains(&expected) && line.contains("--cancel"), "{line}");

    expect(&cli(&nodes[0].main, &format!("leave {} --cancel", ids[2])), 0, "stays\n", "");
    assert_eq!(leave.wait().expect("a clean exit").code(), Some(1));
    line.clear();
    said.read_line(&mut line).expect("text");
    assert_eq!(line, format!("`{}` is still a member: see its log\n", ids[2]));
    nodes[1].signal("CONT");
    until("all have their shares again", || {
        let all = ids.iter().map(|id| of(&nodes[0], id));
        let rests = |m: Json| m["leaving"] == false && m["state"] == "alive" && m["partitions"] == m["holds"];
        all.into_iter().all(rests).then_some(())
    });
    for n in 0..50 {
        expect(&cli(&nodes[n % 3].main, &format!("get key:{n} --consistency all")), 0, &format!("value:{n}"), "");
    }
    // Cancelling also succeeds when no leave is in progress.
    expect(&cli(&nodes[2].main, "leave --cancel"), 0, "stays\n", "");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn weight_change_is_planned_and_applied_at_runtime() {
    let nodes: Vec<Node> = ["a", "b", "c"].iter().fold(Vec::new(), |mut nodes: Vec<Node>, name| {
        let seed = nodes.first().map(|node| node.main.clone());
        let args: Vec<&str> = ["0"].into_iter().chain(seed.as_deref()).collect();
        nodes.push(Node::start(&[&args[..], &["--node-id", name, "--replication-factor", "2"]].concat()));
        nodes
    });
    let at: Vec<&str> = nodes.iter().map(|node| node.main.as_str()).collect();
    let rests = || {
        until("rebalancing completes", || {
            nodes.iter().all(|node| is_settled(&node.json("/v1/status"), nodes.len())).then_some(())?;
            let plan = nodes[0].json("/v1/plan");
            let is_done = |m: &Json| m["gets"]["partitions"] == 0 && m["gives"]["partitions"] == 0;
            plan["members"].as_array()?.iter().all(is_done).then_some(())
        });
    };
    until("all are there", || (nodes[0].json("/v1/members")["members"].as_array()?.len() == 3).then_some(()));
    rests();
    for n in 0..300 {
        expect(&cli_with(at[0], &[b"put", format!("key:{n}").as_bytes(), b"v"], b""), 0, "OK\n", "");
    }
    let planned = |line: &str| -> Json { serde_json::from_str(&stdout_of(&cli(at[1], line))).expect("JSON") };
    let of =
        |plan: &Json, id: &str| plan["members"].as_array().expect("a list").iter().find(|m| m["id"] == id).cloned();
    let leave = planned("plan leave b --json");
    let b = of(&leave, "b").expect("a member");
    assert_eq!((&b["gives"]["partitions"], &b["partitions_after"]), (&b["partitions_before"], &0.into()));
    assert!(b["gives"]["keys"].as_u64() > Some(100) && leave["moves"]["bytes"].as_u64() > Some(0), "{leave}");
    let join = planned("plan join --id d --weight 2 --json");
    assert!(of(&join, "d").expect("it would be one")["gets"]["partitions"].as_u64() > Some(500), "{join}");
    assert!(stdout_of(&cli(at[1], "plan share c --weight 0")).contains("THEN"));
    expect(&cli(at[0], "plan leave nobody"), 1, "", "no such member\n");
    expect(&cli(at[0], "plan join --id a"), 1, "", "`a` is a member already\n");

    // Make the change through another node. A gateway holds no data, so it asks its peers for sizes.
    expect(&cli(at[1], "share c --weight 0 --zone far"), 0, "changed\n", "");
    rests();
    let members = nodes[0].json("/v1/members");
    let c = of(&members, "c").expect("a member");
    assert_eq!(
        (&c["weight"], &c["zone"], &c["partitions"], &c["holds"]),
        (&0.into(), &"far".into(), &0.into(), &0.into())
    );
    let plan: Json = serde_json::from_str(&stdout_of(&cli(at[2], "plan leave a --json"))).expect("JSON");
    assert_eq!(plan["copies_after"], 1);
    expect(&cli(at[2], "share c --weight 1 --zone -"), 0, "changed\n", "");
    rests();
    assert!(of(&nodes[0].json("/v1/members"), "c").expect("a member")["partitions"].as_u64() > Some(500));
    for n in 0..300 {
        expect(&cli(at[n % 3], &format!("get key:{n} --consistency all")), 0, "v", "");
    }
}
