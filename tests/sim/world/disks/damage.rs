//! The script of `damagedreplica`: one replica loses a key, or has an older version of it, in files that look valid.

use std::time::Duration;

use trellis::base::entry::BodyRef;
use trellis::protocol::journal::{
    BLOCK_HEAD_BYTES, BlockHead, Change, FILE_HEAD_BYTES, FileHead, close_block, open_block,
};

use super::checks::{Allowed, DIFFERENCE, SET_ASIDE};
use super::operator::has_problem;
use super::{Checked, Script, VOTERS, clients};
use crate::world::scenario::Fault;

const REPAIRED_WITHIN: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
enum Damage {
    Missing,
    Older,
}

/// Returns `None` unless the block is a page of changes that has the key.
fn damage_page(mut page: &[u8], damaged_key: &[u8], damage: Damage) -> Option<Vec<u8>> {
    let (mut edited, mut is_found) = (Vec::new(), false);
    while !page.is_empty() {
        match Change::take(&mut page)? {
            Change::Entry { key, mut entry } if key == damaged_key => {
                is_found = true;
                if let (Damage::Older, BodyRef::Live { value, .. }) = (damage, &mut entry.body) {
                    (*value, entry.version.time) = (b"older", entry.version.time - 1);
                    Change::Entry { key, entry }.encode(&mut edited);
                }
            }
            other => other.encode(&mut edited),
        }
    }
    is_found.then_some(edited)
}

/// Returns `None` if the snapshot does not have the key.
fn damage_snapshot(file: &[u8], key: &[u8], damage: Damage) -> Option<Vec<u8>> {
    let nonce = FileHead::decode(file).ok()?.nonce;
    let (head, mut rest) = file.split_at(FILE_HEAD_BYTES);
    let (mut edited, mut block, mut is_found) = (head.to_vec(), Vec::new(), false);
    while let Some((head, after)) = rest.split_first_chunk::<BLOCK_HEAD_BYTES>() {
        let head = BlockHead::decode(head, nonce)?;
        let content;
        (content, rest) = after.split_at(head.length as usize);
        let page = damage_page(content, key, damage);
        is_found |= page.is_some();
        open_block(&mut block);
        block.extend_from_slice(page.as_deref().unwrap_or(content));
        close_block(&mut block, nonce, head.time, head.synced);
        edited.extend_from_slice(&block);
    }
    is_found.then_some(edited)
}

impl Script<'_> {
    pub(super) fn damage_replica(&mut self) -> Checked<Allowed> {
        // A replica that is behind would download a snapshot, which hides or spreads the damage.
        self.wait(Duration::from_secs(1))?;
        let leader = self.await_voters(VOTERS)?;
        let others = [1, 2].map(|offset| (leader + offset) % VOTERS);
        // The probe must not take the damage for an empty cluster, so the key is a receipt.
        let load = self.run.load.clone();
        let first = load.ledger.transfers.borrow().iter().find(|it| it.acknowledged_at.is_some()).cloned();
        let key = load.ledger.receipt_key(&first.ok_or("no write was acknowledged")?);
        let damaged = if self.rng.chance(50) { leader } else { self.rng.pick(&others) };
        if damaged == leader {
            // With one more entry than the others, it wins the next election.
            for n in &others {
                self.apply(Fault::Crash(*n));
            }
            let (node, write) = (load.targets.borrow()[0], format!("SET {} 1", load.ledger.key("extra")));
            self.finish(async move { clients::call(&mut None, node, &[write]).await })?;
        }
        self.apply(Fault::Crash(damaged));
        self.damage_key(damaged, &key)?;
        self.run.restart(damaged, false);
        if damaged == leader {
            self.run.restart(others[0], false);
            self.wait(Duration::from_secs(2))?;
            self.run.restart(others[1], false);
        }
        self.await_repair(damaged, &key)?;
        Ok(Allowed { may_set_aside: true, may_differ: true, ..Allowed::default() })
    }

    fn damage_key(&mut self, n: usize, key: &str) -> Checked {
        let damage = self.rng.pick(&[Damage::Missing, Damage::Older]);
        self.run.record(&format!("{key} is {damage:?} on node {n}"));
        let mut is_found = false;
        for file in self.raft_files(n, "snapshot") {
            if let Some(edited) = damage_snapshot(&self.run.disks.read(&file), key.as_bytes(), damage) {
                self.run.disks.write(&file, &edited);
                is_found = true;
            }
        }
        if is_found { Ok(()) } else { Err(format!("no snapshot of node {n} has {key}")) }
    }

    /// Only the damaged replica may be set aside.
    fn await_repair(&mut self, damaged: usize, key: &str) -> Checked {
        let (deadline, is_busy) = (self.run.sim.elapsed() + REPAIRED_WITHIN, self.rng.chance(30));
        loop {
            self.wait(Duration::from_secs(2))?;
            if is_busy {
                self.load_for(100..300)?;
            }
            let statuses = self.statuses()?;
            let set_aside = Vec::from_iter((0..VOTERS).filter(|n| !self.set_aside_files(*n).is_empty()));
            if set_aside.iter().any(|n| *n != damaged) {
                return Err(format!("damage: nodes {set_aside:?} are set aside, but node {damaged} differs"));
            } else if has_problem(&statuses[damaged], SET_ASIDE) {
                self.await_voters(VOTERS)?;
                return self.compare_replicas(vec![key.to_owned()]);
            } else if self.run.sim.elapsed() > deadline {
                let is_reported = statuses.iter().any(|status| has_problem(status, DIFFERENCE));
                let found = self.compare_replicas(vec![key.to_owned()]).err();
                let what = if is_reported { "repaired" } else { "reported" };
                return Err(format!("damage: it is not {what} after {REPAIRED_WITHIN:?}: {found:?}"));
            }
        }
    }
}
