//! The `objects` scenario: causal keys, immutable keys, blobs and users, on nodes with disks.

mod blobs;
mod causal;
mod immutable;
mod users;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join_all, join4};
use serde_json::json;
use tokio::time::sleep;
use trellis::base::level::Level;

use super::client::{Workload, counted, now_us};
use super::convergence::CONVERGENCE_TIMEOUT;
use super::rng::SimRng;
use super::run::Run;
use super::scenario::{Fault, Plan};
use super::strong::expect;

/// Clients of each workload.
pub(super) const CLIENTS: usize = 4;
/// With the initial skew, clocks stay within the 500 ms that leaderless replication tolerates.
const CLOCK_JUMP_MS: i64 = 350;

#[derive(Default)]
pub(crate) struct ObjectHistory {
    causal: RefCell<causal::History>,
    immutable: RefCell<immutable::History>,
    blobs: RefCell<blobs::History>,
    users: RefCell<users::History>,
    failures: RefCell<Vec<String>>,
    pub(super) operations: Cell<usize>,
    pub(super) acknowledged_writes: Cell<usize>,
}

impl Plan {
    /// The faults of `strong`, with less clock skew.
    pub(super) fn objects(&mut self, rng: &mut SimRng) {
        self.strong(rng);
        (self.is_strong, self.has_objects, self.tick_ms) = (false, true, 10);
        self.limit_clock_skew();
    }

    pub(super) fn limit_clock_skew(&mut self) {
        for (_, fault) in &mut self.faults {
            match fault {
                Fault::JumpClock(_, ms) => *ms = ms.signum() * CLOCK_JUMP_MS,
                Fault::Suspend(n) => *fault = Fault::Freeze(*n),
                _ => {}
            }
        }
    }
}

struct Client {
    load: Rc<Workload>,
    node: Option<SocketAddr>,
    rng: SimRng,
}

impl Client {
    /// Pauses for a random time. Returns false once the workload has stopped.
    async fn pause(&mut self, ms_max: u64) -> bool {
        sleep(Duration::from_millis(self.rng.range(1..ms_max))).await;
        !self.load.stopped.get()
    }

    /// Moves to a random node, if any is up.
    fn choose_node(&mut self) -> Option<SocketAddr> {
        let targets = self.load.targets.borrow();
        self.node = (!targets.is_empty()).then(|| self.rng.pick(&targets));
        self.node
    }

    /// Counts an operation and adds it to the trace.
    fn record(&self, line: &str, is_acknowledged_write: bool) {
        let ObjectHistory { operations, acknowledged_writes, .. } = &self.load.objects;
        operations.set(operations.get() + 1);
        acknowledged_writes.set(acknowledged_writes.get() + usize::from(is_acknowledged_write));
        self.load.history.record(&format!("{:>11} {:?} {line}", now_us(), self.node));
    }

    fn fail(&self, failure: String) {
        self.load.objects.failures.borrow_mut().push(format!("{failure} (at {})", now_us()));
    }
}

impl Run {
    fn object_client(&self) -> Client {
        let rng = SimRng::new(self.seed, &format!("client {}", self.load.history.next_id()));
        Client { load: self.load.clone(), node: None, rng }
    }

    pub(super) fn store_blobs(&mut self, count: usize) {
        self.run_client(blobs::store(self.object_client(), count));
    }

    /// Creates the keyspaces, then starts the clients.
    pub(super) fn begin_objects(&mut self, clients: usize) {
        for (name, rule) in [
            ("causal", json!({ "prefix": causal::PREFIX, "mode": "causal" })),
            ("immutable", json!({ "prefix": immutable::PREFIX, "immutable": true })),
        ] {
            self.run_client(expect(self.load.clone(), format!("PUT v1/keyspaces/{name}\n{rule}"), |_| true));
        }
        // A lost disk may have held the only copy of a write at level one.
        let loses_disk = self.plan.faults.iter().any(|(_, fault)| matches!(fault, Fault::LoseDisk(..)));
        let levels = [Level::Quorum, if loses_disk { Level::Quorum } else { Level::One }];
        let clients = join_all((0..clients).map(|n| {
            let causal = causal::work(self.object_client(), levels[n % 2]);
            join4(
                causal,
                immutable::work(self.object_client()),
                blobs::work(self.object_client()),
                users::work(self.object_client()),
            )
        }));
        self.spawn(counted(self.load.clone(), async move { drop(clients.await) }));
    }

    /// Checks that the replicas of each key converge, then reads every key and blob, and the users.
    pub(super) fn check_objects(&mut self) {
        let immutable: Vec<_> = self.load.objects.immutable.borrow().keys().cloned().collect();
        self.await_convergence(CONVERGENCE_TIMEOUT, &[causal::keys(), immutable].concat());
        let causal = causal::read_all(self.object_client());
        let users = users::read_all(self.object_client());
        let readers =
            join4(causal, immutable::read_all(self.object_client()), blobs::read_all(self.object_client()), users);
        self.run_client(async move { _ = readers.await });
        self.failures.extend(self.load.strong.failures.take());
        self.failures.extend(self.load.objects.failures.take());
    }
}
