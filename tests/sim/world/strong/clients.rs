//! Clients that use the strong keyspace through any node and record the results.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use trellis::base::level::Level;
use trellis::protocol::resp::value::Value;

use super::PREFIX;
use super::checker::{ACCOUNTS, Action, Record};
use crate::world::client::{Connection, Workload, error_response, now_us};
use crate::world::cluster::REPLICA_PORT;
use crate::world::history::Response;
use crate::world::rng::SimRng;

const WRITERS: usize = 8;
const READERS: usize = 4;
/// Objects that take writes. An object's number modulo 3 makes it a register, a queue or a set of accounts.
const OBJECTS: usize = 6;
/// Each unknown outcome can double the checker's work, so an object is replaced after this many.
const UNKNOWN_MAX: usize = 4;
/// Most clients soon try another node. Others wait for the server's own timeout.
const TIMEOUTS_MS: [u64; 4] = [400, 400, 1_500, 6_000];
/// The receiving account is not declared as a key.
const TRANSFER: &str = "return{redis.call('DECRBY',KEYS[1],ARGV[2]),redis.call('INCRBY',ARGV[1],ARGV[2])}";

/// Runs for `ARGV[1]` seconds, and adds to a key. Commands are split at spaces, so it has tabs.
const SLOW_ADD: &str =
    "local\tt=os.clock()+ARGV[1]\trepeat\tuntil\tos.clock()>t\treturn\tredis.call('INCRBY',KEYS[1],ARGV[2])";
/// The number of a set of accounts.
const FIRST_ACCOUNTS: usize = 2;
/// The objects that are pairs of databases, from 1 and 2 upwards.
const PAIRS: std::ops::Range<usize> = 1_000..1_007;
/// Runs a command, and replies with nothing instead of a status.
const CALL: &str = "local\tr=redis.call(unpack(ARGV))\treturn\ttype(r)=='table'and{}or\tr";

fn name(object: usize) -> String {
    format!("{PREFIX}{{{object}}}")
}

fn read(object: usize) -> Action {
    if PAIRS.contains(&object) {
        Action::GetIn(object % 2)
    } else {
        [Action::Get, Action::Range, Action::Balances][object % 3]
    }
}

/// The object that has replaced this one, or else itself.
fn current(load: &Workload, mut object: usize) -> usize {
    while load.strong.unknown.borrow().get(&object) >= Some(&UNKNOWN_MAX) {
        object += OBJECTS;
    }
    object
}

/// Sends a slow transaction now and then, until the workload stops.
pub(super) async fn work_slowly(load: Rc<Workload>) {
    let mut client = Client::new(&load);
    while !load.stopped.get() {
        let script_ms = client.rng.pick(&[20, 300, 300, 700]);
        client.transfer_slowly(script_ms).await;
        sleep(Duration::from_millis(client.rng.range(1_000..6_000))).await;
    }
}

/// Sends a transaction that outlasts every timeout for a silent node. It must succeed.
pub(super) async fn transfer_slowly(load: Rc<Workload>) {
    if let Some(error) = Client::new(&load).transfer_slowly(1_200).await {
        load.strong.fail(format!("a slow transaction failed on a healthy cluster: {error:?}"));
    }
}

pub(super) async fn try_slow_transfer(load: Rc<Workload>) {
    Client::new(&load).transfer_slowly(1_200).await;
}

/// Reads the first register through one node.
pub(super) async fn read_through(load: Rc<Workload>, node: SocketAddr) {
    Client::connected_to(&load, node).await.execute(current(&load, 0), Action::Get, TIMEOUTS_MS[0]).await;
}

/// Sets the first register through one node, and waits for an election if necessary.
pub(super) async fn write_through(load: Rc<Workload>, node: SocketAddr) {
    let action = Action::Set(load.history.next_id() as i64);
    Client::connected_to(&load, node).await.execute(current(&load, 0), action, TIMEOUTS_MS[3]).await;
}

/// Sends one write to every object that is in use.
pub(super) async fn try_each_object(load: Rc<Workload>) {
    let write = async |first| {
        let (mut client, object) = (Client::new(&load), current(&load, first));
        let action = client.choose_write(object);
        client.execute(object, action, TIMEOUTS_MS[2]).await
    };
    join_all((0..OBJECTS).map(write)).await;
}

/// Writes to every object that is in use. Each must accept a write within `limit`.
pub(super) async fn write_each_object(load: Rc<Workload>, limit: Duration, situation: &'static str) {
    let write = async |first| {
        let (mut client, deadline) = (Client::new(&load), Instant::now() + limit);
        loop {
            let object = current(&load, first);
            let action = client.choose_write(object);
            match client.execute(object, action, TIMEOUTS_MS[2]).await {
                None => return,
                Some(_) if Instant::now() < deadline => sleep(Duration::from_millis(100)).await,
                Some(error) => {
                    return load.strong.fail(format!("{} is unavailable {situation}: {error:?}", name(object)));
                }
            }
        }
    };
    join_all((0..OBJECTS).map(write)).await;
}

/// Sends random requests until the workload stops.
pub(super) async fn work(load: Rc<Workload>, pause_ms_max: u64) {
    let work = async |number| {
        let mut client = Client::new(&load);
        while !load.stopped.get() {
            let object = current(&load, client.rng.range(0..OBJECTS as u64) as usize);
            let action = if number < WRITERS { client.choose_write(object) } else { read(object) };
            let timeout_ms = client.rng.pick(&TIMEOUTS_MS);
            client.execute(object, action, timeout_ms).await;
            sleep(Duration::from_millis(client.rng.range(1..pause_ms_max))).await;
        }
    };
    join_all((0..WRITERS + READERS).map(work)).await;
}

/// Sets, reads, flushes and swaps pairs of databases until the workload stops.
pub(super) async fn use_databases(load: &Workload, pause_ms_max: u64) {
    let work = async |number| {
        let mut client = Client::new(load);
        let is_usable = |pair: &usize| load.strong.unknown.borrow().get(pair) < Some(&UNKNOWN_MAX);
        while let Some(pair) = PAIRS.filter(is_usable).find(|_| !load.stopped.get()) {
            let side = client.rng.range(0..2) as usize;
            let read = client.rng.pick(&[Action::GetIn(side), Action::Size(side)]);
            let action = if number < 2 { client.choose_write(pair) } else { read };
            let timeout_ms = client.rng.pick(&TIMEOUTS_MS);
            client.execute(pair, action, timeout_ms).await;
            sleep(Duration::from_millis(client.rng.range(1..pause_ms_max))).await;
        }
    };
    join_all((0..4).map(work)).await;
}

/// Reads and writes every object. Nothing may fail.
pub(super) async fn use_each_object(load: Rc<Workload>) {
    let objects: Vec<usize> = load.strong.unknown.borrow().keys().copied().collect();
    let check = async |object| {
        let mut client = Client::new(&load);
        for action in [read(object), client.choose_write(object), read(object)] {
            if let Some(error) = client.execute(object, action, TIMEOUTS_MS[3]).await {
                load.strong.fail(format!("{}: {action:?} failed on a healthy cluster: {error:?}", name(object)));
            }
        }
    };
    join_all(objects.into_iter().map(check)).await;
}

struct Client<'a> {
    load: &'a Workload,
    rng: SimRng,
    connection: Option<Connection>,
    /// The command that makes the current operation take effect has been sent.
    is_sent: bool,
    /// If not 0, a transfer is a transaction of two scripts that each take this long.
    script_ms: u64,
}

impl<'a> Client<'a> {
    fn new(load: &'a Workload) -> Self {
        let rng = SimRng::new(load.seed, &format!("client {}", load.history.next_id()));
        Self { load, rng, connection: None, is_sent: false, script_ms: 0 }
    }

    async fn connected_to(load: &'a Workload, node: SocketAddr) -> Self {
        Self { connection: Connection::open(node, Level::One).await.ok(), ..Self::new(load) }
    }

    async fn transfer_slowly(&mut self, script_ms: u64) -> Option<Response> {
        self.script_ms = script_ms;
        let object = current(self.load, FIRST_ACCOUNTS);
        let action = self.choose_write(object);
        self.execute(object, action, TIMEOUTS_MS[3]).await
    }

    fn choose_write(&mut self, object: usize) -> Action {
        let (value, accounts) = (self.load.history.next_id() as i64, self.rng.permutation(ACCOUNTS));
        match object % 3 {
            _ if PAIRS.contains(&object) => {
                let side = self.rng.range(0..2) as usize;
                self.rng.pick(&[
                    Action::SetIn(side, value),
                    Action::SetIn(side, value),
                    Action::Flush(side),
                    Action::Swap,
                ])
            }
            0 => self.rng.pick(&[Action::Set(value), Action::Add(value)]),
            1 => self.rng.pick(&[Action::Push(value), Action::Pop]),
            _ => Action::Transfer { from: accounts[0], to: accounts[1], amount: value, watched: None },
        }
    }

    /// Runs and records one operation. Returns its failure, if any.
    async fn execute(&mut self, number: usize, mut action: Action, timeout_ms: u64) -> Option<Response> {
        let (object, start_us, history) = (name(number), now_us() as i64, &self.load.strong);
        self.is_sent = false;
        let result = timeout(Duration::from_millis(timeout_ms), self.send(number, &mut action)).await;
        let result = result.unwrap_or_else(|_| Err(Response::Unknown("no answer".to_owned())));
        let is_unknown = self.is_sent && action.writes() && matches!(result, Err(Response::Unknown(_)));
        *history.unknown.borrow_mut().entry(number).or_default() += usize::from(is_unknown);
        let record = Record { object, start_us, end_us: now_us() as i64, action, reply: result.clone().ok() };
        self.load.history.record(&format!("{} {:?}", record.line(), result.as_ref().err()));
        if result.is_ok() || is_unknown {
            history.records.borrow_mut().push(record);
        }
        if result.is_err() || PAIRS.contains(&number) || self.rng.chance(5) {
            self.connection = None;
        }
        result.err()
    }

    async fn send(&mut self, object: usize, action: &mut Action) -> Result<Vec<i64>, Response> {
        let (key, first) = (name(object), 1 + 2 * object.saturating_sub(PAIRS.start));
        if self.connection.is_none() {
            let (targets, refused) = (self.load.targets.borrow().clone(), || Response::Refused("no connection".into()));
            let mut to = (!targets.is_empty()).then(|| self.rng.pick(&targets)).ok_or_else(refused)?;
            if self.load.strong.uses_replica_ports.get() && self.rng.chance(50) {
                to.set_port(REPLICA_PORT);
            }
            self.connection = Some(Connection::open(to, Level::One).await.map_err(|_| refused())?);
        }
        let by_search = self.load.strong.reads_by_search.get();
        let command = match action {
            Action::Get if by_search => format!("FT.SEARCH main * INKEYS 1 {key} SORTBY v WITHSORTKEYS NOCONTENT"),
            Action::Set(value) if by_search => format!("HMSET {key} v {value}"),
            Action::Add(amount) if by_search => format!("HINCRBY {key} v {amount}"),
            Action::Get => format!("GET {key}"),
            Action::Set(value) => format!("SET {key} {value}"),
            Action::Add(amount) => format!("INCRBY {key} {amount}"),
            Action::Push(value) => format!("RPUSH {key} {value}"),
            Action::Pop if self.rng.chance(30) => format!("BLPOP {key} 0.1"),
            Action::Pop => format!("LPOP {key}"),
            Action::Range => format!("LRANGE {key} 0 -1"),
            Action::Balances => format!("MGET {key}0 {key}1 {key}2"),
            Action::GetIn(side) => self.prepare_in(first + *side, format!("GET {key}")).await?,
            Action::SetIn(side, value) => self.prepare_in(first + *side, format!("SET {key} {value}")).await?,
            Action::Size(side) => self.prepare_in(first + *side, "DBSIZE".into()).await?,
            Action::Flush(side) => self.prepare_in(first + *side, "FLUSHDB".into()).await?,
            Action::Swap => self.prepare_in(0, format!("SWAPDB {first} {}", first + 1)).await?,
            Action::Transfer { from, to, amount, watched } => {
                self.prepare_transfer(&format!("{key}{from}"), &format!("{key}{to}"), *amount, watched).await?
            }
        };
        self.is_sent = true;
        match self.call(&command).await? {
            Value::Null if command == "EXEC" => Err(Response::Refused("aborted".to_owned())),
            // The total of 0, or the sort key.
            Value::Array(reply) if command.starts_with("FT.") => self.numbers(&reply[reply.len() - 1]),
            reply => self.numbers(&reply),
        }
    }

    /// Selects a database, and chooses a script, a transaction or the plain command. Returns what is left to send.
    async fn prepare_in(&mut self, database: usize, command: String) -> Result<String, Response> {
        self.call(&format!("SELECT {database}")).await?;
        Ok(match self.rng.range(0..3) {
            0 => format!("EVAL {CALL} 0 {command}"),
            1 => command,
            _ => {
                self.call("MULTI").await?;
                self.call(&command).await.map(|_| "EXEC".to_owned())?
            }
        })
    }

    /// Chooses a script, a transaction or a watched transaction. Returns the command that completes it.
    async fn prepare_transfer(
        &mut self,
        from: &str,
        to: &str,
        amount: i64,
        watched: &mut Option<[i64; 2]>,
    ) -> Result<String, Response> {
        let seconds = self.script_ms as f64 / 1_000.0;
        let [debit, credit] = match self.rng.range(0..3) {
            _ if self.script_ms > 0 => {
                [(from, -amount), (to, amount)].map(|(key, add)| format!("EVAL {SLOW_ADD} 1 {key} {seconds} {add}"))
            }
            0 => return Ok(format!("EVAL {TRANSFER} 1 {from} {to} {amount}")),
            1 => [format!("DECRBY {from} {amount}"), format!("INCRBY {to} {amount}")],
            _ => {
                self.call(&format!("WATCH {from} {to}")).await?;
                let reply = self.call(&format!("MGET {from} {to}")).await?;
                let old = watched.insert(self.numbers(&reply)?.try_into().expect("MGET returns two values"));
                [format!("SET {from} {}", old[0] - amount), format!("SET {to} {}", old[1] + amount)]
            }
        };
        for command in ["MULTI", &debit, &credit] {
            self.call(command).await?;
        }
        Ok("EXEC".to_owned())
    }

    async fn call(&mut self, command: &str) -> Result<Value, Response> {
        let args: Vec<&str> = command.split(' ').collect();
        let reply = self.connection.as_mut().expect("the client is connected").call(&args).await;
        let reply = reply.map_err(|_| Response::Unknown("connection lost".to_owned()))?;
        self.numbers(&reply).map(|_| reply)
    }

    /// The numbers in a reply, or its first error.
    fn numbers(&self, reply: &Value) -> Result<Vec<i64>, Response> {
        Ok(match reply {
            Value::Null => vec![0],
            Value::Int(number) => vec![*number],
            Value::Bulk(text) => String::from_utf8_lossy(text).trim_start_matches('#').parse().into_iter().collect(),
            Value::Array(items) => items.iter().map(|item| self.numbers(item)).collect::<Result<Vec<_>, _>>()?.concat(),
            Value::Error(text) => {
                if ["ERR", "WRONGTYPE", "CROSSSLOT", "OOM"].iter().any(|code| text.starts_with(code.as_bytes())) {
                    self.load.strong.fail(format!("a valid request was rejected: {text:?}"));
                }
                return Err(error_response(text));
            }
            _ => Vec::new(),
        })
    }
}
