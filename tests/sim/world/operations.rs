//! The `operations` scenario: every kind of data under a memory limit, during the procedures of OPERATIONS.md.
//!
//! The operator goes only by what the nodes report. No other fault occurs, so nothing unevictable may be lost.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value as Json, json};
use tokio::time::{sleep, timeout};
use trellis::base::counters::Counter;
use trellis::base::eviction::Eviction;
use trellis::base::level::Level;
use trellis::protocol::resp::value::Value;

use super::client::{Connection, REQUEST_TIMEOUT, Workload, counted};
use super::cluster::Host;
use super::rng::SimRng;
use super::run::Run;
use super::scenario::{Fault, Plan};
use super::strong::expect;

const MEMORY_BYTES: u64 = 3 << 20;
/// The prefix of the keyspace whose strings and collections are not evicted.
const KEPT: &str = "k:";
const BLOBS: usize = 10;
const WRITE_EVERY: Duration = Duration::from_millis(150);
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct KeptHistory {
    /// The acknowledged writes to the kept keys, each as the command that must find it.
    reads: RefCell<Vec<Vec<String>>>,
    /// The chunks of the blobs that were stored before the first procedure.
    chunks: RefCell<Vec<String>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Procedure {
    RollingRestart,
    /// Gives each node an empty disk in turn.
    ReplaceAll,
    Grow,
    Shrink(usize),
    /// The disk of this node is full for a while. Its writes fail too if the flag is set.
    FillDisk(usize, bool),
}

impl Plan {
    pub(super) fn operations(&mut self, rng: &mut SimRng) {
        (self.nodes, self.has_dead_seed, self.tick_ms, self.pace_ms) = (3, Default::default(), 10, 600);
        (self.has_jobs, self.has_objects, self.is_strong, self.runs_procedures) = (true, true, true, true);
        (self.memory, self.threads_max, self.load_ms) = (Some((MEMORY_BYTES, Eviction::Lru)), 4, 1_000);
        self.starts_ms = std::array::from_fn(|n| 50 * n as u64);
        self.seeds = std::array::from_fn(|n| if n == 0 { Vec::new() } else { vec![0] });
        let (full, leaving) = (rng.permutation(self.nodes)[0], rng.permutation(self.nodes)[0]);
        let first = [Procedure::RollingRestart, Procedure::ReplaceAll, Procedure::FillDisk(full, rng.chance(50))];
        let mut procedures: Vec<_> = rng.permutation(first.len()).into_iter().map(|n| first[n]).collect();
        procedures.insert(rng.range(0..4) as usize, Procedure::Grow);
        procedures.push(Procedure::Shrink(leaving));
        self.faults.extend(procedures.into_iter().map(|procedure| (self.load_ms, Fault::Procedure(procedure))));
    }
}

async fn send(load: &Workload, rng: &mut SimRng, command: &[String]) -> Result<Value, String> {
    let (to, words) = (rng.pick(&load.targets.borrow()), command.iter().map(String::as_str).collect::<Vec<_>>());
    let call = async { Connection::open(to, Level::Quorum).await?.call(&words).await };
    match timeout(REQUEST_TIMEOUT, call).await {
        Ok(Ok(reply)) if !matches!(reply, Value::Error(_)) => Ok(reply),
        failure => Err(format!("{command:?} at {to}: {failure:?}")),
    }
}

/// Adds a string or an element.
async fn write_kept(load: &Workload, rng: &mut SimRng) -> Result<(), String> {
    let id = load.history.next_id().to_string();
    let (write, read): (&[&str], &[&str]) = match rng.range(0..4) {
        0 => (&["SET", &format!("{KEPT}{id}"), &id], &["GET", &format!("{KEPT}{id}")]),
        1 => (&["HSET", &format!("{KEPT}hash"), &id, "v"], &["HGET", &format!("{KEPT}hash"), &id]),
        2 => (&["ZADD", &format!("{KEPT}zset"), &id, &id], &["ZSCORE", &format!("{KEPT}zset"), &id]),
        _ => (&["RPUSH", &format!("{KEPT}list"), &id], &["LPOS", &format!("{KEPT}list"), &id]),
    };
    let [write, read] = [write, read].map(|words| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>());
    send(load, rng, &write).await.map(|_| load.kept.reads.borrow_mut().push(read))
}

async fn work(load: Rc<Workload>) {
    let mut rng = SimRng::new(load.seed, "kept");
    while !load.stopped.get() {
        let _ = write_kept(&load, &mut rng).await;
        sleep(WRITE_EVERY).await;
    }
}

impl Run {
    pub(super) fn begin_operations(&mut self) {
        let rule = json!({ "prefix": KEPT, "evict": false });
        self.run_client(expect(self.load.clone(), format!("PUT v1/keyspaces/kept\n{rule}"), |_| true));
        self.store_blobs(BLOBS);
        self.load.kept.chunks.replace(self.disks.chunks(self.hosts[0].name.as_ref()));
        self.begin_objects(1);
        self.begin_strong();
        self.begin_jobs(self.plan.pace_ms / 2);
        self.spawn(counted(self.load.clone(), work(self.load.clone())));
    }

    /// Polls a node's `/v1/status` until `holds` is true for it.
    fn await_status(&mut self, n: usize, name: &str, holds: impl Fn(&Json) -> bool) {
        let (deadline, mut last) = (self.sim.elapsed() + STEP_TIMEOUT, None);
        self.hosts[n].status.take();
        while self.failures.is_empty() && !last.as_ref().is_some_and(&holds) {
            self.hosts[n].wants_status.set(true);
            if self.sim.elapsed() > deadline || !self.steps(POLL_INTERVAL) {
                self.failures.push(format!("operations: gave up waiting until node {n} {name}: {}", json!(last)));
            }
            last = self.hosts[n].status.take().or(last);
        }
    }

    fn await_safe_to_stop(&mut self, n: usize) {
        self.await_status(n, "is safe to stop", |status| status["safe_to_stop"] == true);
        let disks: Vec<_> = self.up().map(|host| self.disks.chunks(host.name.as_ref())).collect();
        let lacks_copy = |chunk: &&String| disks.iter().filter(|disk| disk.contains(chunk)).count() < self.plan.nodes;
        match self.load.kept.chunks.borrow().iter().filter(lacks_copy).count() {
            0 => {}
            count => self.failures.push(format!("node {n} is safe to stop while {count} blob chunks lack a copy")),
        }
    }

    fn await_ready(&mut self, n: usize) {
        self.await_status(n, "is ready", |status| status["not_ready"].is_null());
    }

    pub(super) fn run_procedure(&mut self, procedure: Procedure) {
        let up: Vec<usize> = (0..self.hosts.len()).filter(|n| self.hosts[*n].up.get()).collect();
        match procedure {
            Procedure::RollingRestart => {
                for n in up {
                    self.await_safe_to_stop(n);
                    let starts = self.hosts[n].starts.get();
                    self.apply_fault(Fault::Restart(n));
                    self.await_condition("a restart", |run| run.hosts[n].starts.get() > starts);
                }
            }
            Procedure::ReplaceAll => {
                for n in up {
                    self.await_safe_to_stop(n);
                    self.apply_fault(Fault::LoseDisk(n, false));
                    self.restart(n, false);
                    self.await_ready(n);
                }
            }
            Procedure::Grow => {
                self.restart(self.plan.nodes, false);
                self.await_ready(self.plan.nodes);
            }
            Procedure::Shrink(n) => {
                self.await_safe_to_stop(n);
                self.apply_fault(Fault::Leave(n));
                self.await_condition("a leave", |run| run.hosts[n].is_gone.get() && !run.hosts[n].up.get());
                // This is the last procedure. A quick run has not filled the nodes yet, and a restart resets their counters.
                let has_evicted = |host: &Rc<Host>| {
                    let evicted = host.inspection().map_or(0, |it| it.counters.count(Counter::Evicted));
                    host.request_inspection(&[]);
                    evicted > 0
                };
                self.await_condition("a node reaches its memory limit", |run| run.up().any(has_evicted));
            }
            Procedure::FillDisk(n, fails) => self.fill_disk(n, fails),
        }
    }

    /// The other nodes must take every write meanwhile.
    fn fill_disk(&mut self, n: usize, fails: bool) {
        self.await_safe_to_stop(n);
        self.disks.fill(self.hosts[n].name.as_ref(), fails);
        self.await_status(n, "reports its disk", |status| {
            status["not_ready"].as_str().is_some_and(|it| it.contains("disk"))
        });
        self.steps(Duration::from_secs(1));
        let load = self.load.clone();
        self.run_client(async move {
            let mut rng = SimRng::new(load.seed, "full disk");
            for _ in 0..30 {
                if let Err(error) = write_kept(&load, &mut rng).await {
                    return load.strong.failures.borrow_mut().push(format!("with one disk full: {error}"));
                }
            }
        });
        self.store_blobs(1);
        self.disks.free(self.hosts[n].name.as_ref());
        self.await_ready(n);
    }

    pub(super) fn check_operations(&mut self) {
        let load = self.load.clone();
        self.run_client(async move {
            let mut rng = SimRng::new(load.seed, "kept reads");
            for read in load.kept.reads.take() {
                if matches!(send(&load, &mut rng, &read).await, Err(_) | Ok(Value::Null)) {
                    load.strong.failures.borrow_mut().push(format!("an acknowledged write is lost: {read:?}"));
                }
            }
        });
        self.failures.extend(self.load.strong.failures.take());
    }
}
