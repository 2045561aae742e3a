//! Strong clusters whose disks come back older, empty or twice, or fail to sync. The simulator combines these faults.

mod copies;
mod forming;
mod older;
#[cfg(target_os = "linux")]
mod syncs;
mod voters;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value as Json;
use tempfile::TempDir;

use crate::running::{Client, Node, await_safe_to_stop, command, until};

const STRONG: [&str; 2] = ["--mode", "strong"];

/// Machines that keep their addresses and data directories while their nodes are stopped.
struct Machines {
    nodes: BTreeMap<&'static str, Node>,
    addresses: BTreeMap<&'static str, String>,
    options: Vec<&'static str>,
    env: Vec<(&'static str, String)>,
    directory: TempDir,
}

impl Machines {
    fn new(options: &[&'static str]) -> Self {
        let (directory, options) = (tempfile::tempdir().expect("a directory"), options.to_vec());
        Self { nodes: BTreeMap::new(), addresses: BTreeMap::new(), options, env: Vec::new(), directory }
    }

    /// A strong cluster whose first node has no seed.
    fn strong(ids: &[&'static str], options: &[&'static str]) -> Self {
        let mut machines = Self::new(&[&STRONG, options].concat());
        machines.grow(ids);
        machines
    }

    fn grow(&mut self, ids: &[&'static str]) {
        for id in ids {
            let seed = self.nodes.keys().next().copied();
            self.start(id, seed.as_slice());
            until("the node to be ready", || self.is_ready(id).then_some(()));
        }
        if self.nodes.len() > 2 {
            self.await_whole();
        }
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory.path().display())
    }

    /// A seed is the ID of a machine or an address.
    fn start(&mut self, id: &'static str, seeds: &[&str]) {
        let port = self.addresses.get(id).and_then(|address| address.rsplit_once(':')).map_or("0", |(_, port)| port);
        let seeds = Vec::from_iter(seeds.iter().map(|seed| self.addresses.get(seed).map_or(*seed, String::as_str)));
        let own = ["--node-id", id, "--data-dir", &self.path(id)];
        let env = Vec::from_iter(self.env.iter().map(|(name, value)| (*name, value.as_str())));
        let node = Node::start_with_env(&env, &[&[port], &seeds[..], &own, &self.options].concat());
        self.addresses.insert(id, node.main.clone());
        self.nodes.insert(id, node);
    }

    fn kill(&mut self, ids: &[&str]) {
        for id in ids {
            self.nodes.remove(*id);
        }
    }

    fn stop(&mut self, id: &str) {
        let mut node = self.nodes.remove(id).expect("a running node");
        node.signal("TERM");
        assert_eq!(node.wait().0, Some(0));
    }

    /// Copies a directory as a snapshot of its disk would.
    fn copy_disk(&self, id: &str, to: &str) {
        self.nodes.get(id).inspect(|node| node.signal("STOP"));
        assert!(Command::new("cp").args(["-R", &self.path(id), &self.path(to)]).status().expect("cp").success());
        self.nodes.get(id).inspect(|node| node.signal("CONT"));
    }

    fn erase_disk(&self, id: &str) {
        std::fs::remove_dir_all(self.path(id)).expect("a data directory");
    }

    fn restore_disk(&self, id: &str, from: &str) {
        self.erase_disk(id);
        std::fs::rename(self.path(from), self.path(id)).expect("a copy");
    }

    fn last_log(&self, id: &str) -> PathBuf {
        let files =
            std::fs::read_dir(self.path(id) + "/raft").expect("Raft files").map(|it| it.expect("a file").path());
        let number = |path: &PathBuf| path.to_str()?.strip_suffix(".log")?.rsplit_once('.')?.1.parse::<u64>().ok();
        files.max_by_key(number).expect("a log")
    }

    fn status(&self, id: &str) -> Json {
        self.nodes[id].json("/v1/status")
    }

    fn is_ready(&self, id: &str) -> bool {
        self.nodes[id].http("GET", "/health/ready").0 == 200
    }

    fn await_whole(&self) {
        await_safe_to_stop(self.nodes.values());
    }

    /// Waits until a field of the status contains `text`, and returns the field.
    fn await_text(&self, id: &str, field: &str, text: &str) -> String {
        let read = || Some(self.status(id)[field].to_string()).filter(|found| found.contains(text));
        until(format!("`{text}` in {field} of {id}"), read)
    }

    fn ask(&self, id: &str, line: &str) -> String {
        command(&self.nodes[id], line)
    }

    fn await_reply(&self, id: &str, line: &str, reply: &str) {
        until(format!("{reply} for {line}"), || (self.ask(id, line) == reply).then_some(()));
    }

    /// Writes each key as a log entry of its own.
    fn write(&self, id: &str, prefix: &str, count: usize) {
        let mut client = Client::of(&self.nodes[id].main);
        for n in 0..count {
            assert_eq!(client.ask(&format!("SET {prefix}:{n} {prefix}-value")), "+OK");
        }
    }

    /// Returns true if a file that the node has set aside contains `text`.
    fn has_set_aside(&self, id: &str, text: &str) -> bool {
        Command::new("grep").args(["-rqs", text, &(self.path(id) + "/set-aside")]).status().expect("grep").success()
    }
}
