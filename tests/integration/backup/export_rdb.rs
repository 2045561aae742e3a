//! `export --format rdb`, checked with Trellis's own decoder. `tests/clients/check_export_rdb.py` uses real servers.

use std::process::Output;

use trellis::protocol::rdb::{Key, Reader, Record, Value};

use crate::running::cli::{cli, cli_with};
use crate::running::resp::Client;
use crate::running::{Node, program};

const FAR: i64 = 4_102_444_800_123;

/// Runs a command that must succeed.
#[track_caller]
fn run(node: &Node, line: &str) -> Output {
    let output = cli(&node.main, line);
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    output
}

/// Returns the file and the messages.
#[track_caller]
fn export(node: &Node, options: &str) -> (Vec<u8>, String) {
    let output = run(node, &format!("export - --format rdb {options}"));
    (output.stdout, String::from_utf8(output.stderr).expect("text"))
}

fn keys(file: &[u8]) -> Vec<Key> {
    let mut reader = Reader::new(file).expect("a header");
    let key = |record| if let Record::Key(key) = record { Some(key) } else { None };
    std::iter::from_fn(|| reader.read().expect("a valid file")).filter_map(key).collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn every_type_and_expiry_time_survives_an_export_and_an_import() {
    let (nodes, copy) = (Node::cluster(3), Node::start(&["0"]));
    let mut source = Client::at(&nodes[0].main, "quorum");
    let writes = format!(
        "SET string v PXAT {FAR}|PFADD sketch a b c|RPUSH list a b a|SADD set 3 1|ZADD scores -inf a inf b -0 c|\
         HSET hash a 1 b 2|HPEXPIREAT hash {FAR} FIELDS 1 a|XADD stream 1-1 f v|XADD stream 2-1 g w|\
         XGROUP CREATE stream group 0|XREADGROUP GROUP group consumer STREAMS stream >|XDEL stream 1-1|\
         XGROUP CREATE empty group $ MKSTREAM|PEXPIREAT stream {FAR}|SELECT 15|SET string other|SELECT 0"
    );
    for write in writes.split('|') {
        assert!(!source.ask(write).starts_with('-'), "{write}");
    }
    let reads = "GET string|PEXPIRETIME string|PFCOUNT sketch|LRANGE list 0 -1|SMEMBERS set|\
                 ZRANGE scores 0 -1 WITHSCORES|HGETALL hash|HPEXPIRETIME hash FIELDS 2 a b|XINFO STREAM stream FULL|\
                 XINFO STREAM empty FULL|PEXPIRETIME stream|SELECT 15|GET string|SELECT 0";
    let reads: Vec<_> = reads.split('|').collect();
    for (options, header, servers) in
        [("", "REDIS0011", "Redis 7.4, Redis 8"), ("--target valkey", "VALKEY080", "Valkey 9")]
    {
        let (file, messages) = export(&nodes[1], options);
        assert!(file.starts_with(header.as_bytes()) && keys(&file).len() == 9);
        assert!(messages.ends_with(&format!("the file loads in {servers}\n")), "{messages}");
        assert_eq!(messages.contains("field expiry: 1 (\"hash\")"), options.is_empty(), "{messages}");
        run(&copy, "flushall");
        assert!(cli_with(&copy.main, &[b"import", b"-"], &file).status.success());
        assert_eq!(Client::of(&copy.main).pipeline(&reads), source.pipeline(&reads));
    }
    let (file, messages) = export(&nodes[2], "--pattern s[e]t");
    assert_eq!((keys(&file).len(), messages.lines().count()), (1, 2), "{messages}");
    assert!(messages.ends_with("the file loads in Redis 7.4, Redis 8, Valkey 9\n"), "{messages}");
}

#[test]
fn keys_of_all_keyspaces_are_exported_and_the_rest_is_named() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::start(&["0", "--data-dir", dir.path().to_str().expect("text")]);
    for line in [
        "keyspace create ledger --prefix ledger: --mode strong --history",
        "keyspace create fixed --prefix fixed: --immutable",
        "keyspace create carts --prefix cart: --mode causal",
        "put ledger:1 v",
        "put fixed:1 v",
        "put cart:\x1b old --context=",
        "put cart:\x1b v --context=",
        "put cart:2 v --context=",
        "route put news --channel news",
        "job put mail a --route news --delay 1h",
        "job put mail b --route news --delay 1h",
        "hook put signups --prefix user: --route news",
        "blob put Cargo.toml",
    ] {
        run(&node, line);
    }
    let (file, messages) = export(&node, "");
    assert_eq!(keys(&file).into_iter().map(|key| key.value).collect::<Vec<_>>(), vec![Value::String("v".into()); 4]);
    let omitted: Vec<_> = messages.lines().filter_map(|line| line.strip_prefix("warning: the file omits ")).collect();
    let expected = [
        "jobs: 2",
        "routes: 1",
        "hooks: 1",
        "blobs: 1",
        r#"keyspace rules: 3 ("carts", "fixed", "ledger")"#,
        r#"histories of keyspaces: 1 ("ledger")"#,
        r#"older siblings of causal keys: 1 ("cart:\x1b")"#,
    ];
    assert_eq!(omitted, expected);
}

#[test]
fn a_failed_or_refused_export_keeps_the_earlier_file() {
    let (node, dir) = (Node::start(&["0"]), tempfile::tempdir().expect("a directory"));
    run(&node, "put k v");
    let script = format!(
        "save() {{ \"$0\" {} export file \"$@\"; echo $?; }}; echo old > file; save --target valkey; \
         trap '' XFSZ; ulimit -f 0; save --format rdb; cat file; ls -A",
        node.main
    );
    let binary = assert_cmd::cargo::cargo_bin!("trellis-cli");
    let output = program("sh".as_ref()).current_dir(&dir).args(["-c", &script]).arg(binary).output().expect("a shell");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "2\n1\nold\nfile\n");
}

#[test]
fn an_rdb_file_is_not_written_to_a_terminal() {
    let (node, pty) = (Node::start(&["0"]), nix::pty::openpty(None, None).expect("a terminal"));
    let mut command = program(assert_cmd::cargo::cargo_bin!("trellis-cli"));
    let output = command.args([&node.main, "export", "-", "--format", "rdb"]).stdout(pty.slave).output();
    assert_eq!(output.expect("it starts").status.code(), Some(2));
}
