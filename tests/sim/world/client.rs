//! Simulated RESP clients. Each uses one consistency level and records its operations in the history.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use super::strong::StrongHistory;
use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use trellis::base::level::Level;
use trellis::protocol::resp::read::ReplyReader;
use trellis::protocol::resp::value::Value;
use turmoil::net::TcpStream;

use super::collections::CollectionHistory;
use super::disks::Ledger;
use super::history::{Action, Event, History, Response};
use super::jobs::JobHistory;
use super::objects::ObjectHistory;
use super::operations::KeptHistory;
use super::pauses::PauseHistory;
use super::rng::SimRng;
use super::transactions::TransactionHistory;

/// Request timeout.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_500);
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// State shared by all clients of a run.
pub(crate) struct Workload {
    pub(crate) history: History,
    pub(crate) jobs: JobHistory,
    pub(crate) collections: CollectionHistory,
    pub(crate) strong: StrongHistory,
    pub(crate) objects: ObjectHistory,
    pub(crate) transactions: TransactionHistory,
    pub(crate) kept: KeptHistory,
    pub(crate) pauses: PauseHistory,
    pub(crate) ledger: Ledger,
    /// Nodes that clients may connect to.
    pub(crate) targets: RefCell<Vec<SocketAddr>>,
    /// Set to stop clients from starting operations.
    pub(crate) stopped: Cell<bool>,
    /// Number of running workers.
    pub(crate) running: Cell<usize>,
    pub(crate) seed: u64,
}

/// Simulated time.
pub(crate) fn now_us() -> u64 {
    turmoil::sim_elapsed().map_or(0, |elapsed| elapsed.as_micros() as u64)
}

pub(super) struct Connection {
    stream: TcpStream,
    buf: BytesMut,
    reader: ReplyReader,
}

impl Connection {
    pub(super) async fn open(to: SocketAddr, level: Level) -> io::Result<Self> {
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(to)).await.map_err(|_| timed_out())??;
        let mut connection = Self { stream, buf: BytesMut::new(), reader: ReplyReader::new(8 << 20) };
        let consistency = level.to_string();
        let response =
            tokio::time::timeout(REQUEST_TIMEOUT, connection.call(&["TRELLIS", "CONSISTENCY", &consistency])).await;
        match response.map_err(|_| timed_out())?? {
            Value::Simple(_) => Ok(connection),
            other => Err(io::Error::other(format!("{other:?}"))),
        }
    }

    pub(super) async fn call(&mut self, parts: &[&str]) -> io::Result<Value> {
        self.send(&[parts.to_vec()]).await?;
        self.receive().await
    }

    /// Sends the commands in one write.
    pub(super) async fn send(&mut self, commands: &[Vec<impl AsRef<str>>]) -> io::Result<()> {
        let mut text = String::new();
        for parts in commands {
            text.push_str(&format!("*{}\r\n", parts.len()));
            for part in parts.iter().map(AsRef::as_ref) {
                text.push_str(&format!("${}\r\n{part}\r\n", part.len()));
            }
        }
        self.stream.write_all(text.as_bytes()).await
    }

    pub(super) async fn receive(&mut self) -> io::Result<Value> {
        loop {
            if let Some(value) = self.reader.next(&mut self.buf).map_err(io::Error::other)? {
                return Ok(value);
            }
            if self.stream.read_buf(&mut self.buf).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

/// Counts `client` as running from now until it ends.
pub(super) fn counted(load: Rc<Workload>, client: impl Future<Output = ()>) -> impl Future<Output = ()> {
    load.running.set(load.running.get() + 1);
    async move {
        client.await;
        load.running.set(load.running.get() - 1);
    }
}

/// Classifies an error reply by whether the request may have been applied.
pub(super) fn error_response(text: &[u8]) -> Response {
    let text = String::from_utf8_lossy(text).into_owned();
    let unsure = (text.starts_with("NOQUORUM") || text.starts_with("TIMEOUT")) && !text.ends_with("applied: no");
    if unsure { Response::Unknown(text) } else { Response::Refused(text) }
}

fn timed_out() -> io::Error {
    io::ErrorKind::TimedOut.into()
}

/// A simulated client.
pub(crate) struct Worker {
    load: Rc<Workload>,
    number: usize,
    level: Level,
    rng: SimRng,
    connection: Option<Connection>,
    /// The only node it connects to; any node if `None`.
    pub(super) node: Option<SocketAddr>,
    /// The write-once (`s`) keys that this client has written.
    members: Vec<String>,
}

impl Worker {
    pub(crate) fn new(load: Rc<Workload>, number: usize, level: Level) -> Self {
        load.running.set(load.running.get() + 1);
        let rng = SimRng::new(load.seed, &format!("client {number}"));
        Self { load, number, level, rng, connection: None, node: None, members: Vec::new() }
    }

    /// Runs random operations until the workload stops.
    pub(crate) async fn work(mut self, pace_ms: Rc<Cell<u64>>) {
        while !self.load.stopped.get() {
            let (key, action) = self.choose();
            self.execute(key, action).await;
            self.rest(pace_ms.get()).await;
        }
        self.finish();
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.load.stopped.get()
    }

    pub(super) fn finish(self) {
        self.load.running.set(self.load.running.get() - 1);
    }

    /// Sets every key to a new value.
    pub(super) async fn write_all(mut self, keys: Vec<String>) {
        for key in keys {
            self.execute(key, Action::Set(format!("v{}", self.load.history.next_id()))).await;
        }
        self.finish();
    }

    /// Sleeps for up to `longest_ms`, checking every second whether the workload has stopped.
    async fn rest(&mut self, longest_ms: u64) {
        let mut left = self.rng.range(1..longest_ms + 1);
        while left > 0 && !self.load.stopped.get() {
            let step = left.min(1_000);
            tokio::time::sleep(Duration::from_millis(step)).await;
            left -= step;
        }
    }

    /// Reads every key, with bounded retries.
    pub(crate) async fn read_all(mut self, keys: Vec<String>) {
        for key in keys {
            for _ in 0..20 {
                if self.execute(key.clone(), Action::Get).await {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        self.finish();
    }

    /// Picks a random key and action.
    ///
    /// The key's first letter is its workload: `r` register, `c` counter, `d` set and delete, `e` set with a TTL, `s`
    /// write once. The second is the level, `q` or `o`, because quorum guarantees do not hold for keys that are also
    /// written at `one`.
    fn choose(&mut self) -> (String, Action) {
        let level = if self.level == Level::One { 'o' } else { 'q' };
        let (kind, reads) = (self.rng.range(0..12), self.rng.chance(50));
        let fresh = |load: &Workload| format!("v{}", load.history.next_id());
        match kind {
            0..5 => {
                let key = format!("r{level}{}", self.rng.range(0..8));
                (key, if reads { Action::Get } else { Action::Set(fresh(&self.load)) })
            }
            5..7 => {
                let key = format!("c{level}{}", self.rng.range(0..4));
                (key, if self.rng.chance(20) { Action::Get } else { Action::Increment })
            }
            7..9 => {
                let key = format!("d{level}{}", self.rng.range(0..40));
                let act = self.rng.range(0..3);
                let action = if act == 0 { Action::Set(fresh(&self.load)) } else { Action::Delete };
                (key, if act == 2 { Action::Get } else { action })
            }
            9..11 if reads && !self.members.is_empty() => {
                let member = self.rng.range(0..self.members.len() as u64) as usize;
                (self.members[member].clone(), Action::Get)
            }
            9..11 => {
                let value = fresh(&self.load);
                self.members.push(format!("s{level}{value}"));
                (format!("s{level}{value}"), Action::Set(value))
            }
            _ => {
                let key = format!("e{level}{}", self.rng.range(0..20));
                let ms = self.rng.range(100..8_000);
                (key, if reads { Action::Get } else { Action::SetFor(fresh(&self.load), ms) })
            }
        }
    }

    /// Runs and records one operation. Returns true if it succeeded.
    pub(super) async fn execute(&mut self, key: String, action: Action) -> bool {
        let start_us = now_us();
        let response = match self.connected().await {
            Ok(()) => self.send(&key, &action).await,
            Err(error) => Response::Refused(format!("no connection: {}", error.kind())),
        };
        let done = matches!(response, Response::Done(_));
        self.load.history.push(Event { worker: self.number, key, action, start_us, end_us: now_us(), response });
        done
    }

    async fn connected(&mut self) -> io::Result<()> {
        // Switch nodes occasionally, so that every node serves every key.
        if self.connection.is_some() && self.rng.chance(95) {
            return Ok(());
        }
        let targets = self.load.targets.borrow().clone();
        if targets.is_empty() {
            return Err(io::ErrorKind::NotFound.into());
        }
        let to = self.node.unwrap_or_else(|| self.rng.pick(&targets));
        self.connection = None;
        self.connection = Some(Connection::open(to, self.level).await?);
        Ok(())
    }

    async fn send(&mut self, key: &str, action: &Action) -> Response {
        let connection = self.connection.as_mut().expect("just connected");
        let ms;
        let parts: Vec<&str> = match action {
            Action::Set(value) => vec!["SET", key, value],
            Action::SetFor(value, px) => {
                ms = px.to_string();
                vec!["SET", key, value, "PX", &ms]
            }
            Action::Get => vec!["GET", key],
            Action::Delete => vec!["DEL", key],
            Action::Increment => vec!["INCR", key],
        };
        let answer =
            tokio::time::timeout(REQUEST_TIMEOUT, connection.call(&parts)).await.unwrap_or_else(|_| Err(timed_out()));
        match answer {
            Ok(Value::Error(text)) => error_response(&text),
            Ok(Value::Null) => Response::Done(None),
            Ok(Value::Int(n)) => Response::Done(Some(n.to_string())),
            Ok(Value::Bulk(text) | Value::Simple(text)) => {
                Response::Done(Some(String::from_utf8_lossy(&text).into_owned()))
            }
            Ok(other) => Response::Unknown(format!("{other:?}")),
            Err(error) => {
                self.connection = None;
                Response::Unknown(format!("no answer: {}", error.kind()))
            }
        }
    }
}
