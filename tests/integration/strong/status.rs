//! What `trellis init` writes for a strong cluster, and what `trellis-cli status` shows of one.

use std::path::Path;

use crate::running::cli::{cli, row, stdout_of};
use crate::running::{Node, program, until};

/// Runs `trellis init` in `root` with a relative path, and returns the replication factor of the last host.
fn init(root: &Path, dir: &str, mode: &str, hosts: usize) -> Option<i64> {
    let hosts = Vec::from_iter((1..=hosts).map(|number| format!("127.0.0.{number}")));
    let mut command = program(assert_cmd::cargo::cargo_bin!("trellis-cli"));
    stdout_of(&command.current_dir(root).args(["init", dir, "--mode", mode]).args(&hosts).output().expect("it starts"));
    let path = root.join(dir).join(hosts.last().expect("a host")).join("trellis.toml");
    let settings: toml::Table = std::fs::read_to_string(path).expect("a file").parse().expect("TOML");
    settings.get("replication-factor").and_then(toml::Value::as_integer)
}

#[test]
fn init_gives_five_voters_only_to_a_new_strong_cluster_of_five_or_more_hosts() {
    let root = tempfile::tempdir().expect("a directory");
    assert_eq!(init(root.path(), "five", "strong", 5), Some(5));
    assert_eq!(init(root.path(), "new/parents/seven", "strong", 7), Some(5));
    assert_eq!(init(root.path(), "cache", "lww", 5), None);
    assert_eq!(init(root.path(), "grown", "strong", 4), None);
    assert_eq!(init(root.path(), "grown", "strong", 5), None);
}

#[test]
fn status_shows_roles_lag_and_the_failures_tolerated() {
    let root = tempfile::tempdir().expect("a directory");
    let start = |id: &str, more: &[&str]| {
        let dir = format!("{}/{id}", root.path().display());
        Node::start(
            &[&["0"], more, &["--node-id", id, "--mode", "strong", "--data-dir", &dir, "--threads", "1"]].concat(),
        )
    };
    let first = start("a", &[]);
    let status_with = |line: &str| {
        until(line, || {
            let shown = stdout_of(&cli(&first.main, "status"));
            let has_line = shown.lines().any(|each| each.split_whitespace().eq(line.split(' ')));
            (has_line && !shown.contains("under-replicated")).then_some(shown)
        })
    };
    status_with("tolerates no failure");
    let mut others = vec![start("b", &[&first.main]), start("c", &[&first.main])];
    let shown = status_with("tolerates 1 failure");
    assert!(!shown.contains("hints") && !shown.contains("ring epoch"), "{shown}");
    assert_eq!(row(&shown, "MEMBER")[4..], ["ZONE", "ROLE", "LAG", "PATH", "RTT"]);

    others.extend([start("d", &[&first.main]), start("e", &[&first.main, "--weight", "0"])]);
    until("all roles, and no lag", || {
        let shown = stdout_of(&cli(&first.main, "status"));
        let rows = shown.lines().skip_while(|line| !line.starts_with("MEMBER")).skip(1).take(5);
        let roles = rows.map(|row| Vec::from_iter(row.split_whitespace().skip(5).take(2)).join(" "));
        roles.eq(["leader 0", "voter 0", "voter 0", "spare -", "gateway -"]).then_some(())
    });
}
