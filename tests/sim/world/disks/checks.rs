//! Checks the data and the status of a cluster after the faults of its disks.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value as Json;
use trellis::protocol::resp::value::Value;

use super::clients::{ACCOUNTS, Transfer};
use super::operator::{admin, has_problem};
use super::{Checked, Script, VOTERS};
use crate::world::run::Run;

/// Parts of the problems that a node lists about its replicas.
pub(super) const DIFFERENCE: &str = "differ";
pub(super) const SET_ASIDE: &str = "set aside:";
/// The receipts whose versions are compared, for each fault. They are the last ones before it.
const COMPARED_RECEIPTS: usize = 12;
const STATUS_WITHIN: Duration = Duration::from_secs(3);

/// What the faults of a run may have caused.
#[derive(Default)]
pub(super) struct Allowed {
    pub(super) may_set_aside: bool,
    pub(super) may_differ: bool,
    /// The writes that were acknowledged later may be set aside instead of served. `None` means that none may.
    pub(super) served_until: Option<Duration>,
}

fn elements(reply: Value) -> Vec<Value> {
    if let Value::Array(elements) = reply { elements } else { Vec::new() }
}

impl Run {
    /// The status of each node that is up. It is null if the node does not answer. Returns `None` if a host failed.
    pub(super) fn statuses(&mut self) -> Option<Vec<Json>> {
        for host in self.up() {
            host.status.take();
            host.wants_status.set(true);
        }
        let (deadline, mut statuses) = (self.sim.elapsed() + STATUS_WITHIN, vec![Json::Null; self.up().count()]);
        while statuses.iter().any(Json::is_null) && self.sim.elapsed() < deadline {
            self.step().then_some(())?;
            for (host, status) in self.up().zip(&mut statuses) {
                if let Some(answer) = host.status.take() {
                    *status = answer;
                }
            }
        }
        Some(statuses)
    }

    /// Checks that no replica is reported as differing or set aside, as is right if no disk has lost anything.
    pub(crate) fn check_replicas_are_trusted(&mut self) {
        self.check_problems(&[DIFFERENCE, SET_ASIDE]);
    }

    fn check_problems(&mut self, unexpected: &[&str]) {
        for status in self.statuses().into_iter().flatten() {
            if unexpected.iter().any(|text| has_problem(&status, text)) {
                self.failures.push(format!("problems: {} lists {}", status["node_id"], status["problems"]));
            }
        }
    }
}

impl Script<'_> {
    /// Waits for the cluster, pauses the clients, and compares the replicas before more writes can hide a difference.
    pub(super) fn compare_after_faults(&mut self) -> Checked {
        self.await_voters(VOTERS)?;
        self.set_load(false);
        self.wait(Duration::from_millis(1_200))?;
        let compared = self.compare_replicas(self.keys_at_risk());
        self.run.failures.extend(compared.err());
        Ok(())
    }

    pub(super) fn check(&mut self, allowed: &Allowed) -> Checked {
        self.compare_after_faults()?;
        self.load_for(100..200)?;
        self.run.load.stopped.set(true);
        while self.run.load.running.get() > 0 {
            self.wait(Duration::from_millis(100))?;
        }
        let (load, transfers) = (self.run.load.clone(), self.run.load.ledger.transfers.borrow().clone());
        let keys = Vec::from_iter(transfers.iter().map(|transfer| load.ledger.receipt_key(transfer)));
        let receipts = elements(self.command(&format!("MGET {}", keys.join(" ")))?);
        let is_served = |(transfer, receipt): &(Transfer, Value)| *receipt == Value::Bulk(transfer.receipt().into());
        let (served, missing): (Vec<_>, Vec<_>) = transfers.into_iter().zip(receipts).partition(is_served);
        self.check_missing(missing.into_iter().map(|(transfer, _)| transfer).collect(), allowed);
        self.check_balances(served.into_iter().map(|(transfer, _)| transfer).collect())?;
        let unexpected = [(DIFFERENCE, allowed.may_differ), (SET_ASIDE, allowed.may_set_aside)];
        self.run.check_problems(&Vec::from_iter(unexpected.iter().filter(|(_, may)| !may).map(|(text, _)| *text)));
        Ok(())
    }

    /// Each acknowledged write that had reached a surviving disk is served or set aside.
    fn check_missing(&mut self, missing: Vec<Transfer>, allowed: &Allowed) {
        let mut kept = std::mem::take(&mut self.moved_away);
        kept.extend((0..VOTERS).flat_map(|n| self.set_aside_files(n)));
        let kept = String::from_utf8_lossy(&kept.concat()).into_owned();
        let exempt = self.run.load.ledger.exempt.borrow().clone();
        let is_lost = |transfer: &&Transfer| {
            let Some(at) = transfer.acknowledged_at else { return false };
            let may_be_set_aside = allowed.served_until.is_some_and(|until| at > until);
            !(exempt.iter().any(|period| period.contains(&at))
                || may_be_set_aside && kept.contains(&transfer.receipt()))
        };
        if let lost @ [first, ..] = &Vec::from_iter(missing.iter().filter(is_lost))[..] {
            let place = if kept.contains(&first.receipt()) { "only set aside" } else { "nowhere" };
            self.run.failures.push(format!("lost: {} acknowledged writes, such as {first:?}, {place}", lost.len()));
        }
    }

    /// Transactions are whole: the balances are the result of exactly those transfers whose receipts exist.
    fn check_balances(&mut self, served: Vec<Transfer>) -> Checked {
        let mut expected = [0; ACCOUNTS];
        for transfer in served {
            expected[transfer.from] -= transfer.id as i64;
            expected[transfer.to] += transfer.id as i64;
        }
        let keys = Vec::from_iter((0..ACCOUNTS).map(|account| self.run.load.ledger.account_key(account)));
        let script =
            "local\tr={}for\ti,k\tin\tipairs(KEYS)do\tr[i]=0+(redis.call('HGET',k,'balance')or\t0)end\treturn\tr";
        let balances = elements(self.command(&format!("EVAL {script} {ACCOUNTS} {}", keys.join(" ")))?);
        if balances != expected.map(Value::Int) {
            self.run.failures.push(format!("torn: the balances are {balances:?}, but the receipts give {expected:?}"));
        }
        Ok(())
    }

    /// The accounts, and the receipts that were written just before each loss of data.
    fn keys_at_risk(&self) -> Vec<String> {
        let ledger = &self.run.load.ledger;
        let mut keys = Vec::from_iter((0..ACCOUNTS).map(|account| ledger.account_key(account)));
        for period in ledger.exempt.borrow().iter() {
            let transfers = ledger.transfers.borrow();
            let recent = transfers.iter().rev().filter(|it| it.acknowledged_at.is_some_and(|at| period.contains(&at)));
            keys.extend(recent.take(COMPARED_RECEIPTS).map(|transfer| ledger.receipt_key(transfer)));
        }
        keys
    }

    /// All replicas have the same version of each key. No write may be in progress.
    pub(super) fn compare_replicas(&mut self, keys: Vec<String>) -> Checked {
        let node = self.run.load.targets.borrow()[0];
        let difference = move |key: String| async move {
            let page = admin(node, &format!("v1/ring/{key}")).await.unwrap_or_default();
            let replicas = page["replicas"].as_array().map_or(&[][..], Vec::as_slice);
            let copies = Vec::from_iter(replicas.iter().map(|it| it["version"].as_str()));
            let is_known = |it: &Json| it["copy"] == "present" || it["copy"] == "absent";
            let agree =
                copies.len() == VOTERS && replicas.iter().all(is_known) && copies.iter().all(|it| *it == copies[0]);
            (!agree).then(|| format!("replicas differ: {key} is {copies:?}"))
        };
        self.finish(join_all(keys.into_iter().map(difference)))?.into_iter().flatten().next().map_or(Ok(()), Err)
    }

    /// The contents of the Raft files in a directory and its subdirectories.
    pub(super) fn contents(&self, directory: &Path) -> Vec<Vec<u8>> {
        let files = self.run.disks.files(directory);
        let is_of_raft = |file: &Path| file.parent().is_some_and(|parent| parent.ends_with("raft"));
        files.iter().filter(|file| is_of_raft(file)).map(|file| self.run.disks.read(file)).collect()
    }

    pub(super) fn set_aside_files(&self, n: usize) -> Vec<Vec<u8>> {
        self.contents(&self.directory(n).join("set-aside"))
    }
}
