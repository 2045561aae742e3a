//! The Sentinel port: its replies, its events, and the choice of the master. Client libraries and TLS are checked by
//! `tests/clients/check_sentinel.py`.

use std::collections::BTreeMap;

use crate::running::{Client, Node, Reply, command, refused, send_inline, until};

const GET_MASTER: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

fn ask(node: &Node, line: &str) -> String {
    Client::of(&node.sentinel).ask(line)
}

/// A node's main address as Sentinel writes it.
fn address(node: &Node) -> String {
    node.main.replace(':', " ")
}

/// Runs a command that returns a list of instances.
fn instances(node: &Node, line: &str) -> Vec<BTreeMap<String, String>> {
    let mut client = Client::of(&node.sentinel);
    client.send(&[line]);
    let Ok(Reply::Array(instances)) = client.read() else { panic!("{line}: not an array") };
    let fields = |instance: &Reply| match instance {
        Reply::Array(fields) => fields.chunks(2).map(|pair| (pair[0].to_string(), pair[1].to_string())).collect(),
        other => panic!("{line}: {other}"),
    };
    instances.iter().map(fields).collect()
}

/// Starts three nodes. [`take_master`] waits until they are ready.
fn cluster() -> Vec<Node> {
    let first = Node::start(&["0", "--sentinel-port", "0"]);
    let [second, third] = [(); 2].map(|()| Node::start(&["0", &first.main, "--sentinel-port", "0"]));
    vec![first, second, third]
}

/// Waits until the nodes agree on a master and list all others as replicas. Removes and returns the master.
fn take_master(nodes: &mut Vec<Node>) -> Node {
    let index = until("one master and live replicas", || {
        let named = ask(&nodes[0], GET_MASTER);
        let agrees = |node: &Node| {
            let replicas = instances(node, "SENTINEL REPLICAS mymaster");
            replicas.iter().filter(|replica| replica["flags"] == "slave").count() == nodes.len() - 1
                && ask(node, GET_MASTER) == named
        };
        let index = nodes.iter().position(|node| named == format!("[{}]", address(node)));
        index.filter(|_| nodes.iter().all(agrees))
    });
    nodes.remove(index)
}

fn subscribe(node: &Node) -> Client {
    let mut client = Client::of(&node.sentinel);
    assert_eq!(client.ask("SUBSCRIBE +switch-master"), "[subscribe +switch-master :1]");
    client
}

fn switch(from: &Node, to: &Node) -> String {
    format!("[message +switch-master mymaster {} {}]", address(from), address(to))
}

#[test]
fn replies_and_errors_are_those_of_redis_sentinel() {
    let node = Node::start(&["0", "--sentinel-port", "0", "--sentinel-name", "a,b", "--sentinel-name", "a"]);
    let (mut client, master) = (Client::of(&node.sentinel), format!("[{}]", address(&node)));
    for (line, reply) in [
        ("PING", "+PONG"),
        ("ROLE", "[sentinel [a b]]"),
        ("SENTINEL get-master-addr-by-name a", &master),
        ("SENTINEL GET-PRIMARY-ADDR-BY-NAME b", &master),
        (GET_MASTER, "*-1"),
        ("SENTINEL MASTER A", "-ERR No such master with that name"),
        ("SENTINEL SLAVES a", "[]"),
        ("SENTINEL SENTINELS a", "[]"),
        ("SENTINEL CKQUORUM a", "+OK 1 usable Sentinels. Quorum and failover authorization can be reached"),
        ("SENTINEL MYID", &command(&node, "CLUSTER MYID")),
        ("SENTINEL", "-ERR wrong number of arguments for 'sentinel' command"),
        ("SENTINEL SLAVES", "-ERR wrong number of arguments for 'sentinel|slaves' command"),
        ("SENTINEL foo", "-ERR unknown subcommand 'foo'. Try SENTINEL HELP."),
        ("CLIENT SETNAME app", "+OK"),
        ("CLIENT GETNAME", "app"),
        ("COMMAND COUNT", ":14"),
        ("COMMAND INFO get", "[$-1]"),
        ("INFO replication", ""),
        ("AUTH unneeded", "+OK"),
        ("CLIENT TRACKING ON OPTIN", "+OK"),
        ("SENTINEL FAILOVER a", "-NOGOODSLAVE No suitable replica to promote"),
        ("SENTINEL FAILOVER c", "-ERR No such master with that name"),
    ] {
        assert_eq!(client.ask(line), reply, "{line}");
    }
    assert!(client.ask("SENTINEL RESET a").starts_with("-ERR SENTINEL RESET is not supported"));
    let info = client.ask("INFO");
    assert!(info.contains("redis_mode:sentinel\r\n"), "{info}");
    assert!(info.contains(&format!("master1:name=b,status=ok,address={},slaves=0,sentinels=1\r\n", node.main)));
    let masters = instances(&node, "SENTINEL MASTERS");
    assert_eq!([&masters[0]["name"], &masters[1]["name"], &masters[1]["flags"]], ["a", "b", "master"]);

    assert!(client.ask("HELLO 3 AUTH someone unneeded").ends_with(" mode sentinel modules []]"));
    assert_eq!(client.ask(GET_MASTER), "_");
    assert!(send_inline(&node.sentinel, "HELLO 3\r\nSENTINEL MASTER a\r\n", 23).ends_with("%20\r\n"));
    assert_eq!(client.pipeline(&["RESET", GET_MASTER, "QUIT", "PING"]), ["+RESET", "*-1", "+OK", ""]);
}

#[test]
fn the_port_reaches_no_data_channel_or_other_client() {
    let node = Node::start(&["0", "--sentinel-port", "0"]);
    for line in ["GET k", "SET k v", "EVAL x 0", "MULTI", "PUBLISH a b", "SSUBSCRIBE a", "MONITOR", "CONFIG GET *"] {
        assert!(ask(&node, line).starts_with("-ERR unknown command"), "{line}");
    }
    for line in ["CLIENT LIST", "CLIENT KILL TYPE normal", "CLIENT PAUSE 9"] {
        assert!(ask(&node, line).ends_with("is not available on the Sentinel port"), "{line}");
    }
    let mut subscriber = subscribe(&node);
    assert_eq!(subscriber.ask("PSUBSCRIBE *"), "[psubscribe * :2]");
    assert_eq!(command(&node, "PUBLISH +switch-master forged"), ":0");
    assert_eq!(command(&node, "CLIENT PAUSE 600000"), "+OK");
    assert_eq!(subscriber.ask("PING"), "[pong ]");
    assert!(subscriber.ask(GET_MASTER).starts_with("-ERR Can't execute 'sentinel|get-master-addr-by-name'"));
}

#[test]
fn passwords_apply_unless_they_are_turned_off_for_the_port() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "a long password\n").unwrap();
    let options = ["0", "--sentinel-port", "0", "--password-file", file.path().to_str().unwrap()];
    let node = Node::start(&options);
    let lines = ["ROLE", "SUBSCRIBE a", "AUTH wrong", "AUTH \"a long password\"", "ROLE", "RESET", "INFO"];
    let replies = Client::of(&node.sentinel).pipeline(&lines);
    let words: Vec<&str> = replies.iter().filter_map(|reply| reply.split(' ').next()).collect();
    assert_eq!(words, ["-NOAUTH", "-NOAUTH", "-WRONGPASS", "+OK", "[sentinel", "+RESET", "-NOAUTH"]);

    let open = Node::start(&[&options[..], &["--sentinel-auth", "none"]].concat());
    let replies = Client::of(&open.sentinel).pipeline(&["AUTH other", "RESET", "ROLE"]);
    assert_eq!(replies, ["+OK", "+RESET", "[sentinel [mymaster]]"]);
    let failover = "SENTINEL FAILOVER mymaster";
    let lines = [failover, "AUTH other", failover, "AUTH shop secret", failover, "AUTH \"a long password\"", failover];
    Client::of(&open.main).pipeline(&[lines[5], "ACL SETUSER shop on >secret ~* +@all -@dangerous"]);
    let replies = Client::of(&open.sentinel).pipeline(&lines);
    let words: Vec<&str> = replies.iter().filter_map(|reply| reply.split(' ').next()).collect();
    assert_eq!(words, ["-NOAUTH", "+OK", "-WRONGPASS", "+OK", "-NOPERM", "+OK", "-NOGOODSLAVE"]);
    assert!(command(&open, "GET k").starts_with("-NOAUTH"));
}

#[test]
fn sentinel_clients_count_towards_the_connection_limit() {
    let node = Node::start(&["0", "--sentinel-port", "0", "--max-connections", "1"]);
    let _first = subscribe(&node);
    assert_eq!(Client::of(&node.sentinel).reply(), "-ERR max number of clients reached");
}

#[test]
fn invalid_settings_are_refused() {
    for (option, value) in [("--sentinel-port", "5000"), ("--sentinel-name", "a b"), ("--sentinel-auth", "maybe")] {
        let output = refused(&["5000", "--check-config", option, value]);
        assert_eq!(output.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&output.stderr).contains(&option[2..]), "{output:?}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn every_node_announces_the_switch_before_the_master_stops() {
    let mut nodes = cluster();
    let mut old = take_master(&mut nodes);
    let mut ports: Vec<String> = instances(&old, "SENTINEL SENTINELS mymaster")
        .iter()
        .map(|it| format!("{}:{}", it["ip"], it["port"]))
        .collect();
    ports.retain(|port| nodes.iter().all(|node| node.sentinel != *port));
    assert_eq!((ports.len(), &instances(&old, "SENTINEL MASTERS")[0]["num-other-sentinels"][..]), (0, "2"));

    let (mut subscribers, mut client) = ([&old, &nodes[0], &nodes[1]].map(subscribe), Client::of(&old.main));
    assert_eq!(client.ask("MULTI"), "+OK");
    old.signal("TERM");
    let events = subscribers.each_mut().map(Client::reply);
    assert_eq!(client.pipeline(&["SET k v", "EXEC"]), ["+QUEUED", "[+OK]"]);
    assert_eq!(old.wait().0, Some(0));
    let new = take_master(&mut nodes);
    assert_eq!(events, [(); 3].map(|()| switch(&old, &new)));
    assert_eq!(command(&new, "GET k"), "v");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_crashed_master_is_replaced_and_a_new_node_does_not_take_the_role() {
    let mut nodes = cluster();
    let old = take_master(&mut nodes);
    let mut subscriber = subscribe(&nodes[0]);
    old.signal("KILL");
    let new = take_master(&mut nodes);
    assert_eq!(subscriber.reply(), switch(&old, &new));
    let replicas = instances(&new, "SENTINEL REPLICAS mymaster");
    assert!(replicas.iter().any(|it| it["name"] == old.main && it["flags"] == "s_down,slave,disconnected"));

    let (master, joined) = (new.main.clone(), Node::start(&["0", &new.main, "--sentinel-port", "0"]));
    nodes.extend([joined, new]);
    assert_eq!(take_master(&mut nodes).main, master);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_frozen_master_is_replaced_and_does_not_take_the_role_back() {
    let mut nodes = cluster();
    let old = take_master(&mut nodes);
    old.signal("STOP");
    let new = take_master(&mut nodes);
    let master = new.main.clone();
    old.signal("CONT");
    nodes.extend([old, new]);
    assert_eq!(take_master(&mut nodes).main, master);
}

#[test]
fn a_member_without_a_sentinel_port_replaces_a_master_that_leaves() {
    let old = Node::start(&["0", "--sentinel-port", "0", "--node-id", "old"]);
    let mut subscriber = subscribe(&old);
    let new = Node::start(&["0", &old.main]);
    until("a live replica", || instances(&old, "SENTINEL REPLICAS mymaster").pop().filter(|it| it["flags"] == "slave"));
    assert_eq!(ask(&old, "SENTINEL SENTINELS mymaster"), "[]");
    assert!(old.http("POST", "/v1/members/old/leave").0 < 300);
    assert_eq!(subscriber.reply(), switch(&old, &new));
}

#[test]
fn each_port_has_one_role_before_and_after_a_failover() {
    for (mode, cluster_reply) in [("lww", ":15495"), ("strong", "-ERR This instance has cluster support disabled")] {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let start = |index: usize, seeds: &[&str]| {
            let dir = dirs[index].path().to_str().unwrap();
            let options = ["--mode", mode, "--data-dir", dir, "--sentinel-port", "0", "--replica-port", "0"];
            Node::start(&[&["0"], seeds, &options].concat())
        };
        let first = start(0, &[]);
        until("the first node is ready", || (first.http("GET", "/health/ready").0 == 200).then_some(()));
        let second = start(1, &[&first.main]);
        for (master, replica) in [(&first, &second), (&second, &first)] {
            let (host, port) = replica.replica.split_once(':').unwrap();
            let role = format!("[master :0 [[{host} {port} 0]]]");
            until("the master counts the replica", || (command(master, "ROLE") == role).then_some(()));
            assert!(command(master, "INFO replication").contains("role:master\r\nconnected_slaves:1\r\nslave0:"));
            for sentinel in [master, replica] {
                let listed = || instances(sentinel, "SENTINEL REPLICAS mymaster").pop();
                until("it is listed", || listed().filter(|it| it["name"] == replica.replica && it["flags"] == "slave"));
            }
            let mut reader = Client::of(&replica.replica);
            assert_eq!(reader.ask("ROLE"), format!("[slave {} connected :0]", master.main.replace(':', " :")));
            assert!(reader.ask("INFO").contains(&format!("role:slave\r\nmaster_host:{host}\r\n")));
            assert!(reader.ask("HELLO 2").contains(" role replica "));
            assert!(command(replica, "ROLE").starts_with("[master"));

            let mut writer = Client::of(&master.main);
            assert_eq!(writer.pipeline(&["SET a 1", "WAIT 1 0", "CLUSTER KEYSLOT a"]), ["+OK", ":1", cluster_reply]);
            assert_eq!(ask(replica, "SENTINEL FAILOVER mymaster"), "+OK");
            assert_eq!((writer.reply(), reader.ask("GET a")), (String::new(), "1".into()));
            assert_eq!(ask(master, GET_MASTER), format!("[{}]", address(replica)));
        }
    }
}

#[test]
fn a_node_that_has_not_reached_its_cluster_names_no_master() {
    let silent_seed = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let node = Node::start(&["0", &silent_seed.local_addr().unwrap().to_string(), "--sentinel-port", "0"]);
    assert_eq!(ask(&node, GET_MASTER), "*-1");
    assert_eq!(instances(&node, "SENTINEL MASTERS")[0]["flags"], "s_down,o_down,master,disconnected");
    assert!(ask(&node, "SENTINEL CKQUORUM mymaster").starts_with("-NOQUORUM"));
}
