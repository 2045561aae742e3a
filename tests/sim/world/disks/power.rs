//! The scripts of `powercuts` and `failedsyncs`.

use std::time::Duration;

use trellis::config::Fsync;

use super::checks::Allowed;
use super::{Checked, DURABLE_AFTER, Script, VOTERS};
use crate::world::scenario::Fault;

/// Each fills a page of a snapshot. With these keys a log is rarely compacted, which would sync it.
const LARGE_VALUE_BYTES: usize = 128 << 10;
/// Enough pages that transactions run between them, although messages arrive only once per tick.
const PAGES: usize = 10;
const NEW_FILE_WITHIN: Duration = Duration::from_secs(2);

impl Script<'_> {
    pub(super) fn cut_power(&mut self) -> Checked<Allowed> {
        if self.rng.chance(80) {
            self.store_large_keys(PAGES)?;
        }
        for round in 0..2 {
            if round > 0 {
                self.compare_after_faults()?;
            }
            self.wait(DURABLE_AFTER)?;
            let leader = self.await_voters(VOTERS)?;
            self.set_load(true);
            self.wait_ms(100..700)?;
            let order = self.rng.permutation(VOTERS);
            match self.rng.range(0..8) {
                0 => {
                    let count = self.rng.range(1..3) as usize;
                    self.power_cycle(&order[..count])?;
                }
                1 => self.power_cycle(&order)?,
                2 => self.await_snapshot(order[0]).and_then(|()| self.power_cycle(&order))?,
                _ => self.cut_power_at_download(leader, order)?,
            }
        }
        Ok(self.allowed_after_power_cuts())
    }

    /// A follower falls behind, and all nodes lose power when it has downloaded a snapshot.
    fn cut_power_at_download(&mut self, leader: usize, mut order: Vec<usize>) -> Checked {
        let follower = (leader + self.rng.range(1..3) as usize) % VOTERS;
        self.apply(Fault::Crash(follower));
        self.wait_ms(400..1_200)?;
        self.run.restart(follower, false);
        // The pages of the snapshot then hold the effects of entries after its position.
        self.run.load.ledger.is_bursting.set(true);
        self.await_snapshot(follower)?;
        self.run.load.ledger.is_bursting.set(false);
        if self.rng.chance(20) {
            return self.power_cycle(&order);
        }
        // The followers elect a leader without the entries that only the old one has.
        order.retain(|n| *n != leader);
        self.apply(Fault::PowerOff(leader));
        self.power_cycle(&order)?;
        self.wait_ms(1_000..2_500)?;
        self.run.restart(leader, false);
        Ok(())
    }

    pub(super) fn fail_syncs(&mut self) -> Checked<Allowed> {
        if self.rng.chance(80) {
            self.store_large_keys(1)?;
        }
        self.wait(DURABLE_AFTER)?;
        let (failing, is_repaired_first) = (self.rng.range(1..4) as usize, self.rng.chance(75));
        for n in self.rng.permutation(VOTERS).into_iter().take(failing) {
            self.run.record(&format!("the next sync of node {n} fails"));
            self.run.disks.fail_raft_sync(&self.directory(n));
        }
        let failed_at = self.run.sim.elapsed();
        // After few writes, a replica catches up from the log and keeps its files.
        let longest = self.rng.pick(&[150, 150, 2_000]);
        self.load_for(80..longest)?;
        self.wait(DURABLE_AFTER)?;
        if self.rng.chance(30) {
            // The next process reads the pages that were never written.
            let n = self.rng.range(0..VOTERS as u64) as usize;
            self.apply(Fault::Crash(n));
            self.run.restart(n, false);
        }
        if is_repaired_first {
            self.await_voters(VOTERS)?;
            self.load_for(100..300)?;
            self.wait(DURABLE_AFTER + Duration::from_millis(200))?;
        } else {
            self.load_for(0..3_000)?;
            if self.run.plan.fsync != Fsync::Always {
                self.run.load.ledger.exempt.borrow_mut().push(failed_at..self.run.sim.elapsed());
            }
        }
        let order = self.rng.permutation(VOTERS);
        self.power_cycle(&order)?;
        Ok(if is_repaired_first { Allowed::default() } else { self.allowed_after_power_cuts() })
    }

    fn allowed_after_power_cuts(&self) -> Allowed {
        Allowed { may_set_aside: self.run.plan.fsync != Fsync::Always, ..Allowed::default() }
    }

    fn store_large_keys(&mut self, count: usize) -> Checked {
        let (ledger, value) = (&self.run.load.ledger, "x".repeat(LARGE_VALUE_BYTES));
        let pairs: String = (0..count).map(|n| format!(" {} {value}", ledger.key(&format!("large-{n}")))).collect();
        self.command(&format!("MSET{pairs}")).map(drop)
    }

    /// Advances to a moment while the node writes or downloads a snapshot, or just after that, if it does so soon.
    fn await_snapshot(&mut self, n: usize) -> Checked {
        let extension = if self.rng.chance(20) { "tmp" } else { "snapshot" };
        let (before, deadline) = (self.raft_files(n, extension), self.run.sim.elapsed() + NEW_FILE_WITHIN);
        let tick_ms = self.run.plan.tick_ms;
        while self.run.sim.elapsed() < deadline && self.raft_files(n, extension).iter().all(|it| before.contains(it)) {
            self.wait(Duration::from_millis(tick_ms))?;
        }
        let ticks = self.rng.pick(&[0, 0, 0, 1, 2, 6]);
        self.wait(Duration::from_millis(ticks * tick_ms))
    }

    /// Cuts the power of the nodes at one instant, and starts them in this order.
    fn power_cycle(&mut self, nodes: &[usize]) -> Checked {
        if self.run.plan.fsync != Fsync::Always {
            self.exempt_recent_writes();
        }
        for n in nodes {
            self.apply(Fault::PowerOff(*n));
        }
        // Under load, a replica that returns late downloads a snapshot, which would hide a difference.
        let is_loading = self.rng.chance(40);
        self.set_load(is_loading);
        self.wait_ms(10..500)?;
        self.start_in_order(nodes)
    }
}
