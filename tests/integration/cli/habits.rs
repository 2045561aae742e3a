//! The `redis-cli` forms of `trellis-cli`, its generated manuals, and `trellis dev`.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::running::cli::{cli, cli_with, expect, stdout_of};
use crate::running::{Node, program, send_inline, until};

fn run(env: &[(&str, &str)], line: &str) -> Output {
    let mut command = program(assert_cmd::cargo::cargo_bin!("trellis-cli"));
    command.envs(env.iter().copied()).args(line.split(' ')).output().expect("it starts")
}

#[test]
fn redis_commands_are_arguments() {
    let node = Node::start(&["--port", "0"]);
    for (line, output) in [
        ("SeT k -v", "OK\n"),
        ("GET k", "-v"),
        ("--consistency all rpush l a -h", "2\n"),
        ("lrange l 0 -1", "a\n-h\n"),
        ("--no-raw lrange l 0 0", "1) \"a\"\n"),
        ("blpop absent 0.01", "\n"),
        ("hset h f v", "1\n"),
        ("--json hgetall h", "{\"f\":\"v\"}\n"),
        ("-n 3 put k other --ttl 7d", "OK\n"),
        ("-n 3 expire k 604000 lt", "1\n"),
        ("-n 3 expire k 604700 lt", "0\n"),
        ("-n 3 keys", "k\n"),
        ("-n 3 get k", "other"),
        ("-n 3 delete k", "deleted\n"),
        ("get k", "-v"),
    ] {
        assert_eq!(stdout_of(&cli(&node.main, line)), output, "{line}");
    }
    expect(&cli(&node.main, "incr k"), 1, "", "ERR value is not an integer or out of range\n");
    expect(
        &cli(&node.main, "-n 3 export -"),
        2,
        "",
        "trellis-cli: this command does not use the selected database; select database 0\n",
    );
    // The payload of `DUMP` for the string 10, from Redis's documentation.
    let payload = b"\0\xc0\n\n\0n\x9fWE\x0e\xaec\xbb";
    expect(&cli_with(&node.main, &[b"-x", b"restore", b"ten", b"0"], payload), 0, "OK\n", "");
    assert_eq!(stdout_of(&cli(&node.main, "incr ten")), "11\n");

    assert!(send_inline(&node.main, "SHUTDOWN\r\n", 1).starts_with("-ERR unknown command 'SHUTDOWN': send SIGTERM"));
    let refused = cli(&node.main, "save");
    assert!(
        refused.status.code() == Some(1) && String::from_utf8_lossy(&refused.stderr).contains("trellis-cli backup")
    );
}

#[test]
fn every_form_of_address_and_password_works() {
    let dir = tempfile::tempdir().expect("a directory");
    let [password, socket] = ["password", "socket"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&password, "p/w").expect("a file");
    let node = Node::start(&["0", "--password-file", &password, "--unix", &socket]);
    let (at, (host, port)) = (&node.main, node.main.split_once(':').expect("a port"));
    let url = format!("redis://default:p%2Fw@{at}");
    let forms: [(&[(&str, &str)], String); 7] = [
        (&[], format!("{url} ")),
        (&[], format!("-h {host} -p {port} -a p/w ")),
        (&[], format!("-s {socket} --password-file {password} ")),
        (&[], format!("unix://{socket}?password=p%2Fw ")),
        (&[("TRELLIS_URL", &url)], String::new()),
        (&[("TRELLIS_URL", at), ("TRELLIS_PASSWORD", "p/w")], String::new()),
        (
            &[("TRELLIS_URL", "redis://:wrong@127.0.0.1:1"), ("TRELLIS_PASSWORD", "p/w")],
            format!("--host {host} --port {port} "),
        ),
    ];
    for (count, (env, options)) in (1..).zip(&forms) {
        assert_eq!(stdout_of(&run(env, &format!("{options}incr n"))), format!("{count}\n"), "{options}");
        assert_eq!(stdout_of(&run(env, &format!("{options}get n"))), count.to_string(), "{options}");
        assert_eq!(stdout_of(&run(env, &format!("{options}health"))), "ready\n", "{options}");
    }
    assert_eq!(run(&[], &format!("{url}/1 get n")).status.code(), Some(1));
    for command in ["get n", "incr n"] {
        let refused = run(&[], &format!("redis://:wrong@{at} {command}"));
        assert!(refused.status.code() == Some(1) && String::from_utf8_lossy(&refused.stderr).contains("WRONGPASS"));
    }
}

#[test]
fn completions_and_man_pages_cover_both_programs() {
    assert!(stdout_of(&run(&[], "completions bash")).contains("--source-password-file"));
    assert!(stdout_of(&run(&[], "completions zsh --server")).contains("--max-memory"));
    let dir = tempfile::tempdir().expect("a directory");
    stdout_of(&run(&[], &format!("man {}", dir.path().display())));
    for page in ["trellis", "trellis-dev", "trellis-cli", "trellis-cli-migrate", "trellis-cli-keygen"] {
        assert!(std::fs::read_to_string(dir.path().join(format!("{page}.1"))).expect(page).contains(".SH NAME"));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn dev_runs_three_nodes_and_cleans_up() {
    let mut command = program(assert_cmd::cargo::cargo_bin!("trellis"));
    // The nodes must not inherit this.
    command.env("TRELLIS_REPLICATION_FACTOR", "invalid");
    let mut dev = command.args(["dev", "--port", "0"]).stdout(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(dev.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let banner: Vec<String> = lines.by_ref().take_while(|line| !line.starts_with("Ctrl-C")).collect();
    let row =
        |first: &str| crate::running::cli::row(&banner.join("\n"), first).into_iter().map(str::to_owned).collect();
    let nodes: [Vec<String>; 3] = ["node1", "node2", "node3"].map(row);
    let kill = |signal: &str, pid: &str| {
        let output = Command::new("sh").args(["-c", &format!("kill -{signal} {pid}")]).output();
        output.expect("a shell").status.success()
    };

    let written = cli(&nodes[0][1], "--consistency all set k v");
    let killed = kill("KILL", &nodes[0][3]).then(|| lines.next()).flatten();
    let read = cli(&nodes[2][1], "get k");
    assert!(kill("INT", &dev.id().to_string()));
    assert!(until("trellis dev exits", || dev.try_wait().expect("a child")).success());
    assert_eq!([stdout_of(&written), stdout_of(&read)], ["OK\n", "v"]);
    assert!(killed.expect("a message").starts_with("node1 has exited"));
    assert!(nodes.iter().all(|node| !kill("0", &node[3])) && !Path::new(&row("Data")[1]).exists());
}

#[test]
fn the_nodes_of_dev_stop_when_it_is_killed() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = program(assert_cmd::cargo::cargo_bin!("trellis"));
    command.args(["dev", "--port", "0", "--data-dir"]).arg(dir.path());
    let mut dev = command.stdout(Stdio::piped()).spawn().expect("it starts");
    let lines = BufReader::new(dev.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let banner = lines.take_while(|line| !line.starts_with("Ctrl-C")).collect::<Vec<_>>().join("\n");
    dev.kill().expect("it runs");
    dev.wait().expect("a child");
    for name in ["node1", "node2", "node3"] {
        let address = crate::running::cli::row(&banner, name)[1];
        until("the node stops", || (cli(address, "ping").status.code() == Some(3)).then_some(()));
    }
}
