//! JSON documents and Bloom filters as keys, in files and at their limits. The families `json_documents` and `bloom` of
//! `tests/clients/differential_types.py` compare the commands with Redis.

use std::path::Path;

use serde_json::json;

use crate::running::Node;
use crate::running::cli::{cli, cli_with};
use crate::running::resp::{Client, command};

const READS: [(&str, &str); 7] = [
    ("JSON.GET small", r#"{"z":1,"a":[1.0,2.5,-300],"s":"é\n","n":[null,true,[0.1],[7,70000]]}"#),
    ("JSON.GET large $.rows[299].id $.k250", r#"{"$.rows[299].id":[300],"$.k250":[250]}"#),
    ("JSON.OBJLEN large", ":301"),
    ("JSON.GET nothing", "null"),
    ("BF.MEXISTS seen 0 150 299 other", "[:1 :1 :1 :0]"),
    ("BF.INFO seen FILTERS", "[:3]"),
    ("BF.CARD seen", ":300"),
];

fn start(dir: &Path) -> Node {
    Node::start(&["0", "--fsync", "always", "--data-dir", dir.to_str().expect("a UTF-8 path")])
}

fn join(separator: &str, part: fn(usize) -> String) -> String {
    (0..300).map(part).collect::<Vec<_>>().join(separator)
}

fn fill(node: &Node) {
    let (rows, fields) = (join(",", |n| format!(r#"{{"id":{n}}}"#)), join(",", |n| format!(r#""k{n}":{n}"#)));
    for write in [
        &format!("JSON.SET small $ '{}'", READS[0].1),
        &format!(r#"JSON.SET large $ '{{"rows":[{rows}],{fields}}}'"#),
        "JSON.NUMINCRBY large $.rows[299].id 1",
        "JSON.SET nothing $ null",
        &format!("BF.INSERT seen CAPACITY 50 ERROR 0.0001 ITEMS {}", join(" ", |n| n.to_string())),
    ] {
        assert!(!command(node, write).starts_with('-'), "{write}");
    }
}

#[track_caller]
pub(crate) fn assert_filled(node: &Node) {
    assert_eq!(Client::of(&node.main).pipeline(&READS.map(|(read, _)| read)), READS.map(|(_, reply)| reply));
}

#[test]
fn both_are_ordinary_keys_on_every_node() {
    let nodes = Node::cluster(3);
    let mut clients: Vec<_> = nodes.iter().map(|node| Client::at(&node.main, "all")).collect();
    let steps = [
        (r#"JSON.MSET a $ '{"z":1,"y":2,"x":3}' b $ [1]"#, "+OK"),
        ("JSON.MSET b $[0] 2 absent $.x 1", "-ERR new objects must be created at the root"),
        ("BF.ADD f item", ":1"),
        ("JSON.MGET a b f absent $.*", "[[1,2,3] [1] $-1 $-1]"),
        ("EXPIRE b 1000", ":1"),
        ("JSON.SET b $ [3]", "+OK"),
        ("PERSIST b", ":1"),
        ("COPY a c", ":1"),
        ("JSON.DEL c $.z", ":1"),
        ("JSON.OBJKEYS c", "[y x]"),
        ("RENAME f g", "+OK"),
        ("EVAL \"redis.call('JSON.NUMINCRBY', 'a', '.z', 1) return redis.call('BF.ADD', 'g', 'item')\" 0", ":0"),
        ("JSON.GET a .z", "2"),
        ("TYPE a", "+ReJSON-RL"),
        ("TYPE g", "+MBbloom--"),
        ("JSON.GET g", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("COMMAND LIST FILTERBY MODULE bf", "bf.reserve"),
        ("TS.ADD series 1 1", "module is unsupported"),
    ];
    for (step, (command, expected)) in steps.into_iter().enumerate() {
        let reply = clients[step % 3].ask(command);
        assert!(reply == expected || step >= steps.len() - 2 && reply.contains(expected), "{command}: {reply}");
    }
    assert_eq!(nodes[0].json("/v1/inspect?key=c")["rows"], json!([[r#"{"y":2,"x":3}"#]]));
    assert_eq!(nodes[0].json("/v1/inspect?key=g")["rows"][0], json!(["Capacity", "100"]));
}

#[test]
fn a_refused_command_changes_nothing() {
    let node = Node::start(&["0", "--max-memory", "4mb", "--eviction", "none"]);
    let mut client = Client::of(&node.main);
    let text = format!(r#"[1,{},"{}",[{}]]"#, i64::MAX, "a".repeat(50_000), join(",", |_| "0".into()));
    assert_eq!(client.ask(&format!("JSON.SET doc $ '{text}'")), "+OK");
    let (deep, large) = ("[".repeat(256) + &"]".repeat(256), format!("'\"{}\"'", "x".repeat(50_000)));
    let members = Vec::from_iter((0..3_000).map(|n| format!(r#""{n}":0"#))).join(",");
    for (request, error) in [
        ("JSON.NUMINCRBY doc $[*] 1".to_owned(), "numeric overflow"),
        (format!("JSON.SET doc $[0] {deep}"), "recursion limit"),
        (format!("JSON.SET doc $[3][*] {large}"), "OOM"),
        (format!("JSON.MSET doc $[0] 5 doc $[3][*] {large}"), "OOM"),
        ("JSON.DEL doc \"$[?(@ =~ '(a{99}){99}b')]\"".to_owned(), "would take too long"),
        (format!("JSON.DEL doc \"$[?(@ =~ '{}(?:a{{999}}){{99}}')]\"", "()".repeat(999)), "too large"),
        (format!("JSON.MERGE doc $[3][*] {large}"), "would take too long"),
        (
            format!("JSON.MERGE doc $ '{}{{{members}}}{}'", r#"{"a":"#.repeat(250), "}".repeat(250)),
            "would take too long",
        ),
        (format!("JSON.DEL doc \"$[?(@ =~ '(?i)[{}a]')]\"", "a-z&&".repeat(200)), "would take too long"),
        (format!("BF.INSERT filter CAPACITY 30 EXPANSION 1 ITEMS {}", "a ".repeat(30_000)), "too many items"),
        (format!("JSON.DEL doc $[{}][*]", join(",", |_| "3,3".into())), "too many values"),
        (format!("JSON.DEL doc $[?{}@{}]", "(".repeat(99), ")".repeat(99)), "nest at most"),
        ("JSON.SET doc $ '{1}'".to_owned(), "key must be a string at line 1 column 2"),
        ("BF.RESERVE filter 0.01 1073741825".to_owned(), "capacity must be in the range"),
    ] {
        let reply = client.ask(&request);
        assert!(reply.contains(error), "{error}: {reply:.200}");
        assert!(client.ask("JSON.GET doc") == text, "{error}");
    }
    assert_eq!(client.ask(&format!("JSON.SET deep $ {deep}")), "+OK");
    assert_eq!(client.ask("EVAL \"return #redis.call('JSON.TYPE', 'deep', '$..*')\" 0"), ":255");
    assert_eq!(client.pipeline(&["BF.RESERVE filter 0.01 1073741824", "BF.ADD filter a"]), ["+OK", ":1"]);
    assert!(client.ask("DUMP filter").contains("cannot be serialized"));
}

#[test]
fn both_survive_every_export_format_and_a_backup() {
    let (node, copy, dir) = (Node::start(&["0"]), Node::start(&["0"]), tempfile::tempdir().unwrap());
    fill(&node);
    for options in ["", "--format resp", "--format rdb"] {
        let export = cli(&node.main, &format!("export - {options}"));
        assert_eq!(command(&copy, "FLUSHALL"), "+OK");
        assert!(cli_with(&copy.main, &[b"import", b"-"], &export.stdout).status.success(), "{options}");
        assert_filled(&copy);
    }
    let refused = cli(&node.main, "export - --format rdb --target valkey");
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("\"seen\" is a Bloom"));

    let backup = dir.path().join("backup");
    assert!(cli(&node.main, &format!("backup {}", backup.display())).status.success());
    assert_eq!(std::fs::read(backup.join("manifest")).unwrap()[8], 6, "the format");
    assert_eq!(command(&copy, "FLUSHALL"), "+OK");
    assert!(cli(&copy.main, &format!("restore {}", backup.display())).status.success());
    assert_filled(&copy);
}

#[test]
fn the_stored_format_stays_readable() {
    let dir = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir("tests/data/json-and-bloom/data-dir").unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), dir.path().join(file.file_name())).unwrap();
    }
    assert_filled(&start(dir.path()));
}

#[test]
fn the_keys_of_redis_are_imported() {
    let node = Node::start(&["0"]);
    assert!(cli(&node.main, "import tests/data/json-and-bloom/redis-8.8.rdb").status.success());
    assert_filled(&node);
}
