//! Executes a plan: starts the hosts and clients, and steps through the fault schedule.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Once;
use std::time::Duration;

use trellis::base::level::Level;
use trellis::disk::SimulatedDisks;
use turmoil::Sim;

use super::client::{Worker, Workload};
use super::cluster::{self, Host, NODES};
use super::faults::Cuts;
use super::history::{Event, History, Response};
use super::level_one::Losses;
use super::replication_factor::RollingRestart;
use super::rng::SimRng;
use super::scenario::{Plan, Scenario};

/// Time limit for the cluster to form after its last node starts.
const FORMING_MAX: Duration = Duration::from_secs(60);
/// Clients at each level.
const CLIENTS: usize = 4;
/// Number of the client that reads every key after convergence.
pub(super) const READER: usize = 2 * CLIENTS;

/// Parameters of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Task {
    pub(crate) scenario: Scenario,
    pub(crate) seed: u64,
    /// If set, only clients at this level run.
    pub(crate) level: Option<Level>,
    /// Print every event.
    pub(crate) trace: bool,
}

/// The result of a run.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// Violations, each prefixed with its checker or key. Empty if the run passed.
    pub(crate) failures: Vec<String>,
    /// History of the first key that failed a check.
    pub(crate) key_history: Vec<String>,
    /// Time from the end of the last fault to convergence.
    pub(crate) converged: Duration,
    /// Anomalies at level `one`.
    pub(crate) losses: Losses,
    /// Hash of the trace. Runs of the same seed have the same hash.
    pub(crate) hash: u64,
    /// Time that passed in the simulation.
    pub(crate) simulated: Duration,
    /// Operations attempted.
    pub(crate) operations: usize,
    /// Writes acknowledged at quorum.
    pub(crate) quorum_writes: usize,
    /// Error replies at level one.
    pub(crate) errors_one: usize,
    /// Highest latency of a successful operation at level `one`.
    pub(crate) slowest_one: Duration,
}

thread_local! {
    /// The panics of the run on this thread, if there is one.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Installs a hook that records panics. A panic in a node ends only one task and could otherwise go unnoticed.
fn record_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.with_borrow_mut(|panics| match panics {
                Some(panics) => panics.push(panic.to_string()),
                None => report(panic),
            });
        }));
    });
}

/// Runs one seed of a scenario.
pub(crate) fn run(task: Task) -> Outcome {
    record_panics();
    PANICS.set(Some(Vec::new()));
    let done = std::panic::catch_unwind(|| Run::new(task).run_to_end());
    let mut outcome = done.unwrap_or_default();
    outcome.failures.extend(PANICS.take().into_iter().flatten().map(|panic| format!("panic: {panic}")));
    outcome
}

/// A run in progress.
pub(super) struct Run {
    pub(super) sim: Sim<'static>,
    pub(super) disks: SimulatedDisks,
    pub(super) plan: Plan,
    pub(super) seed: u64,
    pub(super) hosts: Vec<Rc<Host>>,
    pub(super) load: Rc<Workload>,
    pub(super) pace: Rc<Cell<u64>>,
    pub(super) cuts: Cuts,
    /// The periods in which no operation may fail.
    pub(super) calm: Vec<std::ops::Range<Duration>>,
    pub(super) rolling: Option<RollingRestart>,
    /// Number of times a node lost its data through `CrashIfHealthy` or a rolling restart.
    pub(super) losses: usize,
    /// Number of nodes that left gracefully.
    pub(super) left: usize,
    /// IDs of replaced nodes.
    pub(super) replaced: Vec<String>,
    pub(super) converged: Duration,
    pub(super) failures: Vec<String>,
    pub(super) key_history: Vec<String>,
    level: Option<Level>,
}

impl Run {
    fn new(Task { scenario, seed, level, trace }: Task) -> Self {
        let plan = Plan::generate(scenario, seed);
        let mut rng = SimRng::new(seed, "hosts");
        let mut sim = turmoil::Builder::new()
            // Turmoil never frees the port of a failed connection, and a node may be cut off for hours.
            .ephemeral_ports(12_000..=u16::MAX)
            .rng_seed(seed)
            .tick_duration(Duration::from_millis(plan.tick_ms))
            .simulation_duration(Duration::from_secs(1 << 30))
            .min_message_latency(Duration::from_micros(200))
            .max_message_latency(Duration::from_millis(3))
            .fail_rate(0.0)
            .repair_rate(0.3)
            .tcp_capacity(4_096)
            .udp_capacity(4_096)
            .enable_random_order()
            .build();
        let hosts: Vec<Rc<Host>> =
            (0..NODES + plan.joiners).map(|n| Rc::new(Host::new(n, seed, &plan, &mut rng))).collect();
        for host in &hosts {
            let life = host.clone();
            sim.host(host.name.as_str(), move || life.clone().live());
            // Keep the host down until its scheduled start.
            sim.crash(host.name.as_str());
        }
        for (n, host) in hosts.iter().enumerate().take(NODES) {
            let mut seeds: Vec<String> =
                plan.seeds[n].iter().map(|seed| cluster::address(&sim, *seed).to_string()).collect();
            if plan.has_dead_seed[n] {
                seeds.insert(0, "192.168.77.77:5000".to_owned());
            }
            *host.seeds.borrow_mut() = seeds;
        }
        let load = Rc::new(Workload {
            history: History::new(trace),
            jobs: Default::default(),
            collections: Default::default(),
            strong: Default::default(),
            objects: Default::default(),
            transactions: Default::default(),
            kept: Default::default(),
            pauses: Default::default(),
            ledger: Default::default(),
            targets: RefCell::default(),
            stopped: Cell::new(false),
            running: Cell::new(0),
            seed,
        });
        trellis::net::lose_datagrams(0, seed);
        let pace = Rc::new(Cell::new(plan.pace_ms));
        Self {
            sim,
            disks: SimulatedDisks::mount(),
            plan,
            seed,
            hosts,
            load,
            pace,
            cuts: Cuts::new(),
            calm: Vec::new(),
            rolling: None,
            losses: 0,
            left: 0,
            replaced: Vec::new(),
            converged: Duration::ZERO,
            failures: Vec::new(),
            key_history: Vec::new(),
            level,
        }
    }

    fn run_to_end(mut self) -> Outcome {
        if let Some(faults) = self.plan.disk_faults {
            self.run_disk_faults(faults);
        } else if self.form() && self.run_schedule() {
            if self.plan.has_jobs {
                self.await_deliveries();
            }
            self.converge();
            self.check();
        }
        let events = self.load.history.events();
        let written =
            |e: &&Event| e.is_done() && e.action != super::history::Action::Get && e.key[1..].starts_with('q');
        let one = || events.iter().filter(|e| e.key[1..].starts_with('o') && e.worker != READER);
        let latency = |e: &Event| Duration::from_micros(e.end_us - e.start_us);
        Outcome {
            losses: Losses::of(&events, READER),
            converged: self.converged,
            key_history: self.key_history,
            hash: self.load.history.hash(),
            simulated: self.sim.elapsed(),
            operations: events.len()
                + self.load.collections.operations()
                + self.load.strong.operations()
                + self.load.ledger.operations()
                + self.load.transactions.operations()
                + self.load.pauses.operations.get()
                + self.load.objects.operations.get(),
            quorum_writes: events.iter().filter(written).count()
                + self.load.collections.acknowledged_writes()
                + self.load.strong.acknowledged_writes()
                + self.load.ledger.acknowledged_writes()
                + self.load.transactions.quorum_writes(self.seed)
                + self.load.pauses.acknowledged_writes.get()
                + self.load.objects.acknowledged_writes.get(),
            errors_one: one().filter(|e| is_error_reply(e)).count(),
            slowest_one: one().filter(|e| e.is_done()).map(latency).max().unwrap_or_default(),
            failures: self.failures,
        }
    }

    /// Hosts whose node is up.
    pub(super) fn up(&self) -> impl Iterator<Item = &Rc<Host>> {
        self.hosts.iter().filter(|host| host.up.get())
    }

    /// Advances by one tick. Returns false if a host failed.
    pub(super) fn step(&mut self) -> bool {
        match self.sim.step() {
            Ok(_) => {
                self.stop_departed();
                self.advance_rolling_restart();
                true
            }
            Err(error) => {
                self.failures.push(format!("host failed: {error}"));
                false
            }
        }
    }

    /// Advances by `length`. Returns false if a host failed.
    pub(super) fn steps(&mut self, length: Duration) -> bool {
        let end = self.sim.elapsed() + length;
        while self.sim.elapsed() < end {
            if !self.step() {
                return false;
            }
        }
        true
    }

    /// Adds a timestamped line to the trace. The text must be deterministic.
    pub(super) fn record(&self, text: &str) {
        self.load.history.record(&format!("{:>11} {text}", self.sim.elapsed().as_micros()));
    }

    /// Starts a node.
    pub(super) fn start(&mut self, n: usize) {
        self.hosts[n].up.set(true);
        self.sim.bounce(self.hosts[n].name.as_str());
        self.load.targets.borrow_mut().push(cluster::address(&self.sim, n));
        self.record(&format!("node {n} starts as {}", self.hosts[n].id.borrow()));
    }

    /// Starts the initial nodes and waits for the cluster to form.
    fn form(&mut self) -> bool {
        let mut starts: Vec<(u64, usize)> = self.plan.starts_ms.iter().copied().zip(0..self.plan.nodes).collect();
        starts.sort_unstable();
        self.spread_out();
        if self.plan.load_at_once {
            self.begin_load();
        }
        for (at, n) in starts {
            while self.sim.elapsed() < Duration::from_millis(at) {
                if !self.step() {
                    return false;
                }
            }
            self.start(n);
        }
        let formed = self.await_convergence(FORMING_MAX, &[]);
        if !self.plan.load_at_once {
            self.begin_load();
        }
        formed
    }

    fn begin_load(&mut self) {
        if self.plan.has_search {
            self.begin_search();
        }
        if self.plan.runs_procedures {
            return self.begin_operations();
        }
        if self.plan.has_pauses {
            return self.begin_pauses();
        }
        if self.plan.has_jobs {
            return self.begin_jobs(super::jobs::PACE_MS);
        }
        if self.plan.has_objects {
            return self.begin_objects(super::objects::CLIENTS);
        }
        if self.plan.is_strong {
            return self.begin_strong();
        }
        if self.plan.has_transactions {
            return self.begin_transactions();
        }
        if self.plan.has_collections {
            return self.begin_collections();
        }
        if self.plan.memory.is_some() {
            self.begin_churn();
        }
        if self.plan.faults.is_empty() && !self.plan.load_at_once && self.plan.memory.is_none() {
            self.sim.client("local-reader", super::local_reads::read_own_writes(self.load.clone()));
        }
        let levels = [Level::Quorum, Level::One].into_iter().zip([0, CLIENTS]);
        let workers: Vec<Worker> = levels
            .filter(|(level, _)| self.level.is_none_or(|only| only == *level))
            .flat_map(|(level, first)| (first..first + CLIENTS).map(move |n| (n, level)))
            .map(|(n, level)| Worker::new(self.load.clone(), n, level))
            .collect();
        let pace = self.pace.clone();
        self.sim.client("clients", async move {
            for worker in workers {
                tokio::task::spawn_local(worker.work(pace.clone()));
            }
            std::future::pending().await
        });
    }

    /// Applies each fault at its scheduled time, then stops the workload.
    fn run_schedule(&mut self) -> bool {
        let begun = self.sim.elapsed();
        let faults = std::mem::take(&mut self.plan.faults);
        for (at, fault) in faults {
            let at = begun + Duration::from_millis(at);
            while self.sim.elapsed() < at {
                if !self.step() {
                    return false;
                }
            }
            self.record(&format!("{fault:?}"));
            self.apply_fault(fault);
        }
        let done = self.finish_rolling();
        self.load.stopped.set(true);
        done
    }
}

/// Returns true for an error reply, as opposed to a connection failure or client timeout.
fn is_error_reply(event: &Event) -> bool {
    match &event.response {
        Response::Done(_) => false,
        Response::Refused(text) => !text.starts_with("no connection"),
        Response::Unknown(text) => !text.starts_with("no answer"),
    }
}
