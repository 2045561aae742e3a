//! The files of release 0.5.0 are read completely. `tests/data/0.5.0/generate.sh` has their contents.

use std::process::Command;

use tempfile::TempDir;

use crate::running::cli::{cli, row, stdout_of};
use crate::running::{Client, Node, await_settled, until};

const FIXTURES: &str = "tests/data/0.5.0";
const MODES: [&str; 2] = ["lww", "strong"];

fn start(mode: &str, directory: &TempDir) -> Node {
    let node = Node::start(&["0", "--mode", mode, "--data-dir", directory.path().to_str().expect("a UTF-8 path")]);
    await_settled([&node]);
    node
}

fn assert_keys(node: &Node) {
    let mut client = Client::of(&node.main);
    let items: String = (1..=3000).map(|item| format!(" {item}")).collect();
    assert_eq!(client.ask(&format!("BF.MEXISTS seen{items}")).matches(":1").count(), 3000);

    for (command, reply) in [
        ("DBSIZE", ":6"),
        ("BF.EXISTS seen absent", ":0"),
        ("HMGET item:1 name color price", "[running shoes red 30]"),
        ("HMGET item:2 name color price", "[wool hat blue 10]"),
        ("JSON.GET doc:1", r#"{"v":[1,1]}"#),
        ("JSON.GET doc:2", r#"{"v":[12,9]}"#),
        ("GET lock", "owner"),
        ("SELECT 3", "+OK"),
        ("LRANGE jobs 0 -1", "[a b]"),
    ] {
        assert_eq!(client.ask(command), reply, "{command}");
    }
}

/// Checks what an export does not keep: the exact expiry time and the indexes.
fn assert_expiry_and_indexes(node: &Node) {
    let mut client = Client::of(&node.main);
    assert_eq!(client.ask("PEXPIRETIME lock"), ":4102444800000");

    // The bytes `AAAA` are the float 12.08, so `doc:2` is nearest by distance and `doc:1` by angle.
    for (query, reply) in [
        ("items run NOCONTENT", "[:1 item:1]"),
        ("shop @color:{blue} NOCONTENT", "[:1 item:2]"),
        ("items * NOCONTENT SORTBY price", "[:2 item:2 item:1]"),
        ("docs '*=>[KNN 1 @graph $v]' NOCONTENT PARAMS 2 v AAAAAAAA DIALECT 2", "[:1 doc:2]"),
        ("docs '*=>[KNN 1 @flat $v]' NOCONTENT PARAMS 2 v AAAAAAAA DIALECT 2", "[:1 doc:1]"),
    ] {
        // Indexes are built in the background.
        until(query, || (client.ask(&format!("FT.SEARCH {query}")) == reply).then_some(()));
    }
}

fn assert_large_values(node: &Node) {
    let mut client = Client::of(&node.main);
    assert_eq!(client.pipeline(&["SELECT 5", "DBSIZE", "SELECT 6", "DBSIZE"]), ["+OK", ":0", "+OK", ":2"]);

    for key in ["copied", "renamed"] {
        assert_eq!(client.ask(&format!("GETRANGE {key} 50000 50000")), "x");
        assert_eq!(client.ask(&format!("GETRANGE {key} 4200000 -1")), "y");
    }
}

#[test]
fn data_directories_of_format_7_open_with_their_keys_and_indexes() {
    for mode in MODES {
        let copy = TempDir::new().expect("a directory");
        let source = format!("{FIXTURES}/{mode}/data-dir/.");
        assert!(Command::new("cp").args(["-R", &source]).arg(copy.path()).status().expect("cp").success());

        let report = stdout_of(&cli("disk", &format!("check {}", copy.path().display())));
        assert_eq!(["mode", "format"].map(|label| row(&report, label)[1]), [mode, "7"]);

        // The second start reads what the first has made of the directory.
        for _ in 0..2 {
            let node = start(mode, &copy);
            assert_keys(&node);
            assert_expiry_and_indexes(&node);
            if mode == "strong" {
                assert_large_values(&node);
            }
        }
    }
}

#[test]
fn backups_are_restored_into_either_mode_with_their_keys_and_indexes() {
    for source in MODES {
        for target in MODES {
            let directory = TempDir::new().expect("a directory");
            let node = start(target, &directory);
            let output = cli(&node.main, &format!("restore {FIXTURES}/{source}/backup"));
            assert!(output.status.success(), "{output:?}");

            assert_keys(&node);
            assert_expiry_and_indexes(&node);
        }
    }
}

#[test]
fn exports_are_imported_with_their_keys() {
    for mode in MODES {
        let directory = TempDir::new().expect("a directory");
        let node = start(mode, &directory);
        let output = cli(&node.main, &format!("import {FIXTURES}/{mode}/export.jsonl"));
        assert!(output.status.success(), "{output:?}");

        assert_keys(&node);
        assert_eq!(Client::of(&node.main).ask("PERSIST lock"), ":1");
    }
}
