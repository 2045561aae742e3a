//! Streams whole partitions to a new owner, which is much cheaper than finding every key by comparison.
//!
//! A stream proves nothing: the ordinary comparison follows it, and repairs whatever it has missed.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use tokio::sync::Mutex;

use super::client::RepairAborted;
use super::reconcile::{Reconciler, UNPACED_MAX};
use crate::actors::runtime::clock::Clock;
use crate::base::hlc::Version;
use crate::base::limits::{DISTANT_SLICE_ENTRIES_MAX, SLICE_ENTRIES_MAX};
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::sync::Compared;
use crate::cluster::view::View;
use crate::protocol::native::{Answer, Ask, Key, frame};

/// Ratio of transfer time to pause. Sender and receiver work in turn, so each is busy for about a third of the time.
const PAUSE_DIVISOR: u32 = 2;
/// Maximum pause between slices.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// Timers fire late by more than a slice takes. Up to this much is deducted from the following pauses.
const TIMER_SLACK: Duration = Duration::from_millis(3);

/// The incoming streams of a node, shared by all its sessions.
#[derive(Default)]
pub(super) struct Streams {
    /// Partitions that have been compared with a holder.
    finished: RefCell<PartitionSet>,
    /// The next position of each stream, or `None` at its end. Positions are valid on every replica, so another holder
    /// can continue a stream.
    positions: RefCell<VecMap<Partition, Option<u64>>>,
    /// The uptime at which the next slice may start. Locked while one is in flight.
    next_slice: Mutex<Duration>,
    /// Whether a partition has needed more than one slice. From then on, all slices are throttled.
    is_large: Cell<bool>,
}

impl Streams {
    /// Those of the `missing` partitions that a live holder has yet to stream. Any other repair of them has to wait,
    /// because it would keep them locked while it copies them slowly.
    pub(super) fn awaited(&self, view: &View, missing: PartitionSet) -> PartitionSet {
        let unfinished = missing.difference(&self.finished.borrow());
        if unfinished.is_empty() {
            return unfinished;
        }
        let sources = view.others().map(|(peer, _)| peer).filter(|peer| view.is_alive(*peer));
        sources.fold(PartitionSet::EMPTY, |all, peer| all.union(&view.held_by(peer))).intersection(&unfinished)
    }

    /// Records that these partitions have been compared with a holder.
    pub(super) fn finish(&self, partitions: PartitionSet) {
        self.finished.replace_with(|finished| finished.union(&partitions));
    }

    /// Forgets the progress of all but the `missing` partitions.
    pub(super) fn retain(&self, missing: PartitionSet) {
        self.finished.replace_with(|finished| finished.intersection(&missing));
        self.positions.borrow_mut().retain(|partition, _| missing.contains(*partition));
    }

    /// Copies the rest of a partition from the reconciler's peer.
    pub(super) async fn copy(&self, reconciler: &Reconciler<'_>) -> Result<Compared, RepairAborted> {
        let partition = reconciler.partition;
        let rules = reconciler.rules;
        let mut outcome = Compared::default();
        // A node with a watermark, or a cache past its first copy, needs only the differences.
        if rules.standing.ours > Version::ZERO || rules.standing.evicts && !rules.backfills {
            return Ok(outcome);
        }

        let mut next = self.positions.borrow().get(&partition).copied().unwrap_or(Some(0));
        while let Some(from) = next {
            let slice;
            // Small partitions are not throttled, as in ordinary repair.
            (slice, next) = if let Some(window) = reconciler.window {
                window.run(reconciler.clock, copy_slice(reconciler, from, DISTANT_SLICE_ENTRIES_MAX)).await?
            } else if self.is_large.get() {
                self.paced(reconciler.clock, copy_slice(reconciler, from, SLICE_ENTRIES_MAX)).await?
            } else {
                copy_slice(reconciler, from, UNPACED_MAX as u16).await?
            };

            self.is_large.update(|is_large| is_large || next.is_some());
            outcome.add(slice);
            self.positions.borrow_mut().insert(partition, next);
        }

        // The comparison finds the entries that the store has refused, if they are still missing.
        Ok(Compared { incomplete: false, ..outcome })
    }

    /// Runs one slice at a time, and leaves a pause after each in proportion to the time it took.
    async fn paced<T>(&self, clock: Clock, slice: impl Future<Output = T>) -> T {
        let mut next_slice = self.next_slice.lock().await;
        let pause = next_slice.saturating_sub(clock.uptime());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        let begun = clock.uptime();
        let result = slice.await;
        let took = clock.uptime().saturating_sub(begun);
        *next_slice = begun.saturating_sub(TIMER_SLACK).max(*next_slice) + took + (took / PAUSE_DIVISOR).min(PAUSE_MAX);
        result
    }
}

/// Fetches and merges up to `count` entries. Returns the outcome and the position of the next slice.
async fn copy_slice(
    reconciler: &Reconciler<'_>,
    from: u64,
    count: u16,
) -> Result<(Compared, Option<u64>), RepairAborted> {
    let partition = reconciler.partition;
    let payload = reconciler.client.ask(&Ask::Slice { partition: partition.0, from, count }).await?;
    let Some(Answer::Slice { entries, next }) = frame::decode_answer(&payload) else {
        return Err(RepairAborted);
    };
    if next.is_some_and(|next| next <= from) || entries.iter().any(|(key, _)| Partition::of(key.0) != partition) {
        return Err(RepairAborted);
    }
    let differing = entries.len();
    let wanted = entries.into_iter().filter(|(key, entry)| reconciler.wants_if_absent(key.0, entry.version));
    let wanted = wanted.map(|(Key(key), entry)| (frame::share(&payload, key), entry));
    Ok((Compared { differing, ..reconciler.merge(&payload, wanted).await? }, next))
}
