//! The `jobs` scenario: scheduled jobs and write hooks during faults.

mod checks;
mod clients;
mod receiver;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use trellis::base::entry::Body;
use trellis::base::eviction::Eviction;

use super::cache;
use super::client::counted;
use super::cluster::NODES;
use super::rng::SimRng;
use super::run::Run;
use super::scenario::{Fault, Plan};
use checks::Checker;

/// Key prefixes of the ordinary and the transient hook. As in other workloads, `q` stands for the level.
const HOOKED: &str = "wq";
const TRANSIENT: &str = "tq";
/// The interval at which clients start.
pub(super) const PACE_MS: u64 = 60;
/// Cron jobs are due at every multiple of this time.
const CRON_PERIOD_MS: u64 = 2_000;
/// The routes' timeout. It is long enough that a stalled attempt renews its lease.
const ROUTE_TIMEOUT_MS: u64 = 2_000;
/// Time limit for deliveries after the last fault.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(40);

/// What the job clients and the receiver have observed. Operations on keys are in the run's history.
#[derive(Default)]
pub(crate) struct JobHistory {
    jobs: RefCell<Vec<clients::Job>>,
    attempts: RefCell<Vec<receiver::Attempt>>,
    /// When each `FLUSHALL` started and ended, in microseconds. The end is `u64::MAX` if there was no reply.
    flushes: RefCell<Vec<(u64, u64)>>,
}

pub(super) use clients::{Reply, request};
pub(super) use receiver::receive;

impl Plan {
    /// A crash and a partition, often with a pause, a join, a leave, a flush or full caches.
    pub(super) fn jobs(&mut self, rng: &mut SimRng) {
        (self.has_jobs, self.load_ms, self.tick_ms) = (true, 11_000, rng.pick(&[5, 10, 10]));
        self.starts_ms = self.starts_ms.map(|at| at / 10);
        self.memory = rng.chance(25).then_some((cache::MEMORY_BYTES, Eviction::Lru));
        self.joiners = usize::from(rng.chance(50));
        let [crashed, isolated, paused, leaving] = std::array::from_fn(|_| rng.permutation(self.nodes)[0]);
        let others = (0..NODES + self.joiners).filter(|other| *other != isolated);
        let is_one_way = rng.chance(25);
        let links = others.flat_map(|other| [(isolated, other), (other, isolated)]);
        let links: Vec<_> = links.filter(|(_, to)| !is_one_way || *to == isolated).collect();
        let crash = if rng.chance(50) { Fault::Crash(crashed) } else { Fault::PowerOff(crashed) };
        for (percent, fault, recovery) in [
            (100, crash, Some(Fault::Start(crashed, rng.chance(30)))),
            (100, Fault::Cut(links.clone()), Some(Fault::Uncut(links))),
            (30, Fault::Freeze(paused), Some(Fault::Thaw(paused))),
            (100 * self.joiners as u64, Fault::Start(NODES, false), None),
            (50, Fault::Leave(leaving), None),
            (50, Fault::Flush, None),
        ] {
            if rng.chance(percent) {
                let start = rng.range(1_500..8_000);
                let end = (start + rng.range(300..7_000)).min(self.load_ms);
                self.faults.push((start, fault));
                self.faults.extend(recovery.map(|recovery| (end, recovery)));
            }
        }
        // A leave is refused while a member is down, so some start before the other faults.
        if rng.chance(40) {
            self.faults.push((rng.range(500..1_500), Fault::Leave(leaving)));
        }
        self.faults.push((self.load_ms, Fault::Recover));
    }
}

impl Run {
    /// Creates the routes and hooks, then starts the clients.
    pub(super) fn begin_jobs(&mut self, pace_ms: u64) {
        receiver::WORKLOAD.set(Rc::downgrade(&self.load));
        if self.plan.memory.is_some() {
            self.spawn(cache::churn(self.load.clone(), None, false));
        }
        self.run_client(clients::configure(self.load.clone()));
        self.spawn(counted(self.load.clone(), clients::work(self.load.clone(), pace_ms)));
    }

    pub(super) fn flush(&mut self) {
        self.spawn(counted(self.load.clone(), clients::flush(self.load.clone())));
    }

    /// Waits until every job and event is delivered and no node holds a transient key.
    pub(super) fn await_deliveries(&mut self) {
        let stopped = self.sim.elapsed();
        loop {
            self.forget_replaced();
            let is_idle = self.load.running.get() == 0;
            let keys = self.load.history.events().into_iter().map(|event| event.key);
            let keys: Vec<String> = keys.filter(|key| key.starts_with(TRANSIENT)).collect();
            for host in self.up() {
                host.request_inspection(&keys);
            }
            if !self.steps(Duration::from_secs(1)) {
                return;
            }
            let mut pending = Checker::new(&self.load, &self.plan).undelivered(stopped.as_millis() as u64);
            pending.extend(self.remaining_key(&keys));
            if (is_idle && pending.is_empty()) || self.sim.elapsed() > stopped + DELIVERY_TIMEOUT {
                return self.failures.extend(pending);
            }
        }
    }

    fn remaining_key(&self, keys: &[String]) -> Option<String> {
        self.up().find_map(|host| {
            let Some(held) = host.inspection() else { return Some(format!("{} cannot be inspected", host.name)) };
            let live =
                held.entries.iter().position(|entry| entry.as_ref().is_some_and(|e| e.body != Body::Tombstone))?;
            Some(format!("transient key remains: {} on {}", keys[live], host.name))
        })
    }

    pub(super) fn check_jobs(&mut self) {
        self.failures.extend(Checker::new(&self.load, &self.plan).violations());
    }
}
