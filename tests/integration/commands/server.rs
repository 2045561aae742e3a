//! Commands that libraries use to inspect a server, and what scripts see of it.

use crate::running::{Client, Node, until};

/// Waits until the node knows that every member supports `NO-TOUCH` and monitored scripts.
fn untouched_client(node: &Node) -> Client {
    let mut client = Client::of(&node.main);
    until("the feature is enabled", || (client.ask("CLIENT NO-TOUCH ON") == "+OK").then_some(()));
    client
}

fn check_scripts(nodes: &[Node]) {
    let mut clients: Vec<_> = nodes.iter().map(untouched_client).collect();
    let mut publish = |command: &str, expected: usize| {
        for client in &mut clients {
            let script = format!("EVAL \"return redis.call('{command}', 'news', 1)\" 1 key{expected}");
            if expected == 0 {
                until("nobody is counted", || (client.ask(&script) == ":0").then_some(()));
            }
            assert_eq!(client.ask(&script), format!(":{expected}"));
        }
    };
    publish("publish", 0);
    let mut subscribers = Vec::new();
    for (n, command) in ["SUBSCRIBE news", "PSUBSCRIBE n*", "PSUBSCRIBE *s", "SUBSCRIBE news"].iter().enumerate() {
        subscribers.push(Client::of(&nodes[n % nodes.len()].main));
        subscribers[n].ask(command);
        publish("publish", n + 1);
    }
    let mut shard = Client::of(&nodes[0].main);
    shard.ask("SSUBSCRIBE news");
    publish("spublish", 1);
    subscribers.clear();
    publish("publish", 0);

    for (node, client) in nodes.iter().zip(&mut clients) {
        let mut monitor = Client::of(&node.main);
        assert_eq!(monitor.ask("MONITOR"), "+OK");
        for keys in ["a a", "b c", "d e"] {
            client.ask(&format!("EVAL \"redis.call('set', KEYS[1], 1) redis.call('get', KEYS[2])\" 2 {keys}"));
            let lines = [(); 3].map(|()| monitor.reply());
            assert!(lines[1].ends_with(&format!("[0 lua] \"set\" \"{}\" \"1\"", &keys[..1])), "{lines:?}");
            assert!(lines[2].ends_with(&format!("[0 lua] \"get\" \"{}\"", &keys[2..])), "{lines:?}");
        }
        let info = client.ask("EVAL \"return redis.call('info')\" 0");
        assert!(
            ["redis_version:7.4", "role:master", "used_memory:"].iter().all(|field| info.contains(field)),
            "{info}"
        );
        assert_eq!(client.pipeline(&["GET a", "MGET a b absent", "HGET h f"]), ["1", "[1 1 $-1]", "$-1"]);
    }
}

#[test]
fn scripts_see_the_subscribers_and_monitors_of_one_node() {
    check_scripts(&[Node::start(&["0", "--threads", "2"])]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn scripts_see_the_subscribers_and_monitors_of_a_cluster() {
    check_scripts(&Node::cluster(3));
}

#[test]
fn untouched_reads_do_not_protect_a_key_from_eviction() {
    let node = Node::start(&["0", "--threads", "1", "--max-memory", "2mb", "--eviction", "lru"]);
    let (mut client, mut untouched) = (Client::of(&node.main), untouched_client(&node));
    let value = "v".repeat(4_000);
    client.pipeline(&["SET used 1", "SET ignored 1", "HSET hash f 1", "SET scripted 1"]);
    for n in 0..2_500 {
        client.pipeline(&[&format!("SET {n} {value}"), "GET used"]);
        if n % 10 == 0 {
            untouched.pipeline(&["GET ignored", "HGET hash f", "EVAL \"redis.call('get', KEYS[1])\" 1 scripted"]);
        }
    }
    assert_eq!(client.pipeline(&["EXISTS used", "EXISTS ignored hash scripted"]), [":1", ":0"]);
}

#[test]
fn a_node_describes_and_maintains_itself() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = Node::start(&["0", "--threads", "1", "--data-dir", &directory.path().display().to_string()]);
    let mut client = untouched_client(&node);
    let modules = "[[name ReJSON ver :80800 path  args []] [name bf ver :80800 path  args []] \
                   [name search ver :80800 path  args []]]";
    let commands = ["SET k v", "MODULE LIST", "MEMORY PURGE", r#"CLIENT SETNAME "a\"b\\c""#];
    assert_eq!(client.pipeline(&commands), ["+OK", modules, "+OK", "+OK"]);
    let line = client.ask("CLIENT LIST");
    assert!(line.contains(r#" name=a"b\c "#) && line.contains(" flags=T "), "{line}");
    assert!(client.ask("MEMORY DOCTOR").starts_with("This node stores"));
    assert!(client.ask("MODULE LOAD x").contains("FUNCTION LOAD"));
    assert_eq!(client.ask("BGREWRITEAOF"), "+Background append only file rewriting started");
    until("a snapshot is written", || {
        let mut files = std::fs::read_dir(directory.path()).ok()?.flatten();
        files.find(|file| file.file_name().to_string_lossy().starts_with("data-"))
    });
}
