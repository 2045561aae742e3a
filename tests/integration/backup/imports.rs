//! Import and export of files as users save them.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;

use crate::node::inputs::saved_forms;
use crate::running::cli::{cli, cli_with, stdout_of};
use crate::running::{DEADLINE, Node, program, send_inline};

/// Imports into an empty node and expects these keys, and this error unless it is empty.
#[track_caller]
fn expect_import(node: &Node, file: &[u8], keys: &str, error: &str) {
    assert_eq!(send_inline(&node.main, "FLUSHALL\r\n", 1), "+OK\r\n");
    let output = cli_with(&node.main, &[b"import", b"-"], file);
    let message = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(i32::from(!error.is_empty())), "{message}");
    assert!(message.contains(error) && !message.contains('\x1b'), "{error}: {message}");
    assert_eq!(stdout_of(&cli(&node.main, "keys")).replace('\n', " ").trim_end(), keys, "{message}");
}

#[test]
fn every_saved_form_is_imported() {
    let node = Node::start(&["0"]);
    let json = r#"// from production
        {"key":"a","value":"1","ttl_ms":null,"flags":null}
        {"key":"😀","value":"2","ttl_ms":600000.0}"#;
    // Longer than the part that is examined first.
    let commands = format!("SET a 1\n{}SET 😀 2 EX 600\n", "# it's a comment\n".repeat(5000));
    for form in [json, &commands].into_iter().flat_map(saved_forms) {
        expect_import(&node, &form, "a 😀", "");
        let ttl: u64 = send_inline(&node.main, "TTL 😀\r\n", 1)[1..].trim_end().parse().expect("a number");
        assert!((600 - DEADLINE.as_secs()..=600).contains(&ttl));
    }
}

#[test]
fn foreign_and_damaged_files_execute_nothing() {
    let node = Node::start(&["0"]);
    let cases: &[(&[u8], &str)] = &[
        (b"REDIS0010\xfe\x04note\x13todo\nset stray yes\n\xff", "RDB"),
        (b"\x1f\x8b\x08\nset stray yes\n", "compressed"),
        (b"set stray yes\n\0\x01", "binary"),
        (b"key,value\nset stray yes\n", "is not a command"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nxyz\nset stray yes\r\n", "declared"),
        (b"*3\n$3\nSET\n$1\na\n$13\nset stray yes\n", "CR LF"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$3\r\nxy", "ends in the middle"),
        (br#"[{"key":"a","value":"1"}]"#, "one JSON object per line"),
        (br#"{"key":"a","value":1}"#, "line 1: invalid type: `value`"),
        (br#"{"key":"a","value":"1","ttl_ms":1.5}"#, "`ttl_ms`"),
        (br#"{"\u001b":1}"#, "unknown field `\\x1b`"),
        (b"\x1b[32mSET a 1\n", "\\x1b[32mSET"),
    ];
    for (file, error) in cases {
        expect_import(&node, file, "", error);
    }
    let forced = cli_with(&node.main, &[b"import", b"-", b"--format=resp"], cases[0].0);
    assert!(String::from_utf8_lossy(&forced.stderr).contains("RDB"), "{forced:?}");
}

#[test]
fn invalid_databases_and_uncommitted_transactions_are_not_imported() {
    let node = Node::start(&["0"]);
    for (file, keys, error) in [
        ("SELECT 0\nSET a 1\nselect 16\nFLUSHDB\nSET b 1", "a", "at command 3: SELECT needs a database"),
        ("MULTI\nSET a 1\nDISCARD\nMULTI\nSET b 1\nEXEC\nSET c 1", "b c", ""),
        ("SET a 1\nMULTI\nSET b 1", "a", "MULTI has no EXEC"),
        ("MULTI\nSET a 1\nSET b\nEXEC", "", "not imported"),
        ("MULTI\nSET a 1\nSWAPDB 0 1\nEXEC", "", "SWAPDB is not supported"),
        ("MULTI\nSELECT 1\nDISCARD\nSET a 1\nSELECT 2\nFLUSHDB\nSET b 1", "a", ""),
        ("WATCH a\nMULTI\nSET a 1\nEXEC", "", "WATCH"),
    ] {
        expect_import(&node, file.as_bytes(), keys, error);
    }
}

#[test]
fn export_replaces_files_privately_and_atomically_and_streams_to_pipes() {
    const LINE: &str = "{\"key\":\"k\",\"value\":\"v\"}\n";
    let node = Node::start(&["0"]);
    stdout_of(&cli(&node.main, "put k v"));
    let dir = tempfile::tempdir().expect("a directory");
    let shell = |script: &str| {
        let script = format!("save() {{ \"$0\" {} export \"$@\"; }}; {script}", node.main);
        let binary = assert_cmd::cargo::cargo_bin!("trellis-cli");
        let output = program("sh".as_ref()).current_dir(&dir).args(["-c", &script]).arg(binary).output();
        String::from_utf8(output.expect("a shell").stdout).expect("text")
    };
    assert_eq!(shell("echo old > file; trap '' XFSZ; ulimit -f 0; save file || cat file; ls -A"), "old\nfile\n");
    assert_eq!(shell("ln -s file link; save link && test -L link && cat file"), LINE);
    assert_eq!(dir.path().join("file").metadata().expect("a file").mode() & 0o777, 0o600);
    assert_eq!(shell("save /dev/stdout --json | cat"), LINE);
    assert_eq!(shell("save /dev/stdout >> file && save /dev/fd/3 3>> file && cat file"), LINE.repeat(3));
    assert_eq!(shell("mkfifo pipe; save pipe & cat pipe; wait"), LINE);
}

#[test]
fn control_characters_are_escaped_on_a_terminal_and_exact_in_a_pipe() {
    const TEXT: &str = "é\x1b[2J\u{9b}";
    let node = Node::start(&["0"]);
    stdout_of(&cli(&node.main, &format!("put {TEXT} {TEXT}")));
    assert_eq!(stdout_of(&cli(&node.main, &format!("get {TEXT}"))), TEXT);
    assert_eq!(stdout_of(&cli(&node.main, "keys")), format!("{TEXT}\n"));
    for line in ["keys", "keys --json", &format!("get {TEXT}"), "export -", "export /dev/stdout --format resp"] {
        let pty = nix::pty::openpty(None, None).expect("a terminal");
        let mut marker = fs::File::from(pty.slave.try_clone().expect("a descriptor"));
        let mut command = program(assert_cmd::cargo::cargo_bin!("trellis-cli"));
        let output = command.arg(&node.main).args(line.split(' ')).stdout(pty.slave).output().expect("it starts");
        assert!(output.status.success(), "{output:?}");
        // Processes of other tests may inherit the terminal, so a marker ends the output instead of a hangup.
        marker.write_all(b"\0").expect("the terminal is open");
        let screen = std::io::BufReader::new(fs::File::from(pty.master)).bytes().map_while(Result::ok);
        let screen = String::from_utf8(screen.take_while(|byte| *byte != 0).collect()).expect("text");
        assert!(screen.contains("é\\") && !screen.contains(['\x1b', '\u{9b}']), "{line}: {screen:?}");
    }
}
