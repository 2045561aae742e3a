//! Arrays as keys, in files and at their limits. `tests/clients/families/array.py` compares the commands with Redis.

use std::path::Path;

use serde_json::json;

use crate::running::cli::{cli, cli_with};
use crate::running::resp::{Client, command};
use crate::running::{Node, until};

const LAST: u64 = u64::MAX - 1;
const READS: [&str; 4] = ["ARSCAN sparse 0 9000000000000", "ARLASTITEMS ring 9", "ARNEXT ring", "AROP large 0 999 SUM"];
const EXPECTED: [&str; 4] = ["[[:0 a] [:5000000000000 2.5]]", "[b c d]", ":1", "499500"];

fn start(dir: &Path) -> Node {
    Node::start(&["0", "--fsync", "always", "--data-dir", dir.to_str().expect("a UTF-8 path")])
}

fn fill(node: &Node) {
    let numbers = (0..1000).map(|n| n.to_string()).collect::<Vec<_>>().join(" ");
    let writes = ["ARMSET sparse 0 a 5000000000000 2.5", "ARRING ring 3 a b c d", &format!("ARSET large 0 {numbers}")];
    assert_eq!(Client::of(&node.main).pipeline(&writes), [":2", ":0", ":1000"]);
}

#[track_caller]
pub(crate) fn assert_filled(node: &Node) {
    assert_eq!(Client::of(&node.main).pipeline(&READS), EXPECTED);
}

/// The format version in the header of a file.
fn format_of(file: &Path) -> u8 {
    std::fs::read(file).expect("the file exists")[8]
}

#[test]
fn an_array_is_an_ordinary_key_on_every_node() {
    let nodes = Node::cluster(3);
    for node in &nodes {
        let is_allowed = || command(node, "EVAL \"return redis.call('ARSET', 'x', 0, 1)\" 0").starts_with(':');
        until("every member is known to have arrays", || is_allowed().then_some(()));
    }
    let mut clients: Vec<_> = nodes.iter().map(|node| Client::at(&node.main, "all")).collect();
    let steps = [
        ("DEL x", ":1"),
        ("ARINSERT a x y", ":1"),
        ("EXPIRE a 1000", ":1"),
        ("COPY a b", ":1"),
        ("RENAME a c", "+OK"),
        ("ARINSERT c z", ":2"),
        ("PERSIST c", ":1"),
        ("ARGETRANGE b 2 0", "[$-1 y x]"),
        ("TYPE b", "+array"),
        ("OBJECT ENCODING b", "sliced-array"),
        ("ARDELRANGE b 0 9", ":2"),
        ("KEYS *", "[c]"),
    ];
    for (step, (command, reply)) in steps.into_iter().enumerate() {
        assert_eq!(clients[step % 3].ask(command), reply, "{command}");
    }
}

#[test]
fn huge_indices_are_cheap_and_costly_requests_are_refused() {
    let node = Node::start(&["0"]);
    let mut client = Client::of(&node.main);
    assert_eq!(client.ask(&format!("ARMSET a 7 low {LAST} high")), ":2");
    assert!(client.ask("MEMORY USAGE a")[1..].parse::<u32>().unwrap() < 200);
    assert_eq!(client.ask(&format!("AROP a {LAST} 0 USED")), ":2");
    assert_eq!(client.ask("ARLEN a"), u64::MAX.to_string());
    let script = "EVAL \"redis.setresp(3) return redis.call('ARLEN', 'a').big_number\" 0";
    assert_eq!(client.ask(script), u64::MAX.to_string());
    assert_eq!(node.json("/v1/inspect?key=a")["rows"], json!([["7", "low"], [LAST.to_string(), "high"]]));
    assert_eq!(client.ask(&format!("ARSET a 8 {}", "v".repeat(50_000))), ":1");
    let globs = format!(" GLOB *{}w", "v".repeat(1000)).repeat(20);
    for (request, error) in [
        ("ARGETRANGE a 0 1000000".to_owned(), "range exceeds maximum"),
        (format!("ARGREP a 8 8{globs}"), "would take too long"),
        (format!("ARGREP a - +{}", " EXACT v".repeat(251)), "too many predicates"),
        ("ARGREP a - + RE v+".to_owned(), "use GLOB"),
    ] {
        assert!(client.ask(&request).contains(error), "{error}");
    }
}

#[test]
fn arrays_survive_every_export_format() {
    let (node, copy) = (Node::start(&["0"]), Node::start(&["0"]));
    fill(&node);
    for options in ["", "--format resp", "--format rdb"] {
        let export = cli(&node.main, &format!("export - {options}"));
        let messages = String::from_utf8_lossy(&export.stderr);
        assert_eq!(messages.ends_with("the file loads in Redis 8\n"), options.ends_with("rdb"), "{messages}");
        assert_eq!(command(&copy, "FLUSHALL"), "+OK");
        assert!(cli_with(&copy.main, &[b"import", b"-"], &export.stdout).status.success(), "{options}");
        assert_filled(&copy);
    }
    let refused = cli(&node.main, "export - --format rdb --target valkey --pattern ring");
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("\"ring\" is an array"));
}

#[test]
fn only_directories_and_backups_with_arrays_get_the_format_that_older_releases_refuse() {
    let dir = tempfile::tempdir().unwrap();
    let (data, node_file) = (dir.path().join("data"), dir.path().join("data/node"));
    let backup = |node: &Node, name: &str| {
        assert!(cli(&node.main, &format!("backup {}", dir.path().join(name).display())).status.success());
        format_of(&dir.path().join(name).join("manifest"))
    };
    let node = start(&data);
    assert_eq!(command(&node, "SADD set a"), ":1");
    assert_eq!([format_of(&node_file), backup(&node, "before")], [4, 4]);
    fill(&node);
    assert_eq!([format_of(&node_file), backup(&node, "after")], [6, 6]);
    drop(node);
    assert_filled(&start(&data));
    assert_eq!(format_of(&node_file), 6);

    let copy = Node::start(&["0"]);
    assert!(cli(&copy.main, &format!("restore {}", dir.path().join("after").display())).status.success());
    assert_filled(&copy);
}

#[test]
fn the_stored_format_stays_readable() {
    let dir = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir("tests/data/arrays/data-dir").unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), dir.path().join(file.file_name())).unwrap();
    }
    assert_filled(&start(dir.path()));
}

#[test]
fn the_arrays_of_redis_are_imported() {
    let node = Node::start(&["0"]);
    assert!(cli(&node.main, "import tests/data/arrays/redis-8.8.rdb").status.success());
    assert_filled(&node);
}
