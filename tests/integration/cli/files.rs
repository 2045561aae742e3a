//! Import files, export files and prompt input of `trellis-cli`.

use std::io::Write;
use std::process::{Output, Stdio};

use crate::running::{DEADLINE, Node, program, send_inline};

/// Runs a command with `input` on standard input.
fn cli_with(server: &str, args: &[&str], input: &[u8]) -> Output {
    let mut command = program(assert_cmd::cargo::cargo_bin!("trellis-cli"));
    command.arg(server).args(args);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the process starts");
    // The process may exit without reading its input.
    let _ = child.stdin.take().expect("piped").write_all(input);
    crate::running::output_of(child)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn flags_of_memcached_clients_pass_through_a_file() {
    let [from, to] = [(); 2].map(|()| Node::start(&["0", "--memcached-port", "0"]));
    let set = "set a 7 0 1\r\nx\r\nset b 4294967295 1000 1\r\ny\r\nset c 0 0 1\r\nz\r\n";
    assert_eq!(send_inline(&from.memcached, set, 3), "STORED\r\n".repeat(3));
    let exported = cli_with(&from.main, &["export", "-"], b"").stdout;
    assert!(text(&exported).contains("{\"key\":\"a\",\"value\":\"x\",\"flags\":7}\n"), "{}", text(&exported));
    let imported = cli_with(&to.main, &["import", "-"], &exported);
    assert_eq!(imported.status.code(), Some(0), "{imported:?}");
    let values = "VALUE a 7 1\r\nx\r\nVALUE b 4294967295 1\r\ny\r\nVALUE c 0 1\r\nz\r\nEND\r\n";
    assert_eq!(send_inline(&to.memcached, "get a b c\r\n", 7), values);
    let ttls = text(&cli_with(&to.main, &[], b"ttl a\nttl b\n").stdout);
    let Some(("(integer) -1", ttl)) = ttls.trim_end().split_once('\n') else { panic!("{ttls}") };
    let left: u64 = ttl.trim_start_matches("(integer) ").parse().expect("a number");
    assert!((1000 - DEADLINE.as_secs()..=1000).contains(&left), "{ttls}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn prompt_accepts_a_consistency_level_per_line() {
    let mut nodes = Node::cluster(3);
    // With one node down, requests at `all` fail.
    drop(nodes.pop());
    let lines = b"put k v\nput k w --consistency all\nget k\ndelete k --consistency all\ndelete other --json\n";
    let output = cli_with(&nodes[0].main, &[], lines);
    let (out, response) = (text(&output.stdout), text(&output.stderr));
    let [stored, read, deleted] = out.lines().collect::<Vec<_>>()[..] else { panic!("{out}\n{response}") };
    assert!(stored == "OK" && read.starts_with('"') && deleted == "{\"deleted\":false}", "{out}");
    let is_refusal = |line: &str| line.contains("NOQUORUM") || line.contains("TIMEOUT");
    assert!(response.lines().count() == 2 && response.lines().all(is_refusal), "{response}");
}

#[test]
fn prompt_rejects_values_from_stdin() {
    let node = Node::start(&["0"]);
    let output = cli_with(&node.main, &[], b"put k -\nget k\nset k -\nget k\n");
    assert_eq!(text(&output.stdout), "(nil)\nOK\n\"-\"\n");
    assert!(text(&output.stderr).contains("cannot read a value from standard input"), "{output:?}");
}
