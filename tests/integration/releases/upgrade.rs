//! Files written by earlier releases are read completely, and nodes of 0.1.0 are refused.
//! `tests/experiments/rolling_upgrade.py` upgrades a running cluster.

use std::net::TcpListener;
use std::process::Command;

use trellis::cluster::membership::{Member, Membership};
use trellis::protocol::native::{Answer, Ask, Hello, Message, PREFACE, PeerHello, encode_payload, frame};

use crate::clients::rust::accept_handshake;
use crate::running::cli::cli;
use crate::running::{Node, patient_options, refused, resp, send_inline, send_raw};

const FIXTURES: &str = "tests/data/0.1.0";
const PARTS: [&str; 2] = ["snapshot", "log"];
const YEAR_2100_MS: u64 = 4_102_444_800_000;
const YEAR_MS: u64 = 365 * 24 * 3_600_000;

/// The keys and values that `generate.py` leaves.
fn contents() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut pairs = vec![(b"counter".to_vec(), b"42".to_vec())];
    for part in PARTS {
        let mut add = |name: &[u8], value| pairs.push(([part.as_bytes(), b":", name].concat(), value));
        add(b"\x00\xff\r\n", (0..=255).collect());
        add(b"empty", Vec::new());
        add(b"expiring", vec![b'e'; 300]);
        add(b"flags", vec![b'f'; 100]);
        for n in 0..20 {
            add(n.to_string().as_bytes(), format!("{n:02}").repeat(300).into_bytes());
        }
    }
    pairs
}

fn number(node: &Node, command: &str) -> u64 {
    let reply = resp::Client::of(&node.main).ask(command);
    reply.trim_start_matches(':').parse().unwrap_or_else(|_| panic!("{command}: {reply}"))
}

pub(crate) fn assert_complete(node: &Node) {
    assert_eq!(number(node, "DBSIZE"), contents().len() as u64);
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(async {
        let client = patient_options().connect([&node.main]).await.expect("the node answers");
        for (key, value) in contents() {
            let found = client.get(key.clone()).await.expect("the node answers");
            assert_eq!(found.as_deref(), Some(&value[..]), "{}", key.escape_ascii());
        }
    });
    for part in PARTS {
        assert_eq!(send_inline(&node.memcached, &format!("mg {part}:flags f t\r\n"), 1), "HD f4294967295 t-1\r\n");
        assert!((YEAR_MS..100 * YEAR_MS).contains(&number(node, &format!("PTTL {part}:expiring"))));
    }
}

#[test]
fn a_data_directory_opens_with_all_its_keys() {
    let copy = tempfile::tempdir().expect("a directory");
    let dir = copy.path().to_str().expect("a UTF-8 path");
    assert!(Command::new("cp").args(["-R", &format!("{FIXTURES}/data-dir/."), dir]).status().expect("cp").success());
    // The second start reads what the first has made of the directory.
    for options in [&["--eviction", "disk", "--max-memory", "2mb"][..], &[]] {
        let node =
            Node::start(&[&["0", "--memcached-port", "0", "--threads", "2", "--data-dir", dir], options].concat());
        assert_eq!(node.json("/v1/status")["node_id"], "fixture");
        assert_complete(&node);
        assert_eq!(PARTS.map(|part| number(&node, &format!("PEXPIRETIME {part}:expiring"))), [YEAR_2100_MS; 2]);
    }
}

#[test]
fn a_backup_and_an_export_load_with_all_their_keys() {
    for (command, file) in [("restore", "backup"), ("import", "export.jsonl")] {
        let node = Node::start(&["0", "--memcached-port", "0"]);
        let output = cli(&node.main, &format!("{command} {FIXTURES}/{file}"));
        assert!(output.status.success(), "{output:?}");
        assert_complete(&node);
    }
}

#[test]
fn raft_files_open_with_their_keys_and_history() {
    let copy = tempfile::tempdir().expect("a directory");
    let dir = copy.path().to_str().expect("a UTF-8 path");
    assert!(Command::new("cp").args(["-R", "tests/data/strong/.", dir]).status().expect("cp").success());
    let node = Node::start(&["0", "--threads", "1", "--data-dir", dir]);
    assert_eq!(number(&node, "LLEN h:l"), 2);
    let head = "36375ee83721dcda988acd10cb5e50f96298c828baa431621687f99fbdb00705";
    assert!(cli(&node.main, &format!("history h:a --verify --head {head}")).status.success());
}

#[test]
fn files_of_0_3_0_open_with_their_users_functions_and_converted_keyspace() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name| format!("{}/{name}", directory.path().display());
    let (copy, password) = (path("copy"), path("password"));
    assert!(Command::new("cp").args(["-R", "tests/data/0.3.0/data-dir", &copy]).status().expect("cp").success());
    std::fs::write(&password, "fixture-password").expect("a file");
    let start = |dir: &str| Node::start(&["0", "--data-dir", dir, "--password-file", &password]);
    let (opened, restored) = (start(&copy), start(&path("empty")));
    let output = cli(&restored.main, &format!("--password-file {password} restore tests/data/0.3.0/backup"));
    assert!(output.status.success(), "{output:?}");
    for node in [opened, restored] {
        assert_eq!(node.json("/v1/keyspaces/queue")["mode"], "strong");
        let replies = resp::Client::of(&node.main).pipeline(&[
            "AUTH worker worker-password",
            "FCALL size 1 queue:jobs",
            "PEXPIRETIME queue:lock",
            "AUTH fixture-password",
            "SELECT 3",
            "HLEN session",
        ]);
        assert_eq!(replies, ["+OK", ":3", &format!(":{YEAR_2100_MS}"), "+OK", "+OK", ":1"]);
    }
}

#[test]
fn files_of_0_4_0_open_in_strong_mode_with_arrays_json_and_bloom_filters() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name| format!("{}/{name}", directory.path().display());
    let start = |name| Node::start(&["0", "--mode", "strong", "--data-dir", &path(name)]);
    assert!(Command::new("cp").args(["-R", "tests/data/0.4.0", &path("copy")]).status().expect("cp").success());
    let nodes = ["copy/format-5", "copy/format-6", "empty"].map(start);
    let output = cli(&nodes[2].main, "restore tests/data/0.4.0/backup");
    assert!(output.status.success(), "{output:?}");
    for node in &nodes {
        let replies =
            resp::Client::of(&node.main).pipeline(&["LLEN jobs", "PEXPIRETIME lock", "SELECT 3", "HLEN session"]);
        assert_eq!(replies, [":2", &format!(":{YEAR_2100_MS}"), "+OK", ":1"]);
        assert_eq!(node.json("/v1/status")["mode"], "strong");
    }
    for node in &nodes[1..] {
        let commands = ["ARLEN slots", "JSON.STRLEN user .name", "BF.EXISTS seen a", "BF.EXISTS seen c"];
        assert_eq!(resp::Client::of(&node.main).pipeline(&commands), [":3", ":3", ":1", ":1"]);
        assert_eq!(cli(&node.main, "json.get user .visits").stdout.trim_ascii(), b"2");
    }
}

/// Accepts a connection and answers the request for the feature table.
fn answer_features(listener: &TcpListener, (status, body): (u16, &str)) {
    let mut wire = accept_handshake(listener);
    if let Some(request) = wire.receive()
        && let Ok(Message::Ask { id, ask: Ask::Admin(b"features") }) = frame::decode(&request)
    {
        wire.send(&Message::Answer { id, answer: Answer::Admin { status, body: body.as_bytes() } });
    }
}

#[test]
fn a_node_of_0_1_0_is_refused_with_the_upgrade_path() {
    let assert_names_path = |text: &[u8]| {
        let text = String::from_utf8_lossy(text);
        assert!(text.contains("upgrade the cluster node by node to 0.2.0 first"), "{text}");
    };
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let old = listener.local_addr().expect("a local address").to_string();

    // The old node opens a link, and then sends a membership without a feature table.
    let node = Node::start(&["0"]);
    let mut membership = Membership::default();
    membership.join(Member::new("old".parse().expect("an ID"), old.clone())).expect("a valid member");
    let membership = encode_payload(&membership);
    let hello = |peer| Message::Hello(Hello { cluster: "trellis", peer });
    for messages in [
        vec![hello(Some(PeerHello { node: "old", incarnation: 1, expects: None }))],
        vec![hello(None), Message::Ask { id: 1, ask: Ask::Membership(&membership) }],
    ] {
        let bytes: Vec<u8> = PREFACE.into_iter().chain(messages.iter().flat_map(frame::to_bytes)).collect();
        assert_names_path(&send_raw(&node.main, bytes));
    }
    assert!(!node.http("GET", "/v1/members").1.contains("\"old\""));

    // The seed runs 0.1.0, or it runs 0.2.0 and has a member of 0.1.0.
    for answer in [(404, "{}"), (200, r#"{"a":[1,127],"b":[1,0]}"#)] {
        // A starting node connects to its seed twice: for the time and for the release.
        let output = std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| answer_features(&listener, answer));
            }
            // The node starts if its seed is late, and this option makes it wait longer.
            refused(&["0", &old, "--max-round-trip", "500ms"])
        });
        assert!(!output.status.success());
        assert_names_path(&output.stderr);
    }
}
