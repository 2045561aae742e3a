//! Clients that send requests and pipelines through any node and record the results.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use trellis::base::level::Level;
use trellis::protocol::resp::value::Value;

use super::super::client::{Connection, Workload, error_response, now_us};
use super::super::history::Response;
use super::super::rng::SimRng;
use super::requests::{self, Command, Form, Request, Step, words};
use super::{ABORTED, MALFORMED, Mode, Operation, WRITES_MIN};

const CLIENTS: usize = 8;
/// Longer than the server's own timeout, so that no request is still running when the clients have ended.
const REPLY_TIMEOUT: Duration = Duration::from_secs(7);
/// How long clients continue after the schedule if too few writes were acknowledged.
const OVERTIME_MAX: Duration = Duration::from_secs(15);
/// Time limit for a request to a healthy, idle cluster.
const IDLE_LATENCY_MAX: Duration = Duration::from_secs(1);
/// One second for the locks of a dead node to expire, plus the time to fail over from a silent node.
const FAILOVER_MAX: Duration = Duration::from_millis(1_700);

/// The numbers that each step returned, or the failure.
type Replies = Result<Vec<Vec<i64>>, Response>;

/// Stores the initial values.
pub(super) async fn set_up(load: Rc<Workload>) {
    let (mut client, commands) = (Client::new(&load), requests::setup(load.seed));
    let node = load.targets.borrow()[0];
    client.level = Level::Quorum;
    let result = async {
        client.connect(node).await?;
        client.call_all(&commands).await
    };
    if let Err(error) = result.await {
        load.transactions.fail(format!("setup failed: {error:?}"));
    }
}

/// Sends random requests until the workload stops.
pub(super) async fn work(load: Rc<Workload>, pause_ms_max: u64) {
    let work = async |_| {
        let (mut client, mut stopped_us) = (Client::new(&load), None);
        loop {
            if load.stopped.get() {
                let overtime = since(*stopped_us.get_or_insert_with(now_us));
                if load.transactions.multi_key_writes() >= WRITES_MIN || overtime > OVERTIME_MAX {
                    return;
                }
            }
            client.send_random().await;
            sleep(Duration::from_millis(client.rng.range(1..pause_ms_max))).await;
        }
    };
    join_all((0..CLIENTS).map(work)).await;
}

/// Writes every key through each node, makes an uncontended transfer with `WATCH`, and reads every key. Nothing may
/// fail or wait for a lock.
pub(super) async fn use_each_node(load: Rc<Workload>) {
    let (mut client, nodes, id) = (Client::new(&load), load.targets.borrow().clone(), || load.history.next_id());
    let mut requests: Vec<_> = nodes.iter().map(|_| Request::write_all(id())).collect();
    requests.extend([Request::watched_transfer(id(), &mut client.rng), Request::read_all(id())]);
    for (request, node) in requests.into_iter().zip(nodes.iter().cycle()) {
        let (id, start_us) = (request.id, now_us());
        let response = client.execute(*node, vec![request]).await;
        let took = since(start_us);
        if !matches!(response, Response::Done(_)) || took > IDLE_LATENCY_MAX {
            load.transactions.fail(format!("service: #{id} through idle {node} ended in {response:?} after {took:?}"));
        }
    }
}

/// Checks that every key soon becomes writable through `node`. Another node has just died.
pub(super) async fn write_after_crash(load: Rc<Workload>, node: SocketAddr) {
    let (mut client, start_us) = (Client::new(&load), now_us());
    loop {
        let response = client.execute(node, vec![Request::write_all(load.history.next_id())]).await;
        let took = since(start_us);
        if took > FAILOVER_MAX {
            return load.transactions.fail(format!("failover: a write ended in {response:?} {took:?} after the crash"));
        } else if matches!(response, Response::Done(_)) {
            return load.history.record(&format!("all keys are writable {took:?} after the crash"));
        }
        sleep(Duration::from_millis(20)).await;
    }
}

fn since(start_us: u64) -> Duration {
    Duration::from_micros(now_us() - start_us)
}

struct Client<'a> {
    load: &'a Workload,
    mode: Mode,
    level: Level,
    rng: SimRng,
    connection: Option<(SocketAddr, Connection)>,
}

impl<'a> Client<'a> {
    fn new(load: &'a Workload) -> Self {
        let rng = SimRng::new(load.seed, &format!("client {}", load.history.next_id()));
        let (mode, level) = Mode::of(load.seed);
        Self { load, mode, level, rng, connection: None }
    }

    async fn send_random(&mut self) {
        let (targets, history) = (self.load.targets.borrow().clone(), &self.load.history);
        if targets.is_empty() {
            return;
        }
        // Switch nodes occasionally, so that every node drives transactions.
        let current = self.connection.as_ref().map(|(node, _)| *node);
        let kept = current.filter(|node| targets.contains(node) && self.rng.chance(90));
        let node = kept.unwrap_or_else(|| self.rng.pick(&targets));
        let pipeline = if self.rng.chance(15) {
            vec![Request::watched_transfer(history.next_id(), &mut self.rng)]
        } else {
            let length = if self.rng.chance(15) { self.rng.range(2..4) } else { 1 };
            (0..length).map(|_| Request::choose(history.next_id(), &mut self.rng)).collect()
        };
        self.execute(node, pipeline).await;
    }

    /// Sends the requests in one write and records each. Returns the response to the last. A request with `WATCH` must
    /// be the only one.
    async fn execute(&mut self, node: SocketAddr, mut pipeline: Vec<Request>) -> Response {
        let start_us = now_us();
        let watched = self.prepare(node, &mut pipeline[0]).await;
        let commands: Vec<_> = pipeline.iter().map(|request| request.commands(self.load.seed)).collect();
        if watched.is_ok() {
            self.send(&commands.concat()).await;
        } else {
            // The connection may still watch keys.
            self.connection = None;
        }
        let mut last = Response::Done(None);
        for (request, commands) in pipeline.into_iter().zip(commands) {
            let result = match watched.clone() {
                Ok(watched) => {
                    let replies = self.receive(commands.len()).await.and_then(|replies| parse(&request, &replies));
                    replies.map(|replies| [watched, replies].concat())
                }
                // No write was sent.
                Err(Response::Unknown(text)) => Err(Response::Refused(text)),
                Err(response) => Err(response),
            };
            last = result.as_ref().err().cloned().unwrap_or(Response::Done(None));
            let (response, replies) = (last.clone(), result.unwrap_or_default());
            let operation = Operation { request, node, start_us, end_us: now_us(), response, replies };
            self.load.history.record(&operation.line());
            self.load.transactions.operations.borrow_mut().push(operation);
        }
        last
    }

    /// Connects, then watches and reads the keys that the request watches. Returns their values.
    async fn prepare(&mut self, node: SocketAddr, request: &mut Request) -> Replies {
        self.connect(node).await?;
        let keys = request.keys()[..request.watched()].to_vec();
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let names: Vec<String> = keys.iter().map(|key| key.name(self.load.seed)).collect();
        self.call_all(&[words(&format!("WATCH {}", names.join(" ")))]).await?;
        let values = self.call_all(&Vec::from_iter(names.iter().map(|name| words(&format!("GET {name}"))))).await?;
        // Without isolation, `SET` could hide an acknowledged increment.
        if self.mode.is_serializable() {
            for step in &mut request.steps {
                if let Step::Add(key, amount) = *step
                    && let Some(n) = keys.iter().position(|watched| *watched == key)
                {
                    *step = Step::Set(key, values[n].first().unwrap_or(&0) + amount);
                }
            }
        }
        Ok(values)
    }

    async fn connect(&mut self, node: SocketAddr) -> Result<(), Response> {
        self.connection.take_if(|(current, _)| *current != node);
        if self.connection.is_none() {
            let opened = Connection::open(node, self.level).await;
            self.connection = Some((node, opened.map_err(|_| Response::Refused("no connection".to_owned()))?));
        }
        Ok(())
    }

    async fn call_all(&mut self, commands: &[Command]) -> Replies {
        self.send(commands).await;
        self.receive(commands.len()).await?.iter().map(numbers).collect()
    }

    /// After a failure, [`Self::receive`] reports an unknown outcome.
    async fn send(&mut self, commands: &[Command]) {
        if let Some((_, connection)) = &mut self.connection
            && !matches!(timeout(REPLY_TIMEOUT, connection.send(commands)).await, Ok(Ok(())))
        {
            self.connection = None;
        }
    }

    async fn receive(&mut self, count: usize) -> Result<Vec<Value>, Response> {
        let (mut replies, no_answer) = (Vec::new(), || Response::Unknown("no answer".to_owned()));
        let (node, mut connection) = self.connection.take().ok_or_else(no_answer)?;
        for _ in 0..count {
            let Ok(Ok(reply)) = timeout(REPLY_TIMEOUT, connection.receive()).await else { return Err(no_answer()) };
            replies.push(reply);
        }
        self.connection = Some((node, connection));
        Ok(replies)
    }
}

/// Interprets the replies to the commands of a request.
fn parse(request: &Request, replies: &[Value]) -> Replies {
    let (result, queued) = replies.split_last().expect("a request has a command");
    let aborted = || Err(Response::Refused(ABORTED.to_owned()));
    match (request.form, result) {
        (Form::Watch, Value::Null) => aborted(),
        (Form::Plain, Value::Error(text)) if &text[..] == b"ERR no such key" => aborted(),
        (_, Value::Error(text)) if text.starts_with(b"EXECABORT") => {
            // Report the cause if there is one.
            Err(queued.iter().find_map(|reply| numbers(reply).err()).unwrap_or_else(|| error_response(text)))
        }
        (_, Value::Error(text)) => Err(error_response(text)),
        (Form::Plain, reply) => Ok(vec![numbers(reply)?]),
        (_, Value::Array(items)) if items.len() == request.steps.len() - request.watched() => {
            // The error of one step says nothing about the others.
            items.iter().map(numbers).collect::<Replies>().map_err(|error| match error {
                Response::Refused(text) => Response::Unknown(text),
                other => other,
            })
        }
        (_, other) => Err(Response::Unknown(format!("{MALFORMED} {other:?}"))),
    }
}

/// The numbers in a reply, or its first error.
fn numbers(reply: &Value) -> Result<Vec<i64>, Response> {
    let malformed = || Response::Unknown(format!("{MALFORMED} {reply:?}"));
    match reply {
        Value::Null | Value::Simple(_) => Ok(Vec::new()),
        Value::Int(number) => Ok(vec![*number]),
        Value::Bulk(text) => {
            String::from_utf8_lossy(text).split_terminator(',').map(|n| n.parse().map_err(|_| malformed())).collect()
        }
        Value::Array(items) => Ok(items.iter().map(numbers).collect::<Replies>()?.concat()),
        Value::Error(text) => Err(error_response(text)),
        _ => Err(malformed()),
    }
}
