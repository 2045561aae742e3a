//! Lends a replica's data out for slow work, so that its heartbeats and the node's other shards continue.
//!
//! Work that replaces many keys runs on this thread in slices, because only this thread can reuse their memory.
//!
//! To *lend* the state machine is to move it into that work. The replica still handles Raft messages meanwhile, but
//! calls, committed entries and everything else that needs the data wait until it is back.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::state::{Continuation, Exit, Group, Groups, KeyCounts, Loan, Machine, Visit};
use crate::base::database::{DATABASES, KeyCount};
use crate::cluster::raft::{Reset, Update};
use crate::storage::strong::StateMachine;

/// Entries that are together larger than the compaction threshold divided by this are applied in slices.
const SLICED_ENTRIES_SHARE: u64 = 16;
/// The same for one entry, which is applied on another thread. It may be a single change.
const SLOW_ENTRY_SHARE: u64 = 4;
/// The changes in one slice.
pub(super) const SLICE_BYTES: usize = 256 << 10;
/// The simulated clock stands still while a script runs, so each reading counts as this much work instead.
const SIMULATED_US_PER_READING: u64 = 100;

/// Work that has the state machine, and returns it with its result.
type LoanFuture<T> = LocalBoxFuture<'static, io::Result<(T, Box<StateMachine>)>>;

impl Machine {
    pub(super) fn new(mut machine: StateMachine, groups: &Groups) -> Self {
        let clock = groups.clock;
        let simulated_us = Arc::<AtomicU64>::default();
        let is_simulated = groups.is_simulated();
        let worked_us = simulated_us.clone();
        let work_us = move || if is_simulated { worked_us.fetch_add(SIMULATED_US_PER_READING, Relaxed) } else { 0 };

        machine.store.scripts.clock = Some(Box::new(move || clock.unix_us() + work_us()));
        machine.store.search_setup = Some(groups.settings.search_setup());
        machine.store.scripts.control = groups.settings.scripts.clone();
        Self { present: Some(Box::new(machine)), loan: None, simulated_us }
    }

    /// `None` while it is lent.
    pub(super) fn into_inner(self) -> Option<Box<StateMachine>> {
        self.present
    }

    /// Returns true while slow work has the state machine, so that nothing else may use it.
    pub(super) fn is_busy(&self) -> bool {
        self.present.is_none()
    }

    pub(super) fn busy_since(&self) -> Option<Instant> {
        self.loan.as_ref().map(|loan| loan.since)
    }

    /// While the machine is lent, these are the counts from before.
    pub(super) fn key_counts(&self) -> KeyCounts {
        if let Some(loan) = &self.loan {
            return loan.counts.clone();
        }

        let store = &self.store;
        let mut databases = Vec::new();
        let mut left = store.len();
        while left > 0 && databases.len() < usize::from(DATABASES) {
            let count = store.count_all(databases.len() as u8);
            left = left.saturating_sub(count.keys);
            databases.push(count);
        }

        let all = KeyCount { keys: store.len(), expiring: store.with_deadline(), ..KeyCount::default() };
        KeyCounts { databases, all }
    }

    pub(super) fn reset_simulated_time(&self) {
        self.simulated_us.store(0, Relaxed);
    }

    pub(super) fn defer(&mut self, visit: Visit) {
        if let Some(loan) = &mut self.loan {
            loan.deferred.push(visit);
        }
    }
}

impl Group {
    /// Runs `work` on another thread, and `then` once the data is back.
    pub(super) fn lend<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut StateMachine) -> T + Send + 'static,
        then: impl FnOnce(&mut Self, T) -> Result<(), Exit> + 'static,
    ) {
        self.lend_to(move |groups, mut machine| groups.on_own_thread(move || (work(&mut machine), machine)), then);
    }

    /// Like [`Self::lend`], for the future that `start` returns.
    pub(super) fn lend_to<T: 'static>(
        &mut self,
        start: impl FnOnce(&Arc<Groups>, Box<StateMachine>) -> LoanFuture<T>,
        then: impl FnOnce(&mut Self, T) -> Result<(), Exit> + 'static,
    ) {
        debug_assert!(self.machine.loan.is_none(), "the previous loan has not ended");
        let counts = self.machine.key_counts();
        let machine = self.machine.present.take().expect("the state machine is not lent yet");
        let done = start(&self.groups, machine);

        let simulated_us = self.machine.simulated_us.clone();
        let work = async move {
            let result = done.await;
            if let us @ 1.. = simulated_us.swap(0, Relaxed) {
                sleep(Duration::from_micros(us)).await;
            }
            Box::new(|group: &mut Self| {
                let (output, machine) = result?;
                group.machine.present = Some(machine);
                then(group, output)
            }) as Continuation
        };

        let since = self.groups.clock.monotonic();
        self.machine.loan = Some(Loan { since, counts, work: Box::pin(work), deferred: Vec::new() });
    }

    pub(super) fn take_back(&mut self, then: Continuation) -> Result<(), Exit> {
        let deferred = self.machine.loan.take().into_iter().flat_map(|loan| loan.deferred);
        then(self)?;
        self.refresh_keyspaces();
        for visit in deferred {
            visit(self);
        }
        Ok(())
    }

    pub(super) fn refresh_keyspaces(&mut self) {
        if let Some(machine) = &mut self.machine.present {
            machine.store.policy.set_keyspaces(self.groups.view.load().keyspaces.clone());
            machine.store.scripts.is_in_main_shard = self.is_main_shard;
        }
    }

    /// Brings the data up to date with the log, unless it is lent.
    pub(super) fn update_data(&mut self) -> Result<(), Reset> {
        if self.machine.is_busy() {
            return Ok(());
        }

        let updates = self.replica.take_updates();
        let applied = self.replica.applied().index;
        if updates.iter().any(|update| matches!(update, Update::UndoAfter(_))) {
            // A snapshot in progress may already contain the changes that will be undone.
            self.snapshots.is_invalid = true;
        }

        if updates.iter().any(|update| self.needs_own_thread(update)) {
            self.lend(
                move |machine| apply_all(machine, updates, applied),
                |group, result| Ok(group.finish_update(result)?),
            );
        } else if self.needs_slices(&updates) {
            let start = move |_: &Arc<Groups>, mut machine: Box<StateMachine>| -> LocalBoxFuture<'static, _> {
                Box::pin(async move {
                    let result = apply_in_slices(&mut machine, updates).await;
                    if result.is_ok() {
                        // These entries are committed, so their undo records can be freed.
                        machine.confirm(applied);
                    }
                    Ok((result, machine))
                })
            };
            self.lend_to(start, |group, result| Ok(group.finish_update(result)?));
        } else {
            let result = apply_all(&mut self.machine, updates, applied);
            self.finish_update(result)?;
        }
        Ok(())
    }

    fn needs_own_thread(&self, update: &Update) -> bool {
        update.bytes() as u64 >= self.groups.compaction_bytes / SLOW_ENTRY_SHARE
            || matches!(update, Update::Apply(entry) if self.machine.is_slow_to_apply(entry))
    }

    fn needs_slices(&self, updates: &VecDeque<Update>) -> bool {
        let bytes: usize = updates.iter().map(Update::bytes).sum();
        bytes as u64 >= self.groups.compaction_bytes / SLICED_ENTRIES_SHARE
            || updates.iter().any(|update| matches!(update, Update::Apply(entry) if StateMachine::may_swap(entry)))
    }

    fn finish_update(&mut self, result: Result<Digest, Reset>) -> Result<(), Reset> {
        if let Some((index, digest)) = result? {
            self.replica.report_digest(index, digest);
        }
        Ok(())
    }
}

/// A log index and the digest of the data at it, if one was requested.
type Digest = Option<(u64, u64)>;

fn apply(machine: &mut StateMachine, update: Update, digest: &mut Digest) -> Result<(), Reset> {
    match update {
        Update::Apply(effects) => machine.apply(&effects).ok_or(Reset::Reload)?,
        Update::UndoAfter(index) => machine.undo_after(index).ok_or(Reset::Reload)?,
        Update::Digest(index) => *digest = Some((index, machine.digest())),
    }
    Ok(())
}

fn apply_all(machine: &mut StateMachine, updates: VecDeque<Update>, applied: u64) -> Result<Digest, Reset> {
    let mut digest = None;
    for update in updates {
        apply(machine, update, &mut digest)?;
    }
    machine.confirm(applied);
    Ok(digest)
}

async fn apply_in_slices(machine: &mut StateMachine, updates: VecDeque<Update>) -> Result<Digest, Reset> {
    let mut digest = None;
    let mut budget = SLICE_BYTES;
    for update in updates {
        match update {
            Update::Apply(entry) => apply_entry(machine, &entry, &mut budget).await.ok_or(Reset::Reload)?,
            Update::UndoAfter(_) | Update::Digest(_) => apply(machine, update, &mut digest)?,
        }
    }
    Ok(digest)
}

/// Yields whenever `budget` is used up. Returns `None` if the entry is malformed.
pub(super) async fn apply_entry(machine: &mut StateMachine, entry: &Bytes, budget: &mut usize) -> Option<()> {
    let mut start = machine.begin_apply(entry)?;
    while start < entry.len() {
        start = machine.apply_some(entry, start, budget)?;
        if *budget == 0 {
            yield_now().await;
            *budget = SLICE_BYTES;
        }
    }
    Some(())
}
