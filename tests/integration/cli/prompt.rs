//! Lines that are piped to `trellis-cli` share one Redis connection.

use crate::running::cli::{cli, cli_with, expect, stdout_of};
use crate::running::{Node, command};

#[test]
fn a_transaction_is_discarded_or_executed_as_a_whole() {
    let node = Node::start(&["0"]);
    assert_eq!(command(&node, "SET order open"), "+OK");
    let output =
        cli_with(&node.main, &[], b"MULTI\nDEL order\nDISCARD\nMULTI\nSELECT 2\nINCR n\nEXEC\nput k v\nget k\n");
    expect(&output, 0, "OK\nQUEUED\nOK\nOK\nQUEUED\nQUEUED\n1) OK\n2) (integer) 1\nOK\n\"v\"\n", "");
    // A built-in command cannot be queued.
    assert!(stdout_of(&cli_with(&node.main, &[], b"MULTI\ndelete order\nEXEC\n")).contains("EXECABORT"));
    let watched =
        cli_with(&node.main, &[], b"WATCH order\nput order paid\nMULTI\nDEL order\nEXEC\nUNSUBSCRIBE\nGET order\n");
    assert!(stdout_of(&watched).contains("QUEUED\n(nil)\n") && stdout_of(&watched).ends_with("\"paid\"\n"));
}

#[test]
fn nothing_runs_after_the_connection_has_broken() {
    let node = Node::start(&["0"]);
    let output = cli_with(&node.main, &[], b"WATCH k\nCLIENT KILL TYPE normal SKIPME no\nPING\nMULTI\nSET k v\nEXEC\n");
    assert_eq!((output.status.code(), command(&node, "EXISTS k")), (Some(3), ":0".into()), "{output:?}");
}

#[test]
fn auth_also_logs_the_built_in_commands_in() {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("password");
    std::fs::write(&file, "a long password").expect("the file is written");
    let node = Node::start(&["0", "--password-file", &file.to_string_lossy()]);
    let output = cli_with(&node.main, &[], b"GET k\nAUTH 'a long password'\nput k v\nGET k\n");
    expect(&output, 0, "(error) NOAUTH Authentication required.\nOK\nOK\n\"v\"\n", "");
}

#[test]
fn pipe_skips_a_byte_order_mark() {
    let node = Node::start(&["0"]);
    for input in ["\u{feff}*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n", "\u{feff}INCR n", "INCR n"] {
        assert!(stdout_of(&cli_with(&node.main, &[b"--pipe"], input.as_bytes())).ends_with("errors: 0, replies: 1\n"));
    }
    assert_eq!(command(&node, "GET n"), "3");
}

#[test]
fn the_sentinel_port_is_named_as_such() {
    let node = Node::start(&["0", "--sentinel-port", "0"]);
    let output = cli(&node.sentinel, "status");
    assert!(String::from_utf8_lossy(&output.stderr).contains("is a Sentinel port"), "{output:?}");
}
