//! `trellis-cli disk check`, `repair` and `backup`, on released formats, damaged files and folders that were set aside.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;
use trellis::protocol::journal::{
    BLOCK_HEAD_BYTES, BlockHead, FILE_HEAD_BYTES, FileHead, Kind, close_block, open_block,
};

use crate::running::cli::{cli, cli_with, row, stdout_of};
use crate::running::{Client, Node, await_settled, command, http, is_settled, refused, until};
use crate::storage::durable_types::call;

const STRONG: [&str; 4] = ["--mode", "strong", "--fsync", "always"];
const LWW: [&str; 2] = ["--fsync", "always"];
const KEYS: usize = 200;

struct Lab(TempDir);

impl Lab {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.0.path().display())
    }

    fn copy(&self, from: &str, name: &str) -> String {
        assert!(Command::new("cp").args(["-R", from, &self.path(name)]).status().expect("cp").success());
        self.path(name)
    }

    fn start(&self, name: &str, options: &[&str]) -> Node {
        let node = Node::start(&[&["0"], options, &["--threads", "1", "--data-dir", &self.path(name)]].concat());
        until("the node to be ready", || node.json("/v1/status")["not_ready"].is_null().then_some(()));
        node
    }

    /// Checks and backs up a directory, which must not change, and restores it into a new node.
    fn restore(&self, dir: &str, options: &[&str]) -> Node {
        let (before, out) = (contents(Path::new(dir)), self.path("backup"));
        assert_eq!(row(&stdout_of(&disk(&format!("check {dir}"))), "damage"), ["damage", "none"]);
        succeed(disk(&format!("backup {dir} {out}")));
        assert!(contents(Path::new(dir)) == before, "{dir} has changed");
        let node = self.start("restored", options);
        let password = options.iter().position(|it| *it == "--password-file").map(|at| options[at..at + 2].join(" "));
        succeed(cli(&node.main, &format!("{} restore {out}", password.unwrap_or_default())));
        node
    }

    /// Writes transactions of two keys through a new node, one at a time, and stops it.
    fn fill(&self, name: &str, options: &[&str]) -> String {
        let node = self.start(name, options);
        fill(&node);
        stop(node);
        self.path(name)
    }
}

fn fill(node: &Node) {
    let mut client = Client::of(&node.main);
    for n in 0..KEYS / 2 {
        assert_eq!(client.ask(&format!("MSET {{{n}}}a {n:0200} {{{n}}}b {n:0200}")), "+OK");
    }
}

fn stop(mut node: Node) {
    node.signal("TERM");
    assert_eq!(node.wait().0, Some(0));
}

fn disk(line: &str) -> Output {
    cli("disk", line)
}

/// Returns both streams of a command that must have this exit code.
#[track_caller]
fn text(output: Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
}

#[track_caller]
fn succeed(output: Output) -> String {
    text(output, 0)
}

#[track_caller]
fn assert_has(text: &str, expected: &str) {
    assert!(text.contains(expected), "no `{expected}` in:\n{text}");
}

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        all.extend(if path.is_dir() { contents(&path) } else { BTreeMap::new() });
        all.insert(path.clone(), fs::read(path).unwrap_or_default());
    }
    all
}

/// The largest file whose name has `part`.
fn largest(dir: &str, part: &str) -> PathBuf {
    let files = contents(Path::new(dir)).into_iter();
    let files = files.filter(|(path, _)| path.strip_prefix(dir).unwrap().to_str().unwrap().contains(part));
    files.max_by_key(|(_, bytes)| bytes.len()).expect("a file").0
}

/// The offsets of a file's blocks.
fn blocks(bytes: &[u8]) -> Vec<usize> {
    let nonce = FileHead::decode(bytes).unwrap().nonce;
    let next = |at: &usize| {
        let head = BlockHead::decode(bytes[*at..].first_chunk()?, nonce)?;
        Some(at + BLOCK_HEAD_BYTES + head.length as usize).filter(|next| *next < bytes.len())
    };
    std::iter::successors(Some(FILE_HEAD_BYTES), next).collect()
}

/// Zeroes some bytes at a share of a file, and returns what `check` must say.
fn damage(file: &Path, percent: usize) -> String {
    let mut bytes = fs::read(file).unwrap();
    let at = bytes.len() * percent / 100;
    let block = blocks(&bytes).into_iter().rfind(|block| *block <= at).unwrap_or(0);
    for byte in &mut bytes[at..at + 64] {
        *byte = if *byte == 0 { 1 } else { 0 };
    }
    fs::write(file, bytes).unwrap();
    format!("{} is damaged at byte {block}", file.file_name().unwrap().display())
}

fn key_count(node: &Node) -> usize {
    until("the keys", || command(node, "DBSIZE").strip_prefix(':')?.parse().ok())
}

fn set_aside_folder(dir: &str) -> String {
    fs::read_dir(format!("{dir}/set-aside")).unwrap().next().unwrap().unwrap().path().display().to_string()
}

#[test]
fn a_lone_node_serves_the_transactions_before_a_damaged_sector() {
    for (options, log) in [(&STRONG[..], ".log"), (&LWW, "log-")] {
        let lab = Lab::new();
        let dir = lab.fill("data", options);
        let log = largest(&dir, log);
        let (place, before) = (damage(&log, 80), contents(Path::new(&dir)));
        assert_has(&text(disk(&format!("check {dir}")), 1), &place);
        assert_has(&text(disk(&format!("backup {dir} {}", lab.path("out"))), 1), "disk repair` on the copy");
        assert_has(&text(disk(&format!("repair {dir}")), 1), "are lost");
        assert!(contents(Path::new(&dir)) == before);

        succeed(cli_with("disk", &[b"repair", dir.as_bytes()], b"yes\n"));
        let kept = Path::new(&set_aside_folder(&dir)).join(log.strip_prefix(&dir).unwrap());
        assert!(fs::read(kept).unwrap() == before[&log]);
        assert_has(&succeed(disk(&format!("repair {dir}"))), "nothing was changed");
        let node = lab.start("data", options);
        let keys = key_count(&node);
        assert!((KEYS / 2..KEYS).contains(&keys) && keys.is_multiple_of(2), "{keys}");
        assert_eq!(call(&node, &format!("EXISTS {{{0}}}a {{{0}}}b\nSET k v", keys / 2 - 1)), ":2 +OK");
        until("the problem", || node.json("/v1/status")["problems"].to_string().contains("disk repair").then_some(()));
    }
}

#[test]
fn a_lone_node_starts_after_the_repair_of_a_header() {
    for (options, file, keys) in [(&STRONG[..], ".snapshot", KEYS), (&STRONG, ".log", 0), (&LWW, "log-", 0)] {
        let lab = Lab::new();
        let dir = lab.fill("data", options);
        let place = damage(&largest(&dir, file), 0);
        assert_has(&succeed(disk(&format!("repair {dir} --yes"))), &place);
        let node = lab.start("data", options);
        assert_eq!((key_count(&node), command(&node, "SET k v").as_str()), (keys, "+OK"), "{file}");
    }
}

#[test]
fn a_lone_node_keeps_the_intact_pages_of_a_damaged_snapshot() {
    let lab = Lab::new();
    let dir = lab.copy("tests/data/types/data-dir", "data");
    let keys = || row(&String::from_utf8(disk(&format!("check {dir}")).stdout).unwrap(), "keys")[1].parse().unwrap();
    let (all, place): (usize, _) = (keys(), damage(&largest(&dir, "data-"), 50));
    assert_has(&succeed(disk(&format!("repair {dir} --yes"))), &place);
    assert!((2..all).contains(&keys()), "{} of {all}", keys());
    assert_eq!(call(&lab.start("data", &[]), "SELECT 3\nSMEMBERS set"), "+OK other");
}

#[test]
fn a_damaged_cold_store_loses_only_its_unreadable_values() {
    let lab = Lab::new();
    let dir = lab.copy("tests/data/0.1.0/data-dir", "data");
    fs::write(largest(&dir, "cold/keyspaces/1/tables/"), "not a table").unwrap();
    assert_has(&text(disk(&format!("check {dir}")), 1), "cold is damaged");
    assert_has(&succeed(disk(&format!("repair {dir} --yes"))), "keys cannot be read");
    succeed(disk(&format!("check {dir}")));
    assert_eq!(call(&lab.start("data", &[]), "GET counter\nSTRLEN log:7"), "42 :600");
}

#[test]
fn keys_are_saved_without_the_node_record() {
    let lab = Lab::new();
    let (dir, out) = (lab.copy("tests/data/0.4.0/format-5", "data"), lab.path("out"));
    let place = damage(&Path::new(&dir).join("node"), 0);
    assert_has(&text(disk(&format!("check {dir}")), 1), &place);
    assert_has(&text(disk(&format!("repair {dir} --yes")), 1), "cannot be repaired");
    assert_has(&succeed(disk(&format!("backup {dir} {out}"))), "keyspace definitions and history are missing");
    let node = Node::start(&["0"]);
    succeed(cli(&node.main, &format!("restore {out}")));
    assert_eq!(call(&node, "LRANGE jobs 0 -1"), "a b");
}

#[test]
fn a_repaired_member_of_three_copies_the_others() {
    for file in [".log", ".snapshot"] {
        let lab = Lab::new();
        let first = lab.start("a", &["--mode", "strong"]);
        let options = [&first.main, "--mode", "strong"];
        let (_second, third) = (lab.start("b", &options), lab.start("c", &options));
        let await_voters = || {
            until("three voters with the same log", || {
                let members = first.json("/v1/keyspaces/@default")["groups"][0]["members"].as_array()?.clone();
                let is_current = |member: &serde_json::Value| member["voter"] == true && member["lag"] == 0;
                (members.len() == 3 && members.iter().all(is_current)).then_some(())
            });
        };
        await_voters();
        fill(&first);
        await_voters();
        // Only a later block shows that the damaged one was synced.
        assert_eq!(call(&third, "SAVE\nSET {0}a later"), "+OK +OK");
        await_voters();
        stop(third);
        let dir = lab.path("c");
        damage(&largest(&dir, file), 50);
        let expected = if file == ".log" { "once it has copied the leader" } else { "loses its whole replica" };
        assert_has(&succeed(disk(&format!("repair {dir} --yes"))), expected);
        let raft_files = || fs::read_dir(format!("{dir}/raft")).unwrap().flatten().map(|file| file.path());
        let has_file = |kind: &str| raft_files().any(|path| path.extension().is_some_and(|it| it == kind));
        assert_eq!([has_file("repaired"), has_file("snapshot")], [file == ".log"; 2]);

        let third = lab.start("c", &options);
        until("the copy", || (has_file("snapshot") && !has_file("repaired")).then_some(()));
        await_voters();
        stop(third);
        assert_eq!(row(&stdout_of(&disk(&format!("check {dir}"))), "keys")[1], KEYS.to_string());
    }
}

#[test]
fn a_leaderless_member_with_a_damaged_snapshot_copies_the_other() {
    let lab = Lab::new();
    let first = lab.start("a", &[]);
    let (second, dir) = (lab.start("b", &[&first.main]), lab.path("b"));
    let await_copy = |node: &Node| {
        until("the copy", || {
            let status = node.json("/v1/status");
            (is_settled(&status, 2) && status["keys"] == KEYS).then_some(())
        });
    };
    fill(&first);
    await_copy(&second);
    command(&second, "BGREWRITEAOF");
    until("the snapshot", || Path::new(&dir).join("data-0000000002").exists().then_some(()));
    stop(second);
    damage(&largest(&dir, "data-"), 50);
    assert_has(&succeed(disk(&format!("repair {dir} --yes"))), "the other members must supply the data");
    assert_has(&succeed(disk(&format!("check {dir}"))), ": 0 of ");
    let second = lab.start("b", &[]);
    await_copy(&second);
    await_copy(&first);
}

#[test]
fn a_backup_has_the_entries_beyond_the_commit_index() {
    let lab = Lab::new();
    let dir = lab.fill("data", &STRONG);
    let log = largest(&dir, ".log");
    let bytes = fs::read(&log).unwrap();
    // The block with the last transaction cannot know that it is committed.
    let last_write = bytes.windows(5).rposition(|key| key == b"{99}b").unwrap();
    fs::write(&log, &bytes[..blocks(&bytes).into_iter().find(|at| *at > last_write).unwrap_or(bytes.len())]).unwrap();
    let report = stdout_of(&disk(&format!("check {dir}")));
    let index = |label| report.split(label).nth(1).unwrap().split(',').next().unwrap().parse::<u64>().unwrap();
    assert!(index("committed ") < index("last entry "), "{report}");
    assert_eq!(key_count(&lab.restore(&dir, &STRONG)), KEYS);
}

#[test]
fn a_directory_in_use_is_refused_but_not_its_set_aside_folder() {
    let lab = Lab::new();
    let dir = lab.fill("data", &STRONG);
    damage(&largest(&dir, ".log"), 80);
    succeed(disk(&format!("repair {dir} --yes")));
    let (node, folder) = (lab.start("data", &STRONG), set_aside_folder(&dir));
    for line in [format!("check {dir}"), format!("repair {dir} --yes"), format!("backup {dir} {}", lab.path("out"))] {
        assert_has(&text(disk(&line), 1), "in use");
    }
    let report = text(disk(&format!("check {folder}")), 1);
    assert!(report.contains(".log is damaged") && !report.contains("log-0"), "{report}");
    let copy = lab.copy(&folder, "copy");
    succeed(disk(&format!("repair {copy} --yes")));
    assert_has(&succeed(disk(&format!("check {copy}"))), "holds none of the cluster's jobs");
    assert_eq!(key_count(&lab.restore(&copy, &[])), key_count(&node));
}

#[test]
fn wrong_paths_are_refused() {
    let lab = Lab::new();
    let dir = lab.copy("tests/data/format-2", "data");
    assert_has(&text(disk(&format!("backup {dir} {dir}/out")), 2), "must be outside");
    assert_has(&text(disk(&format!("check {}", lab.path(""))), 1), "not a Trellis data directory");
    text(disk(&format!("repair {} --yes", lab.path("absent"))), 1);
    assert_eq!(contents(lab.0.path()).len(), 3);
}

#[test]
fn a_node_that_refuses_its_logs_leaves_them_unchanged() {
    let lab = Lab::new();
    let dir = lab.fill("data", &LWW);
    let (log, start) = (largest(&dir, "log-"), || text(refused(&["0", "--data-dir", &dir]), 1));
    let whole = fs::read(&log).unwrap();
    // Only the node record shows that the last block was synced.
    fs::write(&log, &whole[..whole.len() - 1]).unwrap();
    let before = contents(Path::new(&dir));
    assert_has(&start(), "run `trellis-cli disk check`");
    assert!(contents(Path::new(&dir)) == before);

    // Only a synced block of the next log shows that this one was longer.
    fs::write(&log, &whole).unwrap();
    let (head, mut block) =
        (FileHead { follows: 1, before: whole.len() as u64 + 1, ..FileHead::of(Kind::Log, 7) }, Vec::new());
    open_block(&mut block);
    let mut next = head.encode().to_vec();
    for _ in 0..2 {
        close_block(&mut block, head.nonce, 0, next.len() as u64);
        next.extend(&block);
    }
    fs::write(format!("{dir}/log-0000000002"), next).unwrap();
    assert_has(&start(), &format!("log-0000000001 is damaged at byte {}", whole.len()));
    succeed(disk(&format!("repair {dir} --yes")));
    assert_eq!(key_count(&lab.start("data", &LWW)), KEYS);
}

#[test]
fn leaderless_fixtures_are_restored() {
    let restore = |fixture: &str, check: &dyn Fn(&Node)| {
        let lab = Lab::new();
        check(&lab.restore(&lab.copy(&format!("tests/data/{fixture}"), "data"), &["--memcached-port", "0"]));
    };
    restore("format-2", &|node| {
        assert_eq!(call(node, "GET plain\nGET counter\nPEXPIRETIME mortal\nDBSIZE"), "value 42 :4102444800000 :3");
    });
    restore("0.1.0/data-dir", &crate::releases::upgrade::assert_complete);
    restore("arrays/data-dir", &crate::commands::arrays::assert_filled);
    restore("json-and-bloom/data-dir", &crate::commands::json_and_bloom::assert_filled);
    restore("types/data-dir", &|node| {
        for (commands, expected) in
            include_str!("../../data/types/expected.txt").lines().flat_map(|it| it.split_once(" => "))
        {
            assert_eq!(call(node, &commands.replace("; ", "\n")), expected, "{commands}");
        }
    });
    restore("format-4/data-dir", &|node| {
        assert_eq!(call(node, "KEYS *"), "k");
        assert_eq!(node.json("/v1/jobs/c/j")["delivery_id"], include_str!("../../data/format-4/delivery-id").trim());
        assert_eq!(node.json("/v1/routes/r")["signed"], true);
        assert_eq!(node.json("/v1/hooks/h")["prefix"], "orders:");
    });
}

#[test]
fn fixtures_with_raft_files_are_restored() {
    let lab = Lab::new();
    let node = lab.restore(&lab.copy("tests/data/strong", "data"), &[]);
    assert_eq!(command(&node, "LLEN h:l"), ":2");
    let head = "36375ee83721dcda988acd10cb5e50f96298c828baa431621687f99fbdb00705";
    succeed(cli(&node.main, &format!("history h:a --verify --head {head}")));

    let lab = Lab::new();
    fs::write(lab.path("password"), "fixture-password").unwrap();
    let node = lab.restore(&lab.copy("tests/data/0.3.0/data-dir", "data"), &["--password-file", &lab.path("password")]);
    assert_eq!(node.json("/v1/keyspaces/queue")["mode"], "strong");
    let commands =
        "AUTH worker worker-password\nFCALL size 1 queue:jobs\nAUTH fixture-password\nSELECT 3\nHLEN session";
    assert_eq!(call(&node, commands), "+OK :3 +OK +OK :1");

    for (format, keys, more, expected) in
        [("5", "3", "DBSIZE", ":2"), ("6", "6", "ARLEN slots\nBF.EXISTS seen c", ":3 :1")]
    {
        let lab = Lab::new();
        let dir = lab.copy(&format!("tests/data/0.4.0/format-{format}"), "data");
        fs::write(format!("{dir}/raft/copied"), "10.0.0.1:5000").unwrap();
        let report = stdout_of(&disk(&format!("check {dir}")));
        let values = ["cluster", "node", "mode", "format", "keys"].map(|label| row(&report, label)[1]);
        assert_eq!(values, ["trellis", "fixture", "strong", format, keys]);
        assert_has(&report, "a copy of the one in use at 10.0.0.1:5000");
        let node = lab.restore(&dir, &STRONG);
        assert_eq!(call(&node, more), expected);
        assert_eq!(call(&node, "LLEN jobs\nPEXPIRETIME lock\nSELECT 3\nHGET session user"), ":2 :4102444800000 +OK 7");
    }
}

#[test]
fn siblings_immutable_keys_and_blobs_are_restored_but_not_deleted_keys() {
    let lab = Lab::new();
    let node = lab.start("data", &[]);
    let run = |node: &Node, line: &str| succeed(cli(&node.main, line));
    run(&node, "keyspace create carts --prefix c: --mode causal");
    run(&node, "keyspace create facts --prefix i: --immutable");
    call(&node, "SET i:1 fact\nSET flushed x\nFLUSHALL\nSET deleted x\nDEL deleted\nSELECT 2\nSET flushed x\nFLUSHDB");
    for value in ["a", "b"] {
        assert!(http::send(&node, "PUT /v1/kv/c:1", "", value).status() < 300);
    }
    let blob =
        Vec::from_iter((0..400_000u32).flat_map(|n| u64::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes()));
    let hash = stdout_of(&cli_with(&node.main, &[b"blob", b"put", b"-"], &blob));
    stop(node);
    let dir = lab.path("data");
    let node = lab.restore(&dir, &[]);
    assert_eq!(run(&node, "get c:1 --siblings").lines().skip(1).collect::<Vec<_>>(), ["b", "a"]);
    assert_eq!(call(&node, "GET i:1\nDBSIZE\nSELECT 2\nDBSIZE"), "fact :2 +OK :0");
    assert!(cli(&node.main, &format!("blob get {}", hash.trim())).stdout == blob);

    fs::write(largest(&dir, "chunks/"), "other content").unwrap();
    assert_has(&succeed(disk(&format!("repair {dir} --yes"))), "the blobs with this chunk are lost");
    assert_has(&succeed(disk(&format!("backup {dir} {}", lab.path("out")))), "lacks some of its chunks");
}

#[test]
fn a_backup_says_that_it_has_only_some_partitions() {
    let lab = Lab::new();
    let first = lab.start("a", &["--replication-factor", "1"]);
    let second = lab.start("b", &[&first.main, "--replication-factor", "1"]);
    await_settled([&first, &second]);
    stop(second);
    assert_has(&succeed(disk(&format!("backup {} {}", lab.path("b"), lab.path("out")))), "holds only part");
}
