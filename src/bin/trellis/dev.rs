//! `trellis dev`: runs a local cluster. Each node is a child process, so that the user can kill one.

use std::io::{self, Write};
use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use trellis::net::{Connector, Net};
use trellis::options::dev::{DevCommand, DevFlags};
use trellis::options::{OptionsError, parse_redacted};

use super::{COULD_NOT_START, UNOPTIMIZED};

/// Warnings only, except those about `--max-memory` and the build.
const LOG_FILTER: &str = "warn,trellis::memory=off,trellis::build=off";
const JOIN_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A node exits within 10 s of SIGTERM.
const STOP_MAX: Duration = Duration::from_secs(12);
/// Marks a process as a node of `trellis dev`.
const CHILD_VARIABLE: &str = "_TRELLIS_DEV_NODE";

struct Node {
    name: String,
    process: Child,
    /// The node stops when this closes.
    _input: Option<ChildStdin>,
    log: JoinHandle<()>,
    /// The node's ready line.
    ready: String,
}

impl Node {
    /// Returns an address from the ready line.
    fn address(&self, listener: &str) -> Option<&str> {
        self.ready.split(' ').find_map(|word| word.strip_prefix(listener)?.strip_prefix('='))
    }
}

/// Prints a line. A closed output must not prevent the cleanup.
fn say(text: &str) {
    let _ = writeln!(io::stdout(), "{text}");
}

/// In a node of `trellis dev`, stops the process when its standard input closes, even if the parent got SIGKILL.
pub(crate) fn stop_with_parent() {
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        std::thread::spawn(|| {
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            let _ = kill(Pid::this(), Signal::SIGTERM);
        });
    }
}

pub(crate) fn main() -> ExitCode {
    let dev: DevCommand = match parse_redacted(std::env::args_os().skip(1)) {
        Ok(dev) => dev,
        Err(error) => return ExitCode::from(OptionsError::from(error).report()),
    };
    if cfg!(unoptimized) {
        let _ = writeln!(io::stderr(), "trellis dev: {UNOPTIMIZED}");
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.and_then(|runtime| runtime.block_on(run(&dev))).map_or_else(
        |error| {
            let _ = writeln!(io::stderr(), "trellis dev: {error}");
            ExitCode::from(COULD_NOT_START)
        },
        |()| ExitCode::SUCCESS,
    )
}

async fn run(dev: &DevCommand) -> io::Result<()> {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()];
    let mut signals = kinds.into_iter().map(signal).collect::<io::Result<Vec<_>>>()?;
    // Strong keyspaces need data directories.
    let temporary = tempfile::Builder::new().prefix("trellis-dev-").tempdir()?;
    let mut nodes = Vec::new();
    let result = tokio::select! {
        result = supervise(dev, dev.flags.data_dir.as_deref().unwrap_or(temporary.path()), &mut nodes) => result,
        _ = select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))) => Ok(()),
    };
    if result.is_ok() {
        // Otherwise each node would warn that the others are down.
        for node in &nodes {
            node.log.abort();
        }
    }
    join_all(nodes.into_iter().map(stop)).await;
    temporary.close().and(result)
}

async fn stop(mut node: Node) {
    if let Some(pid) = node.process.id() {
        let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM);
    }
    if timeout(STOP_MAX, node.process.wait()).await.is_err() {
        let _ = node.process.kill().await;
    }
    let _ = node.log.await;
}

/// Starts the nodes and reports those that exit. Returns only with an error.
async fn supervise(dev: &DevCommand, dir: &Path, nodes: &mut Vec<Node>) -> io::Result<()> {
    for index in 0..dev.flags.nodes {
        let seed = nodes.first().and_then(|first| first.address("main")).map(str::to_owned);
        nodes.push(spawn(dev, index, seed, dir)?);
        let node = nodes.last_mut().expect("a node was added");
        let output = node.process.stdout.take().expect("it is piped");
        let Some(ready) = BufReader::new(output).lines().next_line().await? else {
            return Err(io::Error::other(format!(
                "{} did not start; see its error above. --port selects other ports",
                node.name
            )));
        };
        node.ready = ready;
    }

    timeout(JOIN_MAX, join_all(nodes.iter().map(wait_until_ready)))
        .await
        .map_err(|_| io::Error::other("the nodes did not form a cluster"))?;
    describe(&dev.flags, dir, nodes);

    let exits = nodes.iter_mut().map(async |node| {
        let status = node.process.wait().await;
        say(&format!("{} has exited ({})", node.name, status.map_or_else(|it| it.to_string(), |it| it.to_string())));
    });
    join_all(exits).await;
    Err(io::Error::other("all nodes have exited"))
}

fn spawn(dev: &DevCommand, index: u16, seed: Option<String>, dir: &Path) -> io::Result<Node> {
    let flags = &dev.flags;
    let name = format!("node{}", index + 1);
    let port = |first: u16| if first == 0 { 0 } else { first + index }.to_string();
    let mut command = Command::new(std::env::current_exe()?);
    // The user's variables could connect these nodes to a real cluster.
    let inherited_settings = std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("TRELLIS_"));
    for (variable, _) in inherited_settings {
        command.env_remove(variable);
    }
    command.arg(port(flags.port)).args(seed).args(["--node-id", &name]).arg("--data-dir").arg(dir.join(&name));
    command.args(flags.memcached_port.into_iter().flat_map(|first| ["--memcached-port".to_owned(), port(first)]));
    command.args(dev.sentinel_port.into_iter().flat_map(|first| ["--sentinel-port".to_owned(), port(first)]));
    // A variable leaves the user's options the last word.
    command.envs(dev.sentinel_port.map(|_| ("TRELLIS_REPLICA_PORT", "0")));
    command.args(dev.sentinel_name.iter().map(|name| format!("--sentinel-name={name}")));
    command.args(dev.mode.iter().map(|mode| format!("--mode={mode}")));
    command.args(&flags.options).env(CHILD_VARIABLE, "1");
    command.env("RUST_LOG", std::env::var_os("RUST_LOG").unwrap_or(LOG_FILTER.into()));
    // In its own process group, a node does not get the terminal's Ctrl-C before this process does.
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = command.spawn()?;
    let log = tokio::spawn(forward_log(name.clone(), process.stderr.take().expect("it is piped")));
    Ok(Node { name, _input: process.stdin.take(), process, log, ready: String::new() })
}

async fn forward_log(name: String, log: impl AsyncRead + Unpin) {
    let mut lines = BufReader::new(log).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let _ = writeln!(io::stderr(), "{name} | {line}");
    }
}

/// Returns at once if the node's options have disabled plain HTTP.
async fn wait_until_ready(node: &Node) {
    let status = async || {
        let mut stream = Connector::from(Net::Os).connect_by_name(node.address("admin")?, JOIN_MAX).await.ok()?;
        stream.write_all(b"HEAD /health/ready HTTP/1.1\r\nHost: localhost\r\n\r\n").await.ok()?;
        BufReader::new(stream).lines().next_line().await.ok()?
    };
    while status().await.is_some_and(|line| line.starts_with("HTTP/1.1 503")) {
        sleep(POLL_INTERVAL).await;
    }
}

fn describe(flags: &DevFlags, dir: &Path, nodes: &[Node]) {
    let mut text = String::from("The cluster is ready.\n\n");
    for node in nodes {
        let main = node.address("main").unwrap_or_default();
        let pid = node.process.id().unwrap_or_default();
        let optional = ["memcached", "sentinel"]
            .map(|listener| node.address(listener).map(|at| format!("  {listener} {at}")).unwrap_or_default())
            .concat();
        text += &format!("  {}  {main}{optional}  pid {pid}\n", node.name);
    }
    let [main, admin] = ["main", "admin"].map(|listener| nodes[0].address(listener).unwrap_or_default());
    let suffix = if flags.data_dir.is_some() { "" } else { " and deletes its data" };
    say(&format!(
        "{text}\n  Dashboard  http://{admin}/\n  Try        trellis-cli {main} set greeting hello\n  Data       {}\n\n\
         Ctrl-C stops the cluster{suffix}.",
        dir.display()
    ));
}
