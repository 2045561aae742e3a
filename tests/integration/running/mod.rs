//! Test harness that runs nodes as processes on free ports. Every wait is for an event or condition and has a deadline.
//! A test that fails prints the logs of its nodes and the last replies that it received.

mod admission;
pub(crate) mod cli;
mod connection;
pub(crate) mod http;
mod ports;
pub(crate) mod resp;
mod seen;
mod settled;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::{Child, ChildStderr, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value as Json;
use trellis::client::{Options, TIMEOUT_MAX};

pub(crate) use admission::admit;
pub(crate) use connection::{Connection, send_raw};
pub(crate) use resp::{Client, Reply, check_replies, command, send_inline};
pub(crate) use settled::{await_safe_to_stop, await_settled, is_settled};

/// Time limit for any wait. It only catches a hang, so it is far above what a busy machine needs.
pub(crate) const DEADLINE: Duration = Duration::from_secs(180);
/// Shortest polling interval of [`until`].
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Builds a command without the caller's `TRELLIS_*` and `RUST_LOG` variables, once the test is admitted.
pub(crate) fn program(path: &std::path::Path) -> Command {
    admit();

    let mut command = Command::new(path);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("TRELLIS_")) {
        command.env_remove(name);
    }
    command.env_remove("RUST_LOG");
    command
}

fn trellis(args: &[&str]) -> Command {
    let mut command = program(assert_cmd::cargo::cargo_bin!("trellis"));
    command.args(args).env("_TRELLIS_TEST_FAULTS", "1");
    command
}

fn trellis_with_files(limit: u32, args: &[&str]) -> Command {
    let mut command = program("sh".as_ref());
    let node = assert_cmd::cargo::cargo_bin!("trellis");
    command.args(["-c", &format!("ulimit -n {limit}; exec \"$0\" \"$@\"")]).arg(node).args(args);
    command
}

/// A running node process.
pub(crate) struct Node {
    child: Child,
    /// The ready line.
    pub(crate) ready: String,
    /// `host:port` of its main port.
    pub(crate) main: String,
    /// `host:port` of its admin endpoint.
    pub(crate) admin: String,
    /// `host:port` for memcached clients, or empty.
    pub(crate) memcached: String,
    /// `host:port` for Sentinel clients, or empty.
    pub(crate) sentinel: String,
    pub(crate) replica: String,
    /// The default user's `Authorization` header, including CRLF. Empty if no password is set.
    pub(crate) authorization: String,
    lines: Mutex<Receiver<String>>,
    log: Arc<Mutex<String>>,
    log_reader: Option<JoinHandle<()>>,
}

impl Node {
    /// Starts a node with these arguments, the port first, and waits for its ready line.
    pub(crate) fn start(args: &[&str]) -> Self {
        Self::start_logging_to(Stdio::piped(), args)
    }

    /// Like [`Node::start`], but sends standard error to `log` instead of [`Node::log`].
    pub(crate) fn start_logging_to(log: impl Into<Stdio>, args: &[&str]) -> Self {
        Self::spawn(trellis(args).stderr(log), args)
    }

    /// Like [`Node::start`], with additional environment variables.
    pub(crate) fn start_with_env(env: &[(&str, &str)], args: &[&str]) -> Self {
        Self::spawn(trellis(args).envs(env.iter().copied()).stderr(Stdio::piped()), args)
    }

    /// Like [`Node::start`], with a limit on open files.
    pub(crate) fn start_with_files(limit: u32, args: &[&str]) -> Self {
        Self::spawn(trellis_with_files(limit, args).stderr(Stdio::piped()), args)
    }

    fn spawn(command: &mut Command, args: &[&str]) -> Self {
        let turn = ports::Turn::take(command, args);
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the node can be started");
        let (out, err) = (child.stdout.take().expect("piped"), child.stderr.take());
        let (to, lines) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                let _ = to.send(line);
            }
        });

        let pid = child.id();
        eprintln!("[{pid}] trellis {}", args.join(" "));
        let log = Arc::default();
        let log_reader = err.map(|err| read_log(pid, err, Arc::clone(&log)));

        let Ok(ready) = lines.recv_timeout(DEADLINE) else {
            let _ = child.kill();
            if let Some(reader) = log_reader {
                let _ = reader.join();
            }
            panic!("{args:?}: no ready line");
        };
        eprintln!("[{pid}] {ready}");

        let field = |name: &str| {
            let found = ready.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
            found.unwrap_or_default().to_owned()
        };
        turn.finish(&[field("main"), field("admin")]);
        Self {
            main: field("main"),
            admin: field("admin"),
            memcached: field("memcached"),
            sentinel: field("sentinel"),
            replica: field("replica"),
            authorization: authorization(args),
            child,
            ready,
            lines: lines.into(),
            log,
            log_reader,
        }
    }

    /// Call this before the node restarts by itself.
    pub(crate) fn expect_restart(&self) {
        ports::release(&self.main);
        ports::release(&self.admin);
    }

    /// Starts `count` nodes and waits until the cluster has settled.
    pub(crate) fn cluster(count: usize) -> Vec<Self> {
        Self::cluster_with(count, &[])
    }

    /// Like [`Node::cluster`], passing `options` to each node.
    pub(crate) fn cluster_with(count: usize, options: &[&str]) -> Vec<Self> {
        let mut nodes = vec![Self::start(&[&["0"], options].concat())];
        while nodes.len() < count {
            let seed = nodes[0].main.clone();
            nodes.push(Self::start(&[&["0", &seed], options].concat()));
        }
        await_settled(&nodes);
        nodes
    }

    /// Sends a request to the admin endpoint. Returns the status and body.
    pub(crate) fn http(&self, method: &str, path: &str) -> (u16, String) {
        let response = http::send(self, &format!("{method} {path}"), &self.authorization, "");
        (response.status(), response.text().to_owned())
    }

    /// Fetches `path`, expects status 200 and parses the body.
    pub(crate) fn json(&self, path: &str) -> Json {
        let (status, body) = self.http("GET", path);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap_or_else(|error| panic!("{path}: {error}: {body}"))
    }

    /// Sends it a signal such as `TERM`.
    pub(crate) fn signal(&self, name: &str) {
        let kill = format!("kill -{name} {}", self.child.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().expect("a shell").success());
    }

    /// Waits for exit. Returns the exit code and the output after the ready line.
    pub(crate) fn wait(&mut self) -> (Option<i32>, Vec<String>) {
        let mut stdout_lines = Vec::new();
        // Standard output closes when the process exits.
        loop {
            match self.lines.get_mut().unwrap().recv_timeout(DEADLINE) {
                Ok(line) => stdout_lines.push(line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => panic!("the node did not exit"),
            }
        }
        let code = self.child.wait().expect("it has ended").code();
        (code, stdout_lines)
    }

    /// Returns the log. The process must have exited.
    pub(crate) fn log(&mut self) -> String {
        if let Some(reader) = self.log_reader.take() {
            reader.join().expect("the log is read");
        }
        self.log_so_far()
    }

    /// Returns the lines of the log that have arrived.
    pub(crate) fn log_so_far(&self) -> String {
        self.log.lock().expect("the log is read").clone()
    }
}

/// Appends a node's log to `log` and to the test's captured output, which `cargo test` shows after a failure.
fn read_log(pid: u32, stderr: ChildStderr, log: Arc<Mutex<String>>) -> JoinHandle<()> {
    std::thread::spawn(move || {
        for line in BufReader::new(stderr).lines().map_while(Result::ok) {
            eprintln!("[{pid}] {line}");
            log.lock().expect("no reader panics").extend([&line, "\n"]);
        }
    })
}

/// Waits for a process to exit and returns its output. Kills it and panics after [`DEADLINE`].
pub(crate) fn output_of(child: Child) -> Output {
    let pid = Pid::from_raw(child.id().cast_signed());
    let (sender, exited) = channel();
    std::thread::spawn(move || sender.send(child.wait_with_output()));

    let Ok(output) = exited.recv_timeout(DEADLINE) else {
        let _ = kill(pid, Signal::SIGKILL);
        panic!("the process did not exit: {:?}", exited.recv_timeout(DEADLINE));
    };
    output.expect("its output is readable")
}

/// The options of a Rust client that waits as long as it can.
pub(crate) fn patient_options() -> Options {
    Options::default().timeout(TIMEOUT_MAX)
}

/// Builds the `Authorization` header from the `--password-file` in `args`.
fn authorization(args: &[&str]) -> String {
    let file = args.iter().position(|arg| *arg == "--password-file").map(|at| args[at + 1]);
    let password = file.map(|file| std::fs::read_to_string(file).expect("the node has read it as well"));
    password.map_or_else(String::new, |password| format!("Authorization: Bearer {}\r\n", password.trim_end()))
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs a node that is expected to fail at startup.
pub(crate) fn refused(args: &[&str]) -> Output {
    refused_logging_to(Stdio::piped(), args)
}

/// Like [`refused`], with a limit on open files.
pub(crate) fn refused_with_files(limit: u32, args: &[&str]) -> Output {
    run_to_exit(trellis_with_files(limit, args).stderr(Stdio::piped()))
}

/// Like [`refused`], but sends standard error to `log`.
pub(crate) fn refused_logging_to(log: impl Into<Stdio>, args: &[&str]) -> Output {
    // Admission comes first, because the admitted tests need turns to finish.
    let mut command = trellis(args);
    let _turn = ports::Turn::take(&mut command, args);
    run_to_exit(command.stderr(log))
}

fn run_to_exit(command: &mut Command) -> Output {
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("the node can be started");
    let output = output_of(child);
    seen::record(&format!("trellis, {}", output.status), &output.stderr);
    output
}

/// Connects and sets a read timeout.
pub(crate) fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap_or_else(|error| panic!("{address}: {error}"));
    stream.set_read_timeout(Some(DEADLINE)).expect("a nonzero timeout");
    stream
}

/// Polls until the closure returns `Some`. Panics after [`DEADLINE`].
#[track_caller]
pub(crate) fn until<T>(what: impl Display, mut poll: impl FnMut() -> Option<T>) -> T {
    let (_quiet, pause) = channel::<()>();
    let began = Instant::now();
    loop {
        let polled = Instant::now();
        if let Some(seen) = poll() {
            return seen;
        }
        assert!(began.elapsed() < DEADLINE, "timed out waiting for: {what}");
        // Polling a slow page must not take the CPU time that the nodes need.
        let _ = pause.recv_timeout((4 * polled.elapsed()).clamp(POLL_INTERVAL, 10 * POLL_INTERVAL));
    }
}

/// Injects a fault through an admin request that only the nodes of tests accept.
pub(crate) fn inject_fault(node: &Node, request: &'static [u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = patient_options().connect([&node.main]).await.expect("the node answers");
        // The node may stop before it replies.
        let _ = client.admin(Some(&node.main), request).await;
    });
}

/// Parses the Prometheus text format (0.0.4). Checks that each family is declared once, before its samples, and that
/// samples are unique.
pub(crate) fn parse_metrics(page: &str) -> BTreeMap<String, f64> {
    let is_name = |name: &str| {
        !name.is_empty()
            && !name.starts_with(|c: char| c.is_ascii_digit())
            && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
    };
    let (mut families, mut samples) = (BTreeMap::new(), BTreeMap::new());
    let (mut current, mut described) = (String::new(), "");
    assert!(page.ends_with('\n'));
    for line in page.lines() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            (described, _) = help.split_once(' ').expect("a name and a help text");
            continue;
        }
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            let (name, kind) = declared.split_once(' ').expect("a name and a type");
            assert!(is_name(name) && ["counter", "gauge", "histogram"].contains(&kind), "{line}");
            assert!(families.insert(name.to_owned(), kind).is_none(), "declared twice: {line}");
            assert_eq!(name, described, "missing HELP");
            assert_eq!(kind == "counter", name.ends_with("_total"), "{line}");
            name.clone_into(&mut current);
            continue;
        }
        let (series, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("no value: {line}"));
        let (name, labels) = series.split_once('{').map_or((series, None), |(name, rest)| (name, Some(rest)));
        let suffixes: &[&str] = if families[&current] == "histogram" { &["_bucket", "_sum", "_count"] } else { &[""] };
        assert!(suffixes.iter().any(|suffix| name == format!("{current}{suffix}")), "not under its family: {line}");
        for label in labels.map_or("", |labels| labels.strip_suffix('}').expect("closed")).split_terminator(',') {
            let (label, text) = label.split_once('=').unwrap_or_else(|| panic!("{line}"));
            let text = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
            assert!(is_name(label) && text.is_some_and(|text| !text.contains(['"', '\\'])), "{line}");
        }
        let value: f64 = value.parse().unwrap_or_else(|_| panic!("not a number: {line}"));
        assert!(samples.insert(series.to_owned(), value).is_none(), "twice: {line}");
    }
    samples
}
