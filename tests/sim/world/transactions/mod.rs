//! The `transactions` scenario: transactions, scripts and multi-key commands over a few keys without hash tags.

mod checks;
mod clients;
mod requests;
mod serializability;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use trellis::base::level::Level;

use super::client::counted;
use super::cluster::{self, NODES, StopQuery};
use super::history::Response;
use super::rng::SimRng;
use super::run::Run;
use super::scenario::{Fault, Plan};
use checks::Violation;
use requests::{Key, Kind, Request, Step};

/// The acknowledged writes of several keys that a run must have.
const WRITES_MIN: usize = 100;
/// The refusal of an `EXEC` whose watched keys changed, or of a `RENAME` without a source. It is not an error.
const ABORTED: &str = "aborted";
/// Starts the description of a reply that has the wrong shape.
const MALFORMED: &str = "malformed reply";
/// Time limit for each phase of a planned change, and how often its condition is tested.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long all clients use a node before it is killed.
const DRIVING_TIME: Duration = Duration::from_millis(400);

/// What happens to the cluster during a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// No faults.
    Calm,
    /// No faults, on one node.
    SingleNode,
    /// Joins, leaves and graceful restarts, one at a time.
    Maintenance,
    /// A crash and a partition. A request that is not acknowledged may be applied in part.
    Faults,
    /// The node that drives all transactions dies. Only errors and the return of service are checked.
    Failover,
}

impl Mode {
    /// The mode of a seed and the level of its clients.
    fn of(seed: u64) -> (Self, Level) {
        match seed % 8 {
            0 => (Self::Calm, Level::Quorum),
            1 => (Self::Calm, Level::One),
            2 => (Self::Maintenance, Level::Quorum),
            3 => (Self::Maintenance, Level::One),
            4 | 6 => (Self::Faults, Level::Quorum),
            5 => (Self::SingleNode, if seed % 16 == 5 { Level::One } else { Level::Quorum }),
            _ => (Self::Failover, Level::One),
        }
    }

    fn is_calm(self) -> bool {
        matches!(self, Self::Calm | Self::SingleNode)
    }

    fn is_serializable(self) -> bool {
        self.is_calm() || self == Self::Maintenance
    }
}

/// A request and its result. Times are in simulated microseconds.
struct Operation {
    request: Request,
    node: SocketAddr,
    start_us: u64,
    end_us: u64,
    response: Response,
    /// The numbers that each step returned. Empty unless the request was acknowledged.
    replies: Vec<Vec<i64>>,
}

impl Operation {
    fn is_done(&self) -> bool {
        matches!(self.response, Response::Done(_))
    }

    fn results(&self) -> impl Iterator<Item = (Step, &[i64])> {
        self.request.steps.iter().copied().zip(self.replies.iter().map(Vec::as_slice))
    }

    fn reads(&self) -> impl Iterator<Item = (Key, &[i64])> {
        self.results().filter_map(|(step, reply)| if let Step::Read(key) = step { Some((key, reply)) } else { None })
    }

    fn violation(&self, problem: &str) -> Violation {
        (format!("{problem} (#{})", self.request.id), vec![self.request.id])
    }

    fn line(&self) -> String {
        let Self { request: Request { id, form, steps }, node, start_us, end_us, response, .. } = self;
        let result = |(step, reply): (Step, &[i64])| match step {
            Step::Read(key) if key.kind == Kind::Log => format!("{} entries to {:?}", reply.len(), reply.last()),
            _ => format!("{reply:?}"),
        };
        let results = self.results().map(result).collect::<Vec<_>>().join(" ");
        format!("{start_us:>11} {end_us:>11} #{id} {} {form:?} {steps:?} -> {response:?} {results}", node.ip())
    }
}

#[derive(Default)]
pub(crate) struct TransactionHistory {
    /// The operations of all clients, in the order in which they ended.
    operations: RefCell<Vec<Operation>>,
    failures: RefCell<Vec<String>>,
}

impl TransactionHistory {
    pub(super) fn operations(&self) -> usize {
        self.operations.borrow().len()
    }

    pub(super) fn quorum_writes(&self, seed: u64) -> usize {
        let is_quorum = Mode::of(seed).1 == Level::Quorum;
        self.operations.borrow().iter().filter(|op| is_quorum && op.is_done() && op.request.writes()).count()
    }

    fn multi_key_writes(&self) -> usize {
        let counts = |op: &&Operation| op.is_done() && op.request.writes() && op.request.keys().len() > 1;
        self.operations.borrow().iter().filter(counts).count()
    }

    fn fail(&self, failure: String) {
        self.failures.borrow_mut().push(failure);
    }
}

impl Plan {
    /// One node or three to five, each with one to three shards. The seed selects the [`Mode`].
    pub(super) fn transactions(&mut self, seed: u64, rng: &mut SimRng) {
        (self.has_transactions, self.threads_max, self.has_dead_seed) = (true, 3, Default::default());
        self.nodes = rng.pick(&[3, 3, 4, 5]);
        self.starts_ms = std::array::from_fn(|n| 50 * n as u64);
        self.seeds = std::array::from_fn(|n| if n == 0 { Vec::new() } else { vec![0] });
        match Mode::of(seed).0 {
            Mode::Calm => (self.load_ms, self.tick_ms, self.pace_ms) = (2_500, rng.pick(&[2, 5]), 20),
            // On one node, only requests that arrive in the same tick overlap.
            Mode::SingleNode => (self.nodes, self.load_ms, self.tick_ms, self.pace_ms) = (1, 3_000, 10, 10),
            Mode::Maintenance => self.maintenance(rng),
            Mode::Faults => self.crash_and_partition(rng),
            Mode::Failover => {
                (self.load_ms, self.tick_ms, self.pace_ms) = (3_500, 5, 20);
                let n = rng.permutation(self.nodes)[0];
                self.faults.push((rng.range(300..800), Fault::KillDriver(n, rng.chance(50))));
                self.faults.push((3_000, Fault::Recover));
            }
        }
    }

    /// Two of a join, a leave and a restart. The load lasts until both have finished.
    fn maintenance(&mut self, rng: &mut SimRng) {
        (self.load_ms, self.tick_ms, self.pace_ms) = (3_000, 5, 120);
        let mut members = rng.permutation(self.nodes);
        for change in rng.permutation(3).into_iter().take(2) {
            let n = rng.pick(&members);
            let fault = match change {
                0 => {
                    self.joiners = usize::from(self.nodes == NODES);
                    members.push(self.nodes);
                    Fault::Start(self.nodes, false)
                }
                1 if members.len() > 3 => {
                    members.retain(|member| *member != n);
                    Fault::Leave(n)
                }
                _ => Fault::Restart(n),
            };
            self.faults.push((500, Fault::Planned(Box::new(fault))));
        }
    }

    /// One node loses its data, and one is cut off in one or both directions. Sometimes one is paused.
    fn crash_and_partition(&mut self, rng: &mut SimRng) {
        (self.load_ms, self.tick_ms, self.pace_ms) = (8_000, 5, 80);
        let [crashed, isolated, paused] = std::array::from_fn(|_| rng.permutation(self.nodes)[0]);
        let others = (0..self.nodes).filter(|other| *other != isolated);
        let is_one_way = rng.chance(25);
        let links = others.flat_map(|other| [(isolated, other), (other, isolated)]);
        let links: Vec<_> = links.filter(|(_, to)| !is_one_way || *to == isolated).collect();
        let crash = if rng.chance(50) { Fault::Crash(crashed) } else { Fault::PowerOff(crashed) };
        for (percent, fault, recovery) in [
            (100, crash, Fault::Start(crashed, false)),
            (100, Fault::Cut(links.clone()), Fault::Uncut(links)),
            (30, Fault::Freeze(paused), Fault::Thaw(paused)),
        ] {
            if rng.chance(percent) {
                let start = rng.range(500..6_000);
                self.faults.push((start, fault));
                self.faults.push(((start + rng.range(300..4_000)).min(self.load_ms), recovery));
            }
        }
        self.faults.push((self.load_ms, Fault::Recover));
    }
}

impl Run {
    /// The names of the scenario's keys. Other scenarios have none.
    pub(super) fn transaction_keys(&self) -> Vec<String> {
        let names = Key::all().map(|key| key.name(self.seed)).chain([requests::directory(self.seed)]);
        names.filter(|_| self.plan.has_transactions).collect()
    }

    /// Stores the initial values, then starts the clients.
    pub(super) fn begin_transactions(&mut self) {
        let shards: Vec<usize> = self.up().map(|host| host.threads).collect();
        self.record(&format!("{:?} on nodes with {shards:?} shards", Mode::of(self.seed)));
        self.run_client(clients::set_up(self.load.clone()));
        self.spawn(counted(self.load.clone(), clients::work(self.load.clone(), self.plan.pace_ms)));
    }

    /// Applies a join, leave or restart as an operator would, and waits until the cluster is healthy.
    pub(super) fn apply_planned(&mut self, change: Fault) {
        if let Fault::Restart(n) = change {
            self.hosts[n].may_stop.set(None);
            self.await_condition("safe_to_stop", |run| {
                run.hosts[n].may_stop.replace(Some(StopQuery::Pending)) == Some(StopQuery::Answered(true))
            });
        }
        let changes = |run: &Self| run.left as u64 + run.hosts.iter().map(|host| host.starts.get()).sum::<u64>();
        let (before, name) = (changes(self), format!("the end of {change:?}"));
        self.apply_fault(change);
        self.await_condition(&name, |run| changes(run) > before && run.health_problem().is_none());
    }

    pub(super) fn await_condition(&mut self, name: &str, holds: impl Fn(&Self) -> bool) {
        let deadline = self.sim.elapsed() + CHANGE_TIMEOUT;
        while !holds(self) {
            if self.sim.elapsed() > deadline || !self.steps(CHANGE_POLL_INTERVAL) {
                return self.failures.push(format!("maintenance: gave up on {name}: {:?}", self.health_problem()));
            }
        }
    }

    /// Sends all clients to node `n` and kills it. They pause until another node has written every key.
    pub(super) fn kill_driver(&mut self, n: usize, is_silent: bool) {
        let driver = cluster::address(&self.sim, n);
        let mut others = self.load.targets.replace(vec![driver]);
        others.retain(|node| *node != driver);
        self.steps(DRIVING_TIME);
        self.record(&format!("node {n} crashes"));
        self.apply_fault(if is_silent { Fault::PowerOff(n) } else { Fault::Crash(n) });
        let is_done = Rc::new(Cell::new(false));
        let (write, done) = (clients::write_after_crash(self.load.clone(), others[0]), is_done.clone());
        self.spawn(async move {
            write.await;
            done.set(true);
        });
        while !is_done.get() && self.step() {}
        self.load.targets.replace(others);
    }

    /// Checks that no lock remains, and the history.
    pub(super) fn check_transactions(&mut self) {
        let writes = self.load.transactions.multi_key_writes();
        if writes < WRITES_MIN {
            self.failures.push(format!("coverage: only {writes} writes of several keys were acknowledged"));
        }
        self.run_client(clients::use_each_node(self.load.clone()));
        let operations = self.load.transactions.operations.borrow();
        for (problem, ids) in checks::violations(&operations, Mode::of(self.seed).0) {
            self.failures.push(problem);
            if self.key_history.is_empty() {
                let involved = operations.iter().filter(|op| ids.contains(&op.request.id));
                self.key_history = involved.map(Operation::line).collect();
            }
        }
        self.failures.extend(self.load.transactions.failures.take());
    }
}
