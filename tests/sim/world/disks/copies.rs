//! The scripts of `olddisks` and `copieddisk`.

use std::time::Duration;

use trellis::disk::SavedDisk;
use trellis::protocol::resp::value::Value;

use super::checks::Allowed;
use super::operator::PATIENCE;
use super::{Checked, DURABLE_AFTER, Script, VOTERS, clients};
use crate::world::cluster;
use crate::world::scenario::Fault;

/// The host that runs the copy.
const STAGING: usize = VOTERS;
const REFUSED_WITHIN: Duration = Duration::from_secs(8);

impl Script<'_> {
    pub(super) fn return_old_disks(&mut self, sole_voter: &SavedDisk) -> Checked<Allowed> {
        let older = self.take_copies()?;
        let mut order = self.rng.permutation(VOTERS);
        if self.rng.chance(50) {
            order.sort_by_key(|n| *n != 0);
        }
        let replaced = order[..self.rng.range(1..3) as usize].to_vec();
        let mut stopped = self.rng.permutation(VOTERS);
        if self.rng.chance(30) {
            stopped.retain(|n| replaced.contains(n));
        }
        self.exempt_recent_writes();
        let (stopped_at, loses_power, mut emptied) = (self.run.sim.elapsed(), self.rng.chance(30), Vec::new());
        for n in &stopped {
            self.apply(if loses_power { Fault::PowerOff(*n) } else { Fault::Crash(*n) });
        }
        for n in replaced.iter().copied() {
            if self.rng.chance(50) {
                self.apply(Fault::LoseDisk(n, false));
                emptied.push(n);
            } else {
                let (age, copy) =
                    if n == 0 && self.rng.chance(70) { ("first", sole_voter) } else { ("later", &older[n]) };
                self.run.record(&format!("node {n} gets its {age} copy"));
                self.run.disks.restore(&self.directory(n), copy);
            }
        }
        // An empty node serves by itself if it has no seeds, or if it is not in strong mode.
        let (load, is_strong_mode) = (self.run.load.clone(), self.run.plan.strong_mode.is_some());
        let may_be_empty = emptied.iter().any(|n| !is_strong_mode || self.run.hosts[*n].seeds.borrow().is_empty());
        if may_be_empty {
            load.ledger.may_be_empty_until.set(Duration::MAX);
        }
        // Without the keyspace's rule, it would store the writes as leaderless keys.
        let is_loading = self.rng.chance(60) && (is_strong_mode || emptied.is_empty());
        self.set_load(is_loading);
        self.wait_ms(10..2_000)?;
        if stopped.len() == VOTERS && self.rng.chance(60) {
            // The replaced disks have time to form a cluster of their own.
            self.start_in_order(&replaced)?;
            self.wait_ms(2_000..12_000)?;
            stopped.retain(|n| !replaced.contains(n));
        }
        self.start_in_order(&stopped)?;
        if may_be_empty {
            load.ledger.may_be_empty_until.set(self.run.sim.elapsed() + PATIENCE);
        }
        self.wait_ms(0..1_500)?;
        self.set_load(false);
        let survivor = (replaced.len() == 2).then_some(order[2]);
        self.repair(&emptied, survivor)?;
        // An intact majority must keep serving what it had.
        let served_until = if survivor.is_some() { Duration::ZERO } else { stopped_at };
        Ok(Allowed { may_set_aside: true, served_until: Some(served_until), ..Allowed::default() })
    }

    /// Copies each disk at another time, and then writes more. Returns while the clients write.
    fn take_copies(&mut self) -> Checked<Vec<SavedDisk>> {
        let mut copies = Vec::new();
        for n in 0..VOTERS {
            self.load_for(0..300)?;
            copies.push(self.run.disks.save(&self.directory(n)));
        }
        if self.rng.chance(30) {
            let leader = self.await_voters(VOTERS)?;
            self.apply(Fault::Restart(leader));
            self.wait(Duration::from_secs(1))?;
        }
        self.await_voters(VOTERS)?;
        self.load_for(300..800)?;
        self.wait(DURABLE_AFTER)?;
        self.set_load(true);
        self.wait_ms(100..500).map(|()| copies)
    }

    pub(super) fn start_copy(&mut self) -> Checked<Allowed> {
        let original = self.rng.range(0..VOTERS as u64) as usize;
        let copy = self.run.disks.save(&self.directory(original));
        self.run.disks.restore(&self.directory(STAGING), &copy);
        let host = self.run.hosts[STAGING].clone();
        host.id.replace(self.run.hosts[original].id.borrow().clone());
        host.seeds.take();
        host.may_be_refused.set(true);
        self.load_for(0..800)?;
        let is_loading = self.rng.chance(50);
        self.set_load(is_loading);
        self.expect_refusal("beside the original")?;
        self.set_load(false);
        self.await_voters(VOTERS)?;
        // A supervisor keeps starting the copy, also while the original restarts.
        self.apply(Fault::Crash(original));
        self.expect_refusal("while the original is down")?;
        self.run.restart(original, false);
        Ok(Allowed::default())
    }

    /// Starts the copy, and sends it flushes until it has exited.
    fn expect_refusal(&mut self, situation: &str) -> Checked {
        let (host, address) = (self.run.hosts[STAGING].clone(), cluster::address(&self.run.sim, STAGING));
        self.run.start(STAGING);
        self.run.load.targets.borrow_mut().retain(|target| *target != address);
        let deadline = self.run.sim.elapsed() + REFUSED_WITHIN;
        while !host.was_refused.take() {
            let reply = self.finish(async move { clients::call(&mut None, address, &["FLUSHALL".into()]).await })?;
            if matches!(reply, Some(Value::Simple(_))) {
                return Err(format!("copy: it has executed a flush {situation}"));
            } else if self.run.sim.elapsed() > deadline {
                return Err(format!("copy: it keeps running {situation}, and answers {reply:?}"));
            }
            self.wait_ms(10..300)?;
        }
        self.apply(Fault::Crash(STAGING));
        Ok(())
    }
}
