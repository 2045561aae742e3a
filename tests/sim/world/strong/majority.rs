//! Checks that a strong keyspace serves while only a majority of each group is up.

use std::time::Duration;

use super::clients::{try_each_object, try_slow_transfer, write_each_object};
use crate::world::rng::SimRng;
use crate::world::run::Run;
use crate::world::scenario::Fault;

/// How soon writes must succeed. It includes an election, a snapshot and the slow commands of other clients.
const RESUMES_WITHIN: Duration = Duration::from_secs(10);
/// Enough writes to compact the logs.
const ROUNDS_OF_WRITES: usize = 20;

impl Run {
    /// One node falls behind the logs. It returns just after another has stopped, so the groups need it to commit.
    pub(crate) fn keep_only_majority(&mut self) {
        // The earlier faults must be over, including a leave or a restart in progress.
        self.await_convergence(Duration::from_secs(90), &[]);
        self.await_groups(|group| group["can_commit"] == true);
        let up: Vec<usize> = (0..self.hosts.len()).filter(|n| self.hosts[*n].up.get()).collect();
        let mut rng = SimRng::new(self.seed, "majority");
        let order = rng.permutation(up.len());
        let (behind, other) = (up[order[0]], up[order[1]]);
        self.record(&format!("node {behind} falls behind, then node {other} stops"));
        self.kill(behind);
        for _ in 0..ROUNDS_OF_WRITES {
            self.await_writes("while one node is down");
        }
        // The other node either dies, or is paused and returns while a slow transaction runs.
        let is_paused = rng.chance(40);
        self.apply_fault(if is_paused { Fault::Freeze(other) } else { Fault::Crash(other) });
        // These writes stay uncommitted.
        self.spawn(try_each_object(self.load.clone()));
        self.steps(Duration::from_millis(20));
        if is_paused {
            self.spawn(try_slow_transfer(self.load.clone()));
        } else {
            self.steps(Duration::from_millis(rng.range(0..1_500)));
        }
        self.restart(behind, false);
        if is_paused {
            self.steps(Duration::from_millis(rng.range(500..2_000)));
            self.apply_fault(Fault::Thaw(other));
        }
        self.await_writes("while one node is down and another is behind");
        self.restart(other, false);
    }

    fn await_writes(&mut self, situation: &'static str) {
        if self.load.strong.failures.borrow().is_empty() {
            self.run_client(write_each_object(self.load.clone(), RESUMES_WITHIN, situation));
        }
    }
}
