//! The `strong` scenario: registers, queues and transfers in a strong keyspace, on nodes with disks.

pub(crate) mod checker;
mod clients;
mod conversion;
mod lease;
mod majority;
mod mode;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::client::{Workload, counted};
use super::cluster::NODES;
use super::jobs::{Reply, request};
use super::rng::SimRng;
use super::run::Run;
use super::scenario::{Fault, Plan};
use checker::Record;
pub(crate) use mode::Origin;

const PREFIX: &str = "s:";
const PATH: &str = "v1/keyspaces/strong";
/// How often, and at which interval, an API request is sent until it has the expected result.
const ATTEMPTS_MAX: usize = 40;
const ATTEMPT_EVERY: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct StrongHistory {
    records: RefCell<Vec<Record>>,
    /// The number of unknown outcomes of each object that was used.
    unknown: RefCell<BTreeMap<usize, usize>>,
    converted: RefCell<conversion::Expected>,
    is_converting_mode: Cell<bool>,
    uses_replica_ports: Cell<bool>,
    /// A register is the field of a hash, and is read from the index `main`.
    pub(super) reads_by_search: Cell<bool>,
    /// The acknowledged keys that may be evicted.
    cached: RefCell<Vec<String>>,
    pub(super) failures: RefCell<Vec<String>>,
}

impl StrongHistory {
    pub(super) fn operations(&self) -> usize {
        self.records.borrow().len()
    }

    pub(super) fn acknowledged_writes(&self) -> usize {
        self.records.borrow().iter().filter(|record| record.action.writes() && record.reply.is_some()).count()
    }

    fn fail(&self, failure: String) {
        self.failures.borrow_mut().push(failure);
    }
}

impl Plan {
    /// Overlapping faults of all kinds. At most one disk is lost, so every group keeps a majority.
    pub(super) fn strong(&mut self, rng: &mut SimRng) {
        (self.is_strong, self.load_ms, self.tick_ms) = (true, 16_000, rng.pick(&[5, 10, 10]));
        (self.nodes, self.has_dead_seed) = (rng.pick(&[3, 4, 4]), Default::default());
        self.starts_ms = std::array::from_fn(|n| 50 * n as u64);
        self.seeds = std::array::from_fn(|n| if n == 0 { Vec::new() } else { vec![0] });
        // Long pauses let the groups become idle.
        self.pace_ms = if rng.chance(10) { 6_000 } else { 80 };
        let [crashed, unplugged, isolated, paused, stopped, erased, leaving, skewed] =
            std::array::from_fn(|_| rng.permutation(self.nodes)[0]);
        let links = |n| (0..NODES).filter(move |other| *other != n).flat_map(move |other| [(n, other), (other, n)]);
        let cut_percent = rng.pick(&[50, 100]);
        let cut: Vec<_> = links(isolated).filter(|_| rng.chance(cut_percent)).collect();
        let pause = if rng.chance(50) { Fault::Freeze(paused) } else { Fault::Suspend(paused) };
        let jump_ms = rng.pick(&[300, 5_000, 3_600_000]) * rng.pick(&[-1, 1]);
        let episodes = [
            (100, vec![vec![Fault::Crash(crashed)], vec![Fault::Start(crashed, false)]]),
            (50, vec![vec![Fault::PowerOff(unplugged)], vec![Fault::Start(unplugged, false)]]),
            (40, vec![(0..NODES).map(Fault::PowerOff).collect(), vec![Fault::Recover]]),
            (100, vec![vec![Fault::Cut(cut.clone())], vec![Fault::Uncut(cut)]]),
            // A leader resumes without learning that it was replaced.
            (
                100,
                vec![
                    vec![pause, Fault::Cut(links(paused).collect())],
                    vec![Fault::Thaw(paused)],
                    vec![Fault::Uncut(links(paused).collect())],
                ],
            ),
            (25, vec![vec![Fault::Break(rng.range(10..100))], vec![Fault::Break(0)]]),
            (100, vec![vec![Fault::JumpClock(skewed, jump_ms)]]),
            (50, vec![vec![Fault::Restart(stopped)]]),
            (70, vec![vec![Fault::Start(self.nodes, false)]]),
            (if self.nodes > 3 { 70 } else { 0 }, vec![vec![Fault::Leave(leaving)]; 2]),
            (
                50,
                vec![
                    vec![Fault::LoseDisk(erased, rng.chance(70))],
                    vec![Fault::Start(erased, false)],
                    vec![Fault::Forget],
                ],
            ),
        ];
        for (percent, steps) in episodes {
            if rng.chance(percent) {
                let mut at = rng.range(500..self.load_ms - 3_000);
                for step in steps {
                    self.faults.extend(step.into_iter().map(|fault| (at.min(self.load_ms), fault)));
                    at += rng.range(100..3_000);
                }
            }
        }
        self.faults.push((self.load_ms, Fault::Recover));
    }
}

fn members(group: &Value) -> &[Value] {
    group["members"].as_array().map_or(&[], Vec::as_slice)
}

/// Repeats an API request until its reply is as expected.
pub(super) async fn expect(load: Rc<Workload>, line: String, is_expected: impl Fn(&Value) -> bool) {
    let (mut rng, mut reply) = (SimRng::new(load.seed, &line), Reply::Unknown);
    for _ in 0..ATTEMPTS_MAX {
        reply = request(&load, &mut rng, &line).await;
        if matches!(&reply, Reply::Done { body, .. } if is_expected(body)) {
            return;
        }
        sleep(ATTEMPT_EVERY).await;
    }
    load.strong.fail(format!("unexpected reply to {line}: {reply:?}"));
}

impl Run {
    /// Creates the keyspace, then starts the clients.
    pub(super) fn begin_strong(&mut self) {
        if let Some(origin) = self.plan.strong_mode {
            return self.begin_strong_mode(origin);
        }
        let rule = json!({ "prefix": PREFIX, "mode": "strong", "shards": 1 + self.seed % 3 });
        self.run_client(expect(self.load.clone(), format!("PUT {PATH}\n{rule}"), |_| true));
        self.spawn(counted(self.load.clone(), clients::work(self.load.clone(), self.plan.pace_ms)));
        if !self.plan.runs_procedures {
            self.spawn(counted(self.load.clone(), clients::work_slowly(self.load.clone())));
        }
        if self.plan.faults.iter().any(|(_, fault)| matches!(fault, Fault::Convert(_))) {
            self.spawn(counted(self.load.clone(), conversion::work(self.load.clone())));
        }
    }

    pub(super) fn run_client(&mut self, client: impl Future<Output = ()> + 'static) {
        let is_running = Rc::new(());
        let held = is_running.clone();
        self.spawn(async move {
            client.await;
            drop(held);
        });
        while Rc::strong_count(&is_running) > 1 && self.step() {}
    }

    /// Waits until every group has a leader and three voters that are up, and satisfies `holds`. Returns the groups.
    fn await_groups(&mut self, holds: fn(&Value) -> bool) -> Vec<Value> {
        while self.load.strong.is_converting_mode.get() && self.step() {}
        let nodes: Vec<Value> = self.up().map(|host| host.id.borrow().as_str().into()).collect();
        let is_voter = move |member: &Value| member["voter"] == true && nodes.contains(&member["node"]);
        let is_placed = move |group: &Value| members(group).len() == 3 && members(group).iter().all(&is_voter);
        let groups = Rc::new(RefCell::new(Vec::new()));
        let (found, path) = (groups.clone(), if self.plan.strong_mode.is_some() { mode::PATH } else { PATH });
        self.run_client(expect(self.load.clone(), format!("GET {path}"), move |body| {
            found.replace(body["groups"].as_array().cloned().unwrap_or_default());
            body["state"] == "active"
                && !found.borrow().is_empty()
                && found.borrow().iter().all(|group| is_placed(group) && holds(group))
        }));
        groups.take()
    }

    /// Checks that service has resumed, that a slow command causes no election, and the history.
    pub(super) fn check_strong(&mut self) {
        // A group is idle only if its leader and voters are those that the ring chooses.
        let is_idle = |group: &Value| group["idle"] == true && members(group).iter().all(|member| member["lag"] == 0);
        let terms = |groups: Vec<Value>| Value::from_iter(groups.iter().map(|group| group["term"].clone()));
        let before = terms(self.await_groups(is_idle));
        self.run_client(clients::use_each_object(self.load.clone()));
        self.run_client(clients::transfer_slowly(self.load.clone()));
        let after = terms(self.await_groups(is_idle));
        if before != after {
            self.failures.push(format!("an election on a healthy cluster: the terms were {before} and are {after}"));
        }
        if self.plan.has_fast_reads {
            self.replace_leader_with_lease();
            self.await_groups(is_idle);
        }
        self.run_client(conversion::check(self.load.clone()));
        self.run_client(mode::check_cache(self.load.clone()));
        self.check_replicas_are_trusted();
        self.failures.extend(checker::violations(&self.load.strong.records.borrow()));
        self.failures.extend(self.load.strong.failures.take());
    }
}
