//! Replication factor changes, rolling restarts and gateways (members with weight 0) for the `combined` scenario.

use std::time::Duration;

use trellis::config::Replication::{self, All, Copies};

use super::cluster::{Host, NODES, StopQuery};
use super::combined::FAULT_START_MS_MAX;
use super::rng::SimRng;
use super::run::Run;
use super::scenario::{Fault, Plan};

/// Downtime of each node in a rolling restart.
const RESTART: Duration = Duration::from_millis(700);
/// Time limit for finishing a rolling restart after the last fault.
const ROLL_MAX: Duration = Duration::from_secs(180);

/// A rolling restart in progress.
#[derive(Debug)]
pub(super) struct RollingRestart {
    /// Nodes not yet restarted.
    left: Vec<usize>,
    /// The stopped node and its restart time.
    away: Option<(usize, Duration)>,
}

impl Plan {
    /// In two thirds of the runs, changes the replication factor or starts with one other than three.
    pub(super) fn change_copies(&mut self, rng: &mut SimRng) {
        let at = rng.range(500..FAULT_START_MS_MAX);
        match rng.range(0..6) {
            0 => {
                let n = rng.range(0..NODES as u64) as usize;
                let back = at + rng.range(200..8_000);
                self.faults.push((at, Fault::Copies(n, rng.pick(&[Copies(2), Copies(4), All]))));
                self.faults.push((at, Fault::CrashIfHealthy(n)));
                self.faults.push((back, Fault::Start(n, false)));
            }
            1..3 => {
                let (from, to) = rng.pick(&[(2, 3), (3, 2)]);
                self.copies = Copies(from);
                self.faults.push((at, Fault::Roll(Copies(to))));
            }
            3 => self.copies = rng.pick(&[All, Copies(2)]),
            _ => {}
        }
    }

    /// In a third of the runs, gives one member weight 0, initially or later.
    pub(super) fn add_gateway(&mut self, rng: &mut SimRng) {
        let n = rng.range(0..NODES as u64) as usize;
        match rng.range(0..6) {
            0 => self.gateway = Some(n),
            1 => {
                let at = rng.range(500..FAULT_START_MS_MAX);
                self.faults.push((at, Fault::Reweigh(n, 0)));
                if rng.chance(70) {
                    self.faults.push((at + rng.range(500..12_000), Fault::Reweigh(n, 1)));
                }
            }
            _ => {}
        }
    }
}

impl Run {
    /// Starts a rolling restart with a new replication factor.
    pub(super) fn roll(&mut self, copies: Replication) {
        for host in &self.hosts {
            host.copies.set(copies);
        }
        self.rolling = Some(RollingRestart { left: (0..self.hosts.len()).rev().collect(), away: None });
    }

    /// Advances the rolling restart: waits until the next node is safe to stop, stops it and starts it.
    pub(super) fn advance_rolling_restart(&mut self) {
        let Some(rolling) = &mut self.rolling else { return };
        if let Some((n, until)) = rolling.away {
            if self.sim.elapsed() >= until {
                rolling.away = None;
                self.restart(n, false);
            }
            return;
        }
        let Some(n) = rolling.left.last().copied() else {
            self.rolling = None;
            return;
        };
        let host = &self.hosts[n];
        if !host.up.get() || host.copies_wanted.get() == host.copies.get() {
            rolling.left.pop();
            return;
        }
        match host.may_stop.get() {
            Some(StopQuery::Pending) => return,
            Some(StopQuery::Answered(true)) => {}
            _ => return host.may_stop.set(Some(StopQuery::Pending)),
        }
        host.may_stop.set(None);
        // The node may not have detected another crash yet, and two simultaneous losses exceed the fault model.
        if self.health_problem().is_none() {
            self.record(&format!("node {n} is restarted"));
            self.losses += 1;
            self.kill(n);
            if let Some(rolling) = &mut self.rolling {
                rolling.away = Some((n, self.sim.elapsed() + RESTART));
            }
        }
    }

    /// Waits for the rolling restart to finish. Returns false on failure.
    pub(super) fn finish_rolling(&mut self) -> bool {
        let end = self.sim.elapsed() + ROLL_MAX;
        while self.rolling.is_some() {
            if self.sim.elapsed() > end {
                self.failures.push(format!(
                    "rolling restart timed out: {:?}, {:?}",
                    self.rolling,
                    self.health_problem()
                ));
                return false;
            }
            // The node that received the previous request may have left.
            self.forget_replaced();
            if !self.steps(Duration::from_millis(500)) {
                return false;
            }
        }
        true
    }

    /// Checks that the replication factor is the highest one configured, capped by the members with nonzero weight.
    pub(super) fn wrong_copies(&self) -> Option<String> {
        let wanted = |host: &Host, owners: usize| host.copies_wanted.get().copies(owners);
        let view = self.up().next()?.view()?;
        let owners = view.ring.members().iter().filter(|member| member.weight > 0).count();
        let most = self.up().map(|host| wanted(host, owners)).max()?;
        let copies = view.ring.copies();
        (copies != most).then(|| format!("placement: {copies} replicas, expected {most}"))
    }
}
