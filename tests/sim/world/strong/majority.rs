//! Checks that a strong keyspace serves while only a majority of each group is up.

use std::time::Duration;

use super::clients::{try_each_object, write_each_object};
use crate::world::rng::SimRng;
use crate::world::run::Run;

/// How soon writes must succeed. It includes an election, a snapshot and the slow commands of other clients.
const RESUMES_WITHIN: Duration = Duration::from_secs(10);
/// Enough writes to compact the logs.
const ROUNDS_OF_WRITES: usize = 20;

impl Run {
    /// One node falls behind the logs. It returns just after another has died, so the groups need it to commit.
    pub(crate) fn keep_only_majority(&mut self) {
        // The earlier faults must be over, including a leave or a restart in progress.
        self.await_convergence(Duration::from_secs(90), &[]);
        self.await_groups(|group| group["can_commit"] == true);
        let up: Vec<usize> = (0..self.hosts.len()).filter(|n| self.hosts[*n].up.get()).collect();
        let mut rng = SimRng::new(self.seed, "majority");
        let order = rng.permutation(up.len());
        let (behind, other) = (up[order[0]], up[order[1]]);
        self.record(&format!("node {behind} falls behind, then node {other} dies"));
        self.kill(behind);
        for _ in 0..ROUNDS_OF_WRITES {
            self.await_writes("while one node is down");
        }
        self.kill(other);
        // These writes stay uncommitted.
        self.spawn(try_each_object(self.load.clone()));
        self.steps(Duration::from_millis(rng.range(50..1_500)));
        self.restart(behind, false);
        self.await_writes("while one node is down and another is behind");
        self.restart(other, false);
    }

    fn await_writes(&mut self, situation: &'static str) {
        if self.load.strong.failures.borrow().is_empty() {
            self.run_client(write_each_object(self.load.clone(), RESUMES_WITHIN, situation));
        }
    }
}
