//! Asks a replaced leader for a value that its successor has changed.
//!
//! Random faults rarely show a lease that is too long: the old leader soon takes a write, which holds back later reads.

use std::time::Duration;

use super::clients::{read_through, write_through};
use crate::world::cluster::{NODES, address};
use crate::world::rng::SimRng;
use crate::world::run::Run;
use crate::world::scenario::Fault;

impl Run {
    pub(super) fn replace_leader_with_lease(&mut self) {
        let groups = self.await_groups(|group| group["can_commit"] == true);
        let leads = |n: &usize| groups.iter().any(|group| group["leader"] == self.hosts[*n].id.borrow().as_str());
        let (leaders, others): (Vec<_>, Vec<_>) =
            (0..self.hosts.len()).filter(|n| self.hosts[*n].up.get()).partition(leads);
        let [leader] = leaders[..] else { return self.failures.push(format!("no leader among {groups:?}")) };
        let mut rng = SimRng::new(self.seed, "lease");
        let (old, other) = (address(&self.sim, leader), address(&self.sim, rng.pick(&others)));
        let links = Vec::from_iter((0..NODES).filter(|n| *n != leader).flat_map(|n| [(leader, n), (n, leader)]));
        self.record(&format!("node {leader} obtains a lease, and is then replaced"));
        self.run_client(read_through(self.load.clone(), old));
        self.steps(Duration::from_millis(rng.range(0..100)));
        self.apply_fault(Fault::Cut(links.clone()));
        self.apply_fault(if rng.chance(50) { Fault::Freeze(leader) } else { Fault::Suspend(leader) });
        self.run_client(write_through(self.load.clone(), other));
        self.apply_fault(Fault::Thaw(leader));
        self.run_client(read_through(self.load.clone(), old));
        self.apply_fault(Fault::Uncut(links));
    }
}
