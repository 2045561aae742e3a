//! Values of several megabytes: their limit, renames without a transfer, and backups in parts.
//! `tests/experiments/memory_bounds.py` measures the memory.

use bytes::Bytes;

use crate::running::cli::cli;
use crate::running::{Client, Node, command, until};

/// Ten megabytes, in 1,000 elements of each kind of collection. `{}` stands for the element and `#` for its number.
const FILLS: [&str; 5] = ["RPUSH list {}", "SADD set {}", "HSET hash # {}", "ZADD zset # {}", "XADD stream #-1 f {}"];

fn fill(client: &mut Client, template: &str) {
    let line = |n: usize| template.replace('#', &n.to_string()).replace("{}", &format!("{n:010000}"));
    let replies = client.pipeline(&Vec::from_iter(Vec::from_iter((0..1_000).map(line)).iter().map(String::as_str)));
    assert!(!replies.iter().any(|reply| reply.starts_with('-')), "{template}");
}

fn call(client: &mut Client, words: &[&[u8]]) -> String {
    client.call(&[words.iter().map(|word| Bytes::copy_from_slice(word)).collect()]).remove(0).to_string()
}

fn strong_node(directory: &tempfile::TempDir, name: &str) -> Node {
    let node = Node::start(&["0", "--mode", "strong", "--data-dir", &format!("{}/{name}", directory.path().display())]);
    until("the shard", || (command(&node, "EXISTS k") == ":0").then_some(()));
    node
}

#[test]
fn a_value_above_the_limit_gets_an_error_and_the_connection_stays_open() {
    let node = Node::start(&["0", "--max-value-size", "64kb"]);
    let (mut client, large) = (Client::of(&node.main), vec![b'v'; 1 << 20]);
    let error = "-ERR a value may have at most 65536 bytes (--max-value-size), nothing was done";
    assert_eq!(call(&mut client, &[b"MSET", b"a", &large, b"b", b"1"]), error);
    assert_eq!(client.ask("MULTI"), "+OK");
    assert_eq!(call(&mut client, &[b"HSET", b"a", b"field", &large]), error);
    assert!(client.ask("EXEC").starts_with("-EXECABORT"));
    assert_eq!(client.ask("EXISTS a b"), ":0");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_huge_value_is_renamed_and_copied_across_partitions_on_every_replica() {
    let nodes = Node::cluster_with(3, &["--threads", "1"]);
    let mut client = Client::at(&nodes[0].main, "all");
    fill(&mut client, FILLS[0]);
    let steps = [
        ("PEXPIREAT list 9999999999999", ":1"),
        ("SET taken 1", "+OK"),
        ("RENAMENX list taken", ":0"),
        ("COPY list taken", ":0"),
        ("RENAME list renamed", "+OK"),
        ("COPY renamed taken REPLACE", ":1"),
        ("MULTI", "+OK"),
        ("RENAME taken older", "+QUEUED"),
        ("RENAME renamed taken", "+QUEUED"),
        ("RPUSH older last", "+QUEUED"),
    ];
    for (line, reply) in &steps {
        assert_eq!(client.ask(line), *reply, "{line}");
    }
    assert!(client.ask("EXEC").contains("1001"));
    for node in &nodes {
        let replies = Client::at(&node.main, "all").pipeline(&[
            "EXISTS list renamed",
            "LLEN taken",
            "LLEN older",
            "PEXPIRETIME older",
        ]);
        assert_eq!(replies, [":0", ":1000", ":1001", ":9999999999999"]);
        until("the replicas", || (node.json("/v1/status")["keys"] == 2).then_some(()));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn large_collections_pass_through_a_backup_and_an_rdb_file_in_parts() {
    let directory = tempfile::tempdir().expect("a directory");
    let [source, restored, imported] = ["source", "restored", "imported"].map(|name| strong_node(&directory, name));
    let mut client = Client::of(&source.main);
    for template in &FILLS {
        fill(&mut client, template);
    }
    client.pipeline(&[
        "COPY hash expiring",
        "HPEXPIREAT expiring 9999999999999 FIELDS 1 7",
        "PEXPIREAT set 9999999999999",
        "SET small 1",
    ]);
    let [backup, file] = ["backup", "dump.rdb"].map(|name| directory.path().join(name).display().to_string());
    let runs = [
        (&source, format!("backup {backup}")),
        (&source, format!("export {file} --format rdb")),
        (&restored, format!("restore {backup}")),
        (&imported, format!("import {file}")),
    ];
    for (node, line) in runs {
        let output = cli(&node.main, &line);
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stderr).contains(" 7 keys"),
            "{line}: {output:?}"
        );
    }
    let reads = [
        "LRANGE list 0 -1",
        "SMEMBERS set",
        "HGETALL hash",
        "ZRANGE zset 0 -1 WITHSCORES",
        "XRANGE stream - +",
        "HPEXPIRETIME expiring FIELDS 2 7 8",
        "PEXPIRETIME set",
    ];
    for node in [&restored, &imported] {
        for read in &reads {
            assert!(Client::of(&node.main).ask(read) == client.ask(read), "{read}");
        }
    }
}

#[test]
fn a_logged_rename_and_swap_survive_a_restart_and_raise_the_format() {
    let directory = tempfile::tempdir().expect("a directory");
    let format = || std::fs::read(directory.path().join("data/node")).expect("the node file")[8];
    let node = strong_node(&directory, "data");
    assert_eq!((command(&node, "SETRANGE a 5000000 x"), format()), (":5000001".into(), 5));
    assert_eq!(Client::of(&node.main).pipeline(&["RENAME a b", "SWAPDB 0 1"]), ["+OK", "+OK"]);
    until("format 7", || (format() == 7).then_some(()));
    drop(node);
    let node = strong_node(&directory, "data");
    let replies = Client::of(&node.main).pipeline(&["DBSIZE", "SELECT 1", "STRLEN b", "DBSIZE"]);
    assert_eq!(replies, [":0", "+OK", ":5000001", ":1"]);
}

#[test]
fn a_command_that_multiplies_its_argument_is_refused_before_it_runs() {
    let node = Node::start(&["0", "--max-memory", "16mb"]);
    let mut client = Client::of(&node.main);
    assert_eq!(client.ask(&format!("JSON.SET list $ [{}1]", "1,".repeat(9_999))), "+OK");
    let reply = call(&mut client, &[b"JSON.SET", b"list", b"$[*]", format!("\"{:03000}\"", 0).as_bytes()]);
    assert!(reply.starts_with("-OOM the command needs more memory"), "{reply}");
    assert!(client.ask("JSON.TYPE list $[0]").contains("integer"));
}
