//! Applies faults to the hosts, network and clients of a run.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cluster;
use super::rng::SimRng;
use super::run::Run;
use super::scenario::Fault;

/// Number of active cuts on each directed link. A link is restored when its last cut ends.
pub(super) type Cuts = BTreeMap<(usize, usize), usize>;

pub(super) fn name(n: usize) -> String {
    format!("node-{n}")
}

impl Run {
    pub(super) fn apply_fault(&mut self, fault: Fault) {
        match fault {
            Fault::Crash(n) => self.kill(n),
            Fault::PowerOff(n) => self.power_off(n),
            Fault::CrashIfHealthy(n) => self.crash_if_healthy(n),
            Fault::Start(n, fresh) => self.restart(n, fresh),
            Fault::Restart(n) => self.hosts[n].restarts.set(true),
            Fault::Planned(change) => self.apply_planned(*change),
            Fault::Procedure(procedure) => self.run_procedure(procedure),
            Fault::Convert(range) => self.convert(range),
            Fault::ConvertMode => self.convert_mode(),
            Fault::KeepOnlyMajority => self.keep_only_majority(),
            Fault::KillDriver(n, is_silent) => self.kill_driver(n, is_silent),
            Fault::LoseDisk(n, fresh) => {
                self.kill(n);
                self.disks.erase(self.hosts[n].name.as_ref());
                if fresh {
                    self.replace_id(n);
                }
            }
            Fault::JumpClock(n, ms) => self.hosts[n].jump_clock(ms),
            Fault::Freeze(n) if self.hosts[n].up.get() => self.hosts[n].freeze(),
            Fault::Suspend(n) if self.hosts[n].up.get() && !self.hosts[n].is_frozen() => {
                self.record(&format!("node {n} is suspended"));
                self.hosts[n].suspend(self.sim.elapsed());
            }
            Fault::Freeze(_) | Fault::Suspend(_) => {}
            Fault::Thaw(n) => self.hosts[n].thaw(self.sim.elapsed()),
            Fault::EndFreeze(n, length_ms) => self.end_freeze(n, length_ms),
            Fault::StepSystemClock(n, ms) => self.hosts[n].step_system_clock(ms),
            Fault::Leave(n) => self.leave(n),
            Fault::Stay(n) => self.hosts[n].stays.set(true),
            Fault::Reweigh(n, weight) => self.hosts[n].reweighs.set(Some(weight)),
            Fault::Weigh(n, weight) => self.hosts[n].weight.set(weight),
            Fault::Copies(n, copies) => self.hosts[n].copies.set(copies),
            Fault::Roll(copies) => self.roll(copies),
            Fault::Skew(n, ms) => self.hosts[n].skew_ms.set(ms),
            Fault::Forget => self.forget_replaced(),
            Fault::Isolate(away) => {
                for n in &away {
                    for other in (0..self.hosts.len()).filter(|other| !away.contains(other)) {
                        self.cut(*n, other);
                        self.cut(other, *n);
                    }
                }
            }
            Fault::CutOneWay(from, to) if from != to => self.cut(from, to),
            Fault::CutOneWay(..) => {}
            Fault::Cut(links) => {
                for (from, to) in links {
                    self.cut(from, to);
                }
            }
            Fault::Uncut(links) => {
                for (from, to) in links {
                    self.uncut(from, to);
                }
            }
            Fault::ExpectNoErrors(ms) => {
                self.calm.push(self.sim.elapsed()..self.sim.elapsed() + Duration::from_millis(ms))
            }
            Fault::HealNetwork => self.heal_network(),
            Fault::Recover => self.recover(),
            Fault::LoseDatagrams(per_mille) => trellis::net::lose_datagrams(per_mille, self.seed),
            Fault::Latency(ms) => self.sim.set_max_message_latency(Duration::from_millis(ms)),
            Fault::Slow(n, ms) => {
                for other in (0..self.hosts.len()).filter(|other| *other != n) {
                    self.sim.set_link_latency(name(n), name(other), Duration::from_millis(ms));
                }
            }
            Fault::Break(per_ten_thousand) => self.fail_rate(per_ten_thousand as f64 / 10_000.0),
            Fault::WriteColdKeys => self.write_cold_keys(),
            Fault::ReadColdKeys(level, node) => self.read_cold_keys(level, node),
            Fault::Flush => self.flush(),
            Fault::Pace(ms) => self.pace.set(ms),
        }
    }

    fn cut(&mut self, from: usize, to: usize) {
        *self.cuts.entry((from, to)).or_default() += 1;
        self.sim.partition_oneway(name(from), name(to));
    }

    fn uncut(&mut self, from: usize, to: usize) {
        if let Some(times) = self.cuts.get_mut(&(from, to)) {
            *times -= 1;
            if *times == 0 {
                self.cuts.remove(&(from, to));
                self.sim.repair_oneway(name(from), name(to));
            }
        }
    }

    pub(super) fn kill(&mut self, n: usize) {
        self.load.targets.borrow_mut().retain(|target| *target != cluster::address(&self.sim, n));
        self.sim.crash(self.hosts[n].name.as_str());
        self.hosts[n].died();
    }

    fn power_off(&mut self, n: usize) {
        // Cut the links first, so that peers do not see the connections close.
        let others = (0..self.hosts.len()).filter(|other| *other != n);
        let links: Vec<(usize, usize)> = others.flat_map(|other| [(n, other), (other, n)]).collect();
        for (from, to) in &links {
            self.cut(*from, *to);
        }
        self.kill(n);
        let draw = SimRng::new(self.seed, &format!("power {n} {:?}", self.sim.elapsed())).range(0..u64::MAX);
        self.disks.cut_power(self.hosts[n].name.as_ref(), draw);
        for (from, to) in &links {
            self.uncut(*from, *to);
        }
    }

    /// Crashes a node, unless the cluster is still recovering from an earlier crash. Simulated nodes have no disk, so
    /// quorum writes survive a further crash only after the nodes report full replication again.
    fn crash_if_healthy(&mut self, n: usize) {
        if !self.hosts[n].up.get() || (self.losses > 0 && self.health_problem().is_some()) {
            self.record(&format!("node {n} does not crash"));
            return;
        }
        self.losses += 1;
        self.record(&format!("node {n} crashes"));
        if self.losses.is_multiple_of(2) { self.kill(n) } else { self.power_off(n) }
    }

    /// Asks a node to leave. It remains a member if it crashes before handling the request.
    fn leave(&mut self, n: usize) {
        if self.hosts[n].up.get() {
            self.record(&format!("node {n} is asked to leave"));
            self.hosts[n].leaves.set(true);
        }
    }

    /// Shuts down the hosts whose nodes have left, and restarts those that have stopped.
    pub(super) fn stop_departed(&mut self) {
        for n in 0..self.hosts.len() {
            if self.hosts[n].left.take() {
                self.record(&format!("node {n} has left"));
                self.left += 1;
                self.kill(n);
            } else if self.hosts[n].stopped.take() {
                self.kill(n);
                self.restart(n, false);
            }
        }
    }

    fn replace_id(&mut self, n: usize) {
        let host = &self.hosts[n];
        self.replaced.push(host.id.replace(format!("n{n}-{}", host.starts.get())));
    }

    pub(super) fn restart(&mut self, n: usize, fresh: bool) {
        if self.hosts[n].up.get() {
            return;
        }
        if fresh {
            self.replace_id(n);
        }
        if self.plan.disk_faults.is_some() {
            // The node keeps its seeds, which decide what it does with an empty disk.
            return self.start(n);
        }
        let host = &self.hosts[n];
        if self.plan.seedless && host.starts.get() > 0 && !host.is_gone.get() && self.cuts.is_empty() {
            // A node that no member can reach during discovery cannot tell that it is not new, so the network is
            // healthy for that second.
            host.seeds.take();
            self.heal_network();
            self.start(n);
            self.steps(Duration::from_secs(1));
            return;
        }
        // Use all other initial nodes as seeds.
        let seeds =
            (0..self.plan.nodes).filter(|other| *other != n).map(|n| cluster::address(&self.sim, n).to_string());
        *host.seeds.borrow_mut() = seeds.collect();
        self.start(n);
    }

    /// An operator forgets members that will not return, through any one node.
    pub(super) fn forget_replaced(&mut self) {
        if let Some(host) = self.hosts.iter().find(|host| host.up.get() && !host.is_frozen()) {
            host.forgets.borrow_mut().clone_from(&self.replaced);
        }
    }

    /// Repairs the network, resumes paused nodes, restarts crashed nodes and forgets replaced IDs.
    fn recover(&mut self) {
        self.heal_network();
        for n in 0..self.hosts.len() {
            self.hosts[n].thaw(self.sim.elapsed());
            if !self.hosts[n].up.get() && self.hosts[n].starts.get() > 0 && !self.hosts[n].is_gone.get() {
                self.restart(n, false);
            }
        }
        self.forget_replaced();
    }

    fn fail_rate(&mut self, rate: f64) {
        for a in 0..self.hosts.len() {
            for b in 0..a {
                self.sim.set_link_fail_rate(name(a), name(b), rate);
            }
        }
    }

    fn heal_network(&mut self) {
        trellis::net::lose_datagrams(0, self.seed);
        self.cuts.clear();
        self.fail_rate(0.0);
        self.sim.set_max_message_latency(Duration::from_millis(3));
        for a in 0..self.hosts.len() {
            for b in 0..a {
                self.sim.repair(name(a), name(b));
                self.sim.set_link_latency(name(a), name(b), Duration::from_millis(1));
            }
        }
    }
}
