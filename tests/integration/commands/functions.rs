//! Function libraries: replication, persistence, transactions, library state, rights and import.

use serde_json::json;

use crate::running::cli::{cli, cli_with, stdout_of};
use crate::running::{Client, Node, until};
use crate::strong;

const APPEND: &str = "redis.register_function('append', function(keys, args)
    for _, key in ipairs(keys) do redis.call('append', key, args[1]) end
    return redis.call('append', args[2], args[1])
end)";
const NOT_FOUND: &str = "-ERR Function not found";

fn source(library: &str, code: &str) -> String {
    format!("#!lua name={library}\n{code}")
}

fn load(library: &str, code: &str) -> String {
    format!("FUNCTION LOAD REPLACE {:?}", source(library, code))
}

/// Code for a function `f` with this result.
fn returning(result: u32) -> String {
    format!("redis.register_function('f', function() return {result} end)")
}

/// Connects and loads a library, once the members know each other's features.
fn loaded(node: &Node, library: &str, code: &str) -> Client {
    let mut client = Client::of(&node.main);
    until("the library loads", || (client.ask(&load(library, code)) == library).then_some(()));
    client
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_library_loaded_through_one_node_runs_through_all_on_any_keys() {
    let nodes = Node::cluster(3);
    let mut first = loaded(&nodes[0], "logs", APPEND);
    for ((node, level), length) in nodes.iter().zip(["one", "quorum", "all"]).zip([":1", ":2", ":3"]) {
        let replies = Client::at(&node.main, level).pipeline(&["SELECT 2", "FCALL APPEND 3 a b c x other", "STRLEN b"]);
        assert_eq!(replies, ["+OK", length, length]);
    }
    assert_eq!(first.ask("EXISTS a other"), ":0");
    assert_eq!(Client::of(&nodes[1].main).ask("FUNCTION DELETE logs"), "+OK");
    for node in &nodes {
        assert_eq!(Client::of(&node.main).pipeline(&["FCALL append 0 x k", "FUNCTION LIST"]), [NOT_FOUND, "[]"]);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_function_writes_a_strong_keyspace() {
    let (_directories, nodes) = strong::events::cluster(3);
    strong::commands::create(&nodes[0], "s", json!({ "prefix": "s:", "shards": 1 }));
    loaded(&nodes[0], "logs", APPEND);
    let mut client = Client::of(&nodes[2].main);
    until("a leader", || (client.ask("SET s:a 0") == "+OK").then_some(()));
    let replies = client.pipeline(&["FCALL append 1 s:a x s:b", "FCALL append 0 y s:b", "MGET s:a s:b"]);
    assert_eq!(replies, [":1", ":2", "[0x xy]"]);
    assert!(client.ask("FCALL append 1 s:a x other").starts_with("-CROSSSLOT"));
}

#[test]
fn changes_keep_their_order_with_calls_and_wait_for_the_transaction() {
    let nodes = Node::cluster(3);
    let (mut client, mut other) = (loaded(&nodes[0], "l", &returning(1)), Client::of(&nodes[1].main));
    let [two, three] = [2, 3].map(|result| load("l", &returning(result)));
    let call = "FCALL f 1 k";
    assert_eq!(client.pipeline(&[call, &two, call]), [":1", "l", ":2"]);
    let replies = client.pipeline(&["MULTI", call, &three, call, "FUNCTION FLUSH", call, &two, "EXEC"]);
    assert_eq!(replies[7], format!("[:2 l :3 +OK {NOT_FOUND} l]"));

    assert_eq!(client.pipeline(&["WATCH k", "SET k 1", "MULTI", &three, call, "EXEC"])[5], "*-1");
    assert_eq!([client.ask(call), other.ask(call)], [":2", ":2"]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn every_primary_accepts_a_change_that_a_cluster_client_sends_to_all() {
    let nodes = Node::cluster(3);
    loaded(&nodes[0], "logs", APPEND);
    let mut clients: Vec<_> = nodes.iter().map(|node| Client::of(&node.main)).collect();
    for (command, reply, error) in [
        (format!("FUNCTION LOAD {:?}", source("l", &returning(1))), "l", "-ERR Library 'l' already exists"),
        ("FUNCTION DELETE l".into(), "+OK", "-ERR Library not found"),
    ] {
        for expected in [reply, error] {
            for client in &mut clients {
                client.send(&[&command]);
            }
            assert_eq!(clients.iter_mut().map(Client::reply).collect::<Vec<_>>(), [expected; 3]);
        }
    }
}

#[test]
fn libraries_survive_a_crash_and_reach_a_new_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let args = ["0", "--data-dir", directory.path().to_str().expect("a UTF-8 path")];
    let mut node = Node::start(&args);
    assert_eq!(loaded(&node, "l", &returning(7)).ask("FLUSHALL"), "+OK");
    node.signal("KILL");
    node.wait();
    let node = Node::start(&args);
    assert_eq!(Client::of(&node.main).ask("FCALL f 0"), ":7");
    let joined = Node::start(&["0", &node.main]);
    until("the new node has the library", || (Client::of(&joined.main).ask("FCALL f 0") == ":7").then_some(()));
}

#[test]
fn every_call_starts_with_the_state_that_the_top_level_left() {
    let node = Node::start(&["0", "--threads", "1", "--script-time-limit", "5s"]);
    let code = "local count, nested = 10, {list = {2, 1}}
        local function increment() count = count + 1 return count end
        redis.register_function('read', function() return {count, nested.list, tostring(nested.extra)} end)
        redis.register_function('identify', function() return tostring(nested) end)
        redis.register_function('change', function(_, args) return loadstring(args[1])(increment, nested) end)";
    let mut client = loaded(&node, "l", code);
    let identity = client.ask("FCALL identify 0");
    assert_eq!(client.ask("FCALL change 0 \"local increment = ... return {increment(), increment()}\""), "[:11 :12]");
    assert_eq!(client.ask("FCALL identify 0"), identity, "the top level has not run again");
    for (change, reply) in [
        ("increment() error('failed')", "failed"),
        ("increment() t.extra = 1 while true do end", "time limit"),
        ("t.list[1] = 5 return t.list", "[:5 :1]"),
        ("table.sort(t.list) return t.list", "[:1 :2]"),
        ("table.insert(t.list, 3) return t.list", "[:2 :1 :3]"),
        ("return table.remove(t.list)", ":1"),
        ("return rawset(t, 'extra', 4).extra", ":4"),
        ("return setmetatable(t, {__index = function() return 6 end}).extra", ":6"),
        ("redis.call = nil", "readonly"),
    ] {
        let got = client.ask(&format!("FCALL change 0 \"local increment, t = ... {change}\""));
        assert!(got.contains(reply), "{change}: {got}");
        assert_eq!(client.ask("FCALL read 0"), "[:10 [:2 :1] nil]", "{change}");
    }
    let replies = client.pipeline(&["EVAL \"return 1\" 0 secret", "FCALL change 0 \"return ARGV\""]);
    assert!(replies[1].contains("nonexistent global variable 'ARGV'"), "{replies:?}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_long_function_is_shown_and_killed_through_another_node() {
    let nodes = Node::cluster_with(3, &["--script-time-limit", "5m"]);
    let code = "redis.register_function('spin', function(keys) redis.call('set', keys[1], 1) while true do end end)";
    let (mut client, mut other) = (loaded(&nodes[0], "l", code), Client::of(&nodes[1].main));
    client.send(&["FCALL spin 1 k arg"]);
    until("the call is shown", || other.ask("FUNCTION STATS").contains("[fcall spin 1 k arg]").then_some(()));
    assert!(other.ask("SCRIPT KILL").starts_with("-NOTBUSY"));
    until("the call is killed", || (other.ask("FUNCTION KILL") == "+OK").then_some(()));
    assert!(client.reply().contains("FUNCTION KILL"));
    assert_eq!(client.ask("EXISTS k"), ":0");
}

#[test]
fn a_function_has_its_callers_rights_and_only_a_writer_of_all_keys_changes_it() {
    let entry = |args: &[&[u8]]| stdout_of(&cli_with("user", args, b"secret\n"));
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("users");
    let users = entry(&[b"shop", b"--right", b"write", b"--keys", b"shop:"]) + &entry(&[b"all", b"--right", b"write"]);
    std::fs::write(&file, users).expect("the file is written");
    let node = Node::start(&["0", "--users-file", file.to_str().expect("a UTF-8 path")]);
    let mut client = Client::of(&node.main);
    assert_eq!(
        client.pipeline(&["AUTH all secret", &load("logs", APPEND), "AUTH shop secret"]),
        ["+OK", "logs", "+OK"]
    );
    for command in ["FCALL append 0 x other", "FUNCTION FLUSH", "FUNCTION DELETE logs", "FUNCTION KILL", &load("l", "")]
    {
        assert!(client.ask(command).contains("NOPERM"), "{command}");
    }
    assert_eq!(client.ask("FCALL append 1 shop:a x shop:b"), ":1");
}

#[test]
fn an_export_of_all_keys_includes_the_libraries() {
    let node = Node::start(&["0"]);
    let mut client = loaded(&node, "logs", APPEND);
    assert_eq!(
        client.ask(r##"FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() end) --\xff""##),
        "l"
    );
    let before = client.ask("FUNCTION DUMP");
    for format in ["json", "resp"] {
        let file = cli(&node.main, &format!("export - --format {format}")).stdout;
        assert_eq!(client.ask("FUNCTION FLUSH"), "+OK");
        assert_eq!(cli_with(&node.main, &[b"import", b"-"], &file).status.code(), Some(0), "{format}");
        assert_eq!(client.ask("FUNCTION DUMP"), before, "{format}");
    }
    assert!(cli(&node.main, "export - --pattern a*").stdout.is_empty());
}

#[test]
fn an_rdb_file_brings_its_libraries_and_names_those_that_fail() {
    let nodes = Node::cluster(3);
    loaded(&nodes[0], "l", &returning(1));
    let mut file = b"REDIS0011".to_vec();
    for source in [source("broken", "("), source("l", &returning(2))] {
        file.extend([245, 0x40, source.len() as u8].into_iter().chain(source.bytes()));
    }
    file.extend(b"\0\x01k\x01v\xff\0\0\0\0\0\0\0\0");
    let output = cli_with(&nodes[1].main, &[b"import", b"-"], &file);
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(message.contains("function library broken: ERR Error compiling function"), "{message}");
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(Client::at(&nodes[2].main, "all").pipeline(&["FCALL f 0", "GET k"]), [":2", "v"]);
}
