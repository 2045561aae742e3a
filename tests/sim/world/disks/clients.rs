//! Clients that move money between accounts. Each transaction also stores a receipt, which shows whether it survived.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use trellis::base::level::Level;
use trellis::protocol::resp::value::Value;

use crate::world::client::{Connection, Workload, now_us};
use crate::world::rng::SimRng;

pub(super) const ACCOUNTS: usize = 16;
/// The first key of the cluster. It is on every disk that is not empty.
pub(super) const MARKER: &str = "marker";
const WRITERS: usize = 8;
const TIMEOUT: Duration = Duration::from_millis(1_000);
const PROBE_EVERY: Duration = Duration::from_millis(250);

/// A transaction that was sent.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    /// Unique in the run. It is also the amount.
    pub(super) id: u64,
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) acknowledged_at: Option<Duration>,
}

impl Transfer {
    /// The value of the receipt, which occurs nowhere else.
    pub(super) fn receipt(&self) -> String {
        format!("<paid-{}>", self.id)
    }
}

/// What the clients have done.
#[derive(Default)]
pub(crate) struct Ledger {
    pub(super) prefix: Cell<&'static str>,
    pub(super) is_loading: Cell<bool>,
    /// The clients hardly pause between transactions.
    pub(super) is_bursting: Cell<bool>,
    pub(super) transfers: RefCell<Vec<Transfer>>,
    /// The writes that were acknowledged in these periods may be lost.
    pub(super) exempt: RefCell<Vec<Range<Duration>>>,
    /// Until then, a node may serve without the cluster's data, because it cannot know of the cluster.
    pub(super) may_be_empty_until: Cell<Duration>,
    pub(super) failures: RefCell<Vec<String>>,
}

impl Ledger {
    pub(crate) fn operations(&self) -> usize {
        self.transfers.borrow().len()
    }

    pub(crate) fn acknowledged_writes(&self) -> usize {
        self.transfers.borrow().iter().filter(|transfer| transfer.acknowledged_at.is_some()).count()
    }

    pub(super) fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix.get())
    }

    pub(super) fn account_key(&self, account: usize) -> String {
        self.key(&format!("account-{account}"))
    }

    pub(super) fn receipt_key(&self, transfer: &Transfer) -> String {
        self.key(&format!("receipt-{}", transfer.id))
    }
}

fn now() -> Duration {
    Duration::from_micros(now_us())
}

/// Sends commands in one write, and returns the reply to the last. Keeps the connection if there is one.
pub(super) async fn call(connection: &mut Option<Connection>, to: SocketAddr, commands: &[String]) -> Option<Value> {
    let commands: Vec<Vec<&str>> = commands.iter().map(|command| command.split(' ').collect()).collect();
    let exchange = async {
        let mut open = match connection.take() {
            Some(open) => open,
            None => Connection::open(to, Level::One).await.ok()?,
        };
        open.send(&commands).await.ok()?;
        for _ in 1..commands.len() {
            open.receive().await.ok()?;
        }
        let reply = open.receive().await.ok()?;
        *connection = Some(open);
        Some(reply)
    };
    timeout(TIMEOUT, exchange).await.ok().flatten()
}

fn choose_node(load: &Workload, rng: &mut SimRng) -> Option<SocketAddr> {
    let targets = load.targets.borrow();
    (!targets.is_empty()).then(|| rng.pick(&targets))
}

/// Runs until the workload stops.
pub(super) async fn work(load: Rc<Workload>) {
    tokio::join!(join_all((0..WRITERS).map(|number| transfer(&load, number))), probe(&load));
}

async fn transfer(load: &Workload, number: usize) {
    let (ledger, mut rng) = (&load.ledger, SimRng::new(load.seed, &format!("transfers {number}")));
    let mut connection = None;
    while !load.stopped.get() {
        let pause_ms_max = if ledger.is_bursting.get() { 10 } else { 200 };
        sleep(Duration::from_millis(rng.range(1..pause_ms_max))).await;
        let Some(node) = choose_node(load, &mut rng).filter(|_| ledger.is_loading.get()) else { continue };
        let (id, accounts) = (load.history.next_id(), rng.permutation(ACCOUNTS));
        let transfer = Transfer { id, from: accounts[0], to: accounts[1], acknowledged_at: None };
        // A change to a hash is replicated as a delta, which needs the right base.
        let commands = [
            "MULTI".to_owned(),
            format!("HINCRBY {} balance -{id}", ledger.account_key(transfer.from)),
            format!("SET {} {}", ledger.receipt_key(&transfer), transfer.receipt()),
            format!("HINCRBY {} balance {id}", ledger.account_key(transfer.to)),
            "EXEC".to_owned(),
        ];
        let position = ledger.operations();
        ledger.transfers.borrow_mut().push(transfer);
        let reply = call(&mut connection, node, &commands).await;
        load.history.record(&format!("{:>11} transfer {id} -> {reply:?}", now_us()));
        let is_done = matches!(&reply, Some(Value::Array(all)) if !all.iter().any(|it| matches!(it, Value::Error(_))));
        ledger.transfers.borrow_mut()[position].acknowledged_at = is_done.then(now);
        if !is_done || rng.chance(5) {
            connection = None;
            sleep(Duration::from_millis(if is_done { 0 } else { 200 })).await;
        }
    }
}

/// Reports the first node that serves without the cluster's data.
async fn probe(load: &Workload) {
    let (ledger, mut rng) = (&load.ledger, SimRng::new(load.seed, "probe"));
    while !load.stopped.get() {
        sleep(PROBE_EVERY).await;
        let (Some(node), began) = (choose_node(load, &mut rng), now()) else { continue };
        let reply = call(&mut None, node, &[format!("GET {}", ledger.key(MARKER))]).await;
        if reply == Some(Value::Null) && began > ledger.may_be_empty_until.get() {
            return ledger.failures.borrow_mut().push(format!("empty cluster: {node} serves no data at {began:?}"));
        }
    }
}
