//! The scenarios in which the disks of a Raft group fail, go back in time, or are copied.
//!
//! Each run is a script, because its faults wait for events such as the end of a download. The group is the main shard,
//! or in every fourth seed the only shard of a strong keyspace.

mod checks;
mod clients;
mod copies;
mod damage;
mod operator;
mod power;

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use trellis::config::Fsync;
use trellis::disk::SavedDisk;

use super::client::counted;
use super::cluster;
use super::rng::SimRng;
use super::run::Run;
use super::scenario::{Fault, Plan};
use super::strong::{Origin, expect};
pub(crate) use clients::Ledger;

const VOTERS: usize = 3;
/// A write is certain to be on a node's disk, and known there to be committed, this long after it was acknowledged.
const DURABLE_AFTER: Duration = Duration::from_millis(2_500);

/// The faults of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskFaults {
    PowerCuts,
    FailedSyncs,
    OldDisks,
    CopiedDisk,
    DamagedReplica,
}

/// The reason why a script has failed.
type Checked<T = ()> = Result<T, String>;

impl Plan {
    pub(super) fn disk_faults(&mut self, faults: DiskFaults, seed: u64, rng: &mut SimRng) {
        (self.disk_faults, self.nodes, self.threads_max) = (Some(faults), VOTERS, 1);
        (self.tick_ms, self.has_dead_seed) = (rng.pick(&[5, 10, 10, 10]), Default::default());
        self.seeds = std::array::from_fn(|n| if n == 0 { Vec::new() } else { vec![0] });
        self.strong_mode = (seed % 4 != 3).then_some(Origin::Formed);
        self.fsync = if rng.chance(25) { Fsync::Always } else { Fsync::EverySec };
    }
}

impl Run {
    pub(super) fn run_disk_faults(&mut self, faults: DiskFaults) {
        let keyspace = if self.plan.strong_mode.is_some() { "@default" } else { "strong" };
        let rng = SimRng::new(self.seed, "disks");
        let result = Script { run: self, rng, keyspace, moved_away: Vec::new() }.run(faults);
        self.failures.extend(self.load.ledger.failures.take());
        self.failures.extend(self.load.strong.failures.take());
        self.failures.extend(result.err());
    }
}

struct Script<'a> {
    run: &'a mut Run,
    rng: SimRng,
    keyspace: &'static str,
    /// The Raft files of the data directories that the operator has moved away.
    moved_away: Vec<Vec<u8>>,
}

impl Script<'_> {
    fn run(mut self, faults: DiskFaults) -> Checked {
        let sole_voter = self.form()?;
        let allowed = match faults {
            DiskFaults::PowerCuts => self.cut_power(),
            DiskFaults::FailedSyncs => self.fail_syncs(),
            DiskFaults::OldDisks => self.return_old_disks(&sole_voter),
            DiskFaults::CopiedDisk => self.start_copy(),
            DiskFaults::DamagedReplica => self.damage_replica(),
        }?;
        self.check(&allowed)
    }

    /// Starts one node, and then the others. Returns a copy of the first disk from when it had the only voter.
    fn form(&mut self) -> Checked<SavedDisk> {
        let (load, path) = (self.run.load.clone(), format!("v1/keyspaces/{}", self.keyspace));
        self.run.start(0);
        if self.run.plan.strong_mode.is_none() {
            // A transaction in a keyspace needs a hash tag.
            load.ledger.prefix.set("s:{bank}");
            let rule = json!({ "prefix": "s:", "mode": "strong", "shards": 1 });
            self.run.run_client(expect(load.clone(), format!("PUT {path}\n{rule}"), |_| true));
        }
        self.await_voters(1)?;
        self.command(&format!("SET {} yes", load.ledger.key(clients::MARKER)))?;
        self.run.spawn(counted(load.clone(), clients::work(load.clone())));
        self.load_for(200..500)?;
        let sole_voter = self.run.disks.save(&self.directory(0));
        for n in 1..VOTERS {
            self.run.start(n);
        }
        self.await_voters(VOTERS)?;
        if self.rng.chance(50) {
            // As `trellis init` writes them. Otherwise the first node has no seeds, as in the guides.
            let seeds = Vec::from_iter((0..VOTERS).map(|n| cluster::address(&self.run.sim, n).to_string()));
            for host in &self.run.hosts[..VOTERS] {
                host.seeds.borrow_mut().clone_from(&seeds);
            }
        }
        self.load_for(300..800)?;
        Ok(sole_voter)
    }

    fn directory(&self, n: usize) -> PathBuf {
        self.run.hosts[n].name.as_str().into()
    }

    /// The files of a node's replica that have this extension.
    fn raft_files(&self, n: usize, extension: &str) -> Vec<PathBuf> {
        let mut files = self.run.disks.files(&self.directory(n).join("raft"));
        files.retain(|file| file.extension().is_some_and(|found| found == extension));
        files
    }

    fn wait(&mut self, length: Duration) -> Checked {
        if self.run.steps(length) { Ok(()) } else { Err("the run has ended early".to_owned()) }
    }

    fn wait_ms(&mut self, range: std::ops::Range<u64>) -> Checked {
        let length = Duration::from_millis(self.rng.range(range));
        self.wait(length)
    }

    fn set_load(&self, is_on: bool) {
        self.run.load.ledger.is_loading.set(is_on);
    }

    /// Lets the clients write for some milliseconds, and then pauses them.
    fn load_for(&mut self, range: std::ops::Range<u64>) -> Checked {
        self.set_load(true);
        self.wait_ms(range)?;
        self.set_load(false);
        Ok(())
    }

    fn apply(&mut self, fault: Fault) {
        self.run.record(&format!("{fault:?}"));
        self.run.apply_fault(fault);
    }

    /// Exempts the writes that may not be durable yet, and those whose replies are on their way.
    fn exempt_recent_writes(&self) {
        let now = self.run.sim.elapsed();
        let period = now.saturating_sub(DURABLE_AFTER)..now + Duration::from_millis(100);
        self.run.load.ledger.exempt.borrow_mut().push(period);
    }

    /// Starts the nodes in this order, with pauses that may or may not allow an election.
    fn start_in_order(&mut self, nodes: &[usize]) -> Checked {
        for (position, n) in nodes.iter().enumerate() {
            if position > 0 {
                let longest = self.rng.pick(&[50, 1_500, 4_000]);
                self.wait_ms(0..longest)?;
            }
            self.run.restart(*n, false);
        }
        Ok(())
    }
}
