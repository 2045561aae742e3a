//! Counts lost writes and stale reads at level `one`. That level permits both, so they do not fail a run.

use std::ops::AddAssign;

use super::checks::{self, value_read, value_set};
use super::history::{Action, Event, Response};

/// Anomalies among keys written at level `one`. Losses are measured after convergence.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Losses {
    /// Acknowledged write-once keys.
    pub(crate) members: usize,
    /// Acknowledged write-once keys that are missing.
    pub(crate) members_lost: usize,
    /// Increments that were acknowledged.
    pub(crate) increments: usize,
    /// Lost increments. A lower bound, because unacknowledged increments may have been applied.
    pub(crate) increments_lost: usize,
    /// Registers with a write that was acknowledged.
    pub(crate) registers: usize,
    /// Registers whose final value is older than an acknowledged write.
    pub(crate) registers_back: usize,
    /// Keys whose last write was a delete.
    pub(crate) deleted: usize,
    /// Deleted keys that reappeared.
    pub(crate) deleted_back: usize,
    /// Reads of registers.
    pub(crate) reads: usize,
    /// Reads that returned a value older than a write acknowledged before the read began.
    pub(crate) reads_stale: usize,
}

impl AddAssign for Losses {
    fn add_assign(&mut self, other: Self) {
        self.members += other.members;
        self.members_lost += other.members_lost;
        self.increments += other.increments;
        self.increments_lost += other.increments_lost;
        self.registers += other.registers;
        self.registers_back += other.registers_back;
        self.deleted += other.deleted;
        self.deleted_back += other.deleted_back;
        self.reads += other.reads;
        self.reads_stale += other.reads_stale;
    }
}

impl Losses {
    /// Counts the anomalies in a history. `reader` is the client that made the final reads.
    pub(crate) fn of(events: &[Event], reader: usize) -> Self {
        let mut losses = Self::default();
        for (key, events) in checks::keys_at(events, 'o') {
            let last = events.iter().rev().find(|e| e.worker == reader && e.is_done());
            let Some(Response::Done(found)) = last.map(|e| &e.response) else { continue };
            let rest: Vec<&Event> = events.iter().copied().filter(|e| e.worker != reader).collect();
            match key.chars().next() {
                Some('s') => losses.member(&rest, found.as_deref()),
                Some('c') => losses.counter(&rest, found.as_deref()),
                Some('r') => losses.register(&rest, found.as_deref()),
                Some('d') => losses.deletion(&rest, found.as_deref()),
                _ => {}
            }
        }
        losses
    }

    fn member(&mut self, events: &[&Event], found: Option<&str>) {
        if events.iter().any(|e| value_set(e).is_some() && e.is_done()) {
            self.members += 1;
            self.members_lost += usize::from(found.is_none());
        }
    }

    fn counter(&mut self, events: &[&Event], found: Option<&str>) {
        let done = events.iter().filter(|e| e.action == Action::Increment && e.is_done()).count();
        let shown = found.and_then(|n| n.parse().ok()).unwrap_or(0);
        self.increments += done;
        self.increments_lost += done.saturating_sub(shown);
    }

    fn register(&mut self, events: &[&Event], found: Option<&str>) {
        if events.iter().any(|e| value_set(e).is_some() && e.is_done()) {
            self.registers += 1;
            self.registers_back += usize::from(is_older(events, found, u64::MAX));
        }
        for read in events {
            if let Some(value) = value_read(read) {
                self.reads += 1;
                self.reads_stale += usize::from(is_older(events, value, read.start_us));
            }
        }
    }

    fn deletion(&mut self, events: &[&Event], found: Option<&str>) {
        let deleted = events.iter().filter(|e| e.action == Action::Delete && e.is_done()).map(|e| e.start_us).max();
        let Some(deleted_us) = deleted else { return };
        let set = |e: &&&Event| value_set(e).is_some() && e.may_be_done();
        // A write with an unknown outcome may have been applied after the delete.
        if events.iter().filter(set).all(|e| e.is_done() && e.end_us < deleted_us) {
            self.deleted += 1;
            self.deleted_back += usize::from(found.is_some());
        }
    }
}

/// Returns true if a write began after the write of `value` ended and was acknowledged before `before_us`.
fn is_older(events: &[&Event], value: Option<&str>, before_us: u64) -> bool {
    let ended_us = match value {
        None => 0,
        Some(value) => match events.iter().find(|e| value_set(e) == Some(value)) {
            Some(write) if write.is_done() => write.end_us,
            // An unacknowledged write may have been applied at any time.
            _ => return false,
        },
    };
    events.iter().any(|e| value_set(e).is_some() && e.is_done() && e.start_us > ended_us && e.end_us < before_us)
}
