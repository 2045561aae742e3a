//! Clients that send requests at `quorum` through any node and record the results.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use trellis::base::level::Level;
use trellis::protocol::resp::value::Value;

use super::super::client::{Connection, REQUEST_TIMEOUT, Workload, error_response, now_us};
use super::super::history::Response;
use super::super::rng::SimRng;
use super::Operation;
use super::commands::{Key, Request, Role, elements};

/// Attempts of a request that must succeed.
const ATTEMPTS_MAX: usize = 20;

pub(super) type Requests = fn(&Key, &Workload) -> Vec<Request>;

/// Sends the requests for all keys in parallel. Repeats those that fail without an effect.
pub(super) async fn send_to_each_key(load: Rc<Workload>, requests: Requests) {
    let send = async |key: Key| {
        let mut client = Client::new(&load);
        for request in requests(&key, &load) {
            for _ in 0..ATTEMPTS_MAX {
                match client.execute(&key, request.clone()).await {
                    Response::Done(_) => break,
                    Response::Unknown(_) if request.role != Role::Read => break,
                    _ => sleep(Duration::from_millis(100)).await,
                }
            }
        }
    };
    join_all(Key::all(load.seed).into_iter().map(send)).await;
}

/// Sends random requests until the workload stops. A quarter go to one key, so that they overlap.
pub(super) async fn work(load: Rc<Workload>, clients: usize) {
    let keys = Key::all(load.seed);
    let work = async |_| {
        let mut client = Client::new(&load);
        while !load.stopped.get() {
            let index = if client.rng.chance(25) { load.seed } else { client.rng.range(0..keys.len() as u64) };
            let key = &keys[index as usize % keys.len()];
            let request = key.choose(&mut client.rng, load.history.next_id());
            client.execute(key, request).await;
            sleep(Duration::from_millis(client.rng.range(1..60))).await;
        }
    };
    join_all((0..clients).map(work)).await;
}

struct Client<'a> {
    load: &'a Workload,
    rng: SimRng,
    /// An idle connection for each database.
    connections: [Option<Connection>; 2],
}

impl<'a> Client<'a> {
    fn new(load: &'a Workload) -> Self {
        let rng = SimRng::new(load.seed, &format!("client {}", load.history.next_id()));
        Self { load, rng, connections: [None, None] }
    }

    async fn execute(&mut self, key: &Key, request: Request) -> Response {
        let start_us = now_us();
        let (response, returned) = match self.send(key.database, &request).await {
            Ok(Value::Error(text)) => (error_response(&text), Vec::new()),
            Ok(reply) => (Response::Done(None), elements(&reply)),
            Err(response) => (response, Vec::new()),
        };
        let operation =
            Operation { key: key.label(), request, start_us, end_us: now_us(), response: response.clone(), returned };
        self.load.history.record(&operation.line());
        self.load.collections.0.borrow_mut().push(operation);
        response
    }

    async fn send(&mut self, database: u8, request: &Request) -> Result<Value, Response> {
        let mut connection = self.connect(database).await.map_err(|_| Response::Refused("no connection".to_owned()))?;
        let args: Vec<&str> = request.args.iter().map(String::as_str).collect();
        let Ok(Ok(reply)) = timeout(REQUEST_TIMEOUT, connection.call(&args)).await else {
            return Err(Response::Unknown("no answer".to_owned()));
        };
        // Switch nodes occasionally, so that every node serves every key.
        self.connections[usize::from(database)] = self.rng.chance(90).then_some(connection);
        Ok(reply)
    }

    async fn connect(&mut self, database: u8) -> io::Result<Connection> {
        if let Some(connection) = self.connections[usize::from(database)].take() {
            return Ok(connection);
        }
        let to = self.rng.pick(&self.load.targets.borrow());
        let mut connection = Connection::open(to, Level::Quorum).await?;
        match timeout(REQUEST_TIMEOUT, connection.call(&["SELECT", &database.to_string()])).await?? {
            Value::Simple(_) => Ok(connection),
            other => {
                self.load.history.remark(&format!("SELECT failed: {other:?}"));
                Err(io::ErrorKind::ConnectionRefused.into())
            }
        }
    }
}
