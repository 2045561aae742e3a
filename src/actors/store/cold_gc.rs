//! Garbage collection of the cold store: removes from disk the versions that a store no longer holds.

use std::io;

use actix::prelude::*;
use bytes::Bytes;

use super::StoreActor;
use crate::base::hlc::{UnixMs, Version};
use crate::disk::{ColdStore, PersistError};

/// A scan starts at once when this share of the cold store has been written since the last one.
const WRITTEN_PERCENT: u64 = 12;
/// After smaller changes it waits this many times the duration of the last scan, and at least `PAUSE_MS_MIN`.
const PAUSE_FACTOR: u64 = 20;
const PAUSE_MS_MIN: u64 = 1_000;
const RETRY_AFTER_MS: u64 = 5_000;
/// Garbage is removed in batches that take about this much memory, because each batch costs a sync of the log.
const BATCH_BYTES: usize = 2 * 1024 * 1024;

type ColdKey = (Bytes, Version);

/// Figures that change when values on disk may have become garbage.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Activity {
    keys: usize,
    /// The number of superseded versions that are kept for replaying the log.
    bases: usize,
    /// Advances with every write.
    newest: Version,
    written_bytes: u64,
}

/// The garbage collection state of one store.
#[derive(Default)]
pub(super) struct ColdGc {
    /// Start time of the running scan.
    started: Option<UnixMs>,
    /// The activity when the last scan started; `None` if a scan is needed in any case.
    scanned: Option<Activity>,
    pause_until: UnixMs,
    garbage: Vec<ColdKey>,
    garbage_bytes: usize,
}

/// A page of keys from the cold store. An empty page ends the scan.
#[derive(Message)]
#[rtype(result = "()")]
struct Scanned(io::Result<Vec<ColdKey>>);

/// The changes that made the batch garbage are on disk, so a restart will not need it. The scan resumes after `last`.
#[derive(Message)]
#[rtype(result = "()")]
struct LogSynced {
    result: Result<(), PersistError>,
    last: Option<ColdKey>,
}

handlers!(
    fn handle(self: &mut StoreActor, Scanned(keys): Scanned, ctx: &mut Context<Self>) {
        let (Some(persistence), Ok(keys)) = (&mut self.persistence, keys) else {
            self.abort_scan();
            return;
        };

        let gc = &mut self.cold_gc;
        let last = keys.last().cloned();
        for (key, version) in keys {
            if !self.core.needs_cold_value(&key, version) {
                gc.garbage_bytes += size_of::<ColdKey>() + key.len();
                gc.garbage.push((key, version));
            }
        }

        let is_batch_complete = last.is_none() || gc.garbage_bytes >= BATCH_BYTES;
        if gc.garbage.is_empty() || !is_batch_complete {
            self.resume_scan(last, ctx);
            return;
        }

        let me = ctx.address();
        persistence.post(&mut self.core);
        persistence.sync(Box::new(move |result| me.do_send(LogSynced { result, last })));
    }

    fn handle(self: &mut StoreActor, LogSynced { result, last }: LogSynced, ctx: &mut Context<Self>) {
        let mut garbage = std::mem::take(&mut self.cold_gc.garbage);
        self.cold_gc.garbage_bytes = 0;

        // Values that are still being reloaded from the cold store look like garbage.
        let is_reloading = self.reloading.as_ref().is_some_and(|task| !task.is_finished());
        let cold = match self.cold_store() {
            Some(cold) if result.is_ok() && !is_reloading && !cold.is_failed() => cold,
            _ => {
                self.abort_scan();
                return;
            }
        };

        // Repair may have restored a version meanwhile.
        garbage.retain(|(key, version)| !self.core.needs_cold_value(key, *version));
        cold.delete(garbage);
        self.resume_scan(last, ctx);
    }
);

impl StoreActor {
    /// Starts a scan if one is due. An idle node scans once after its start.
    pub(super) fn collect_cold_garbage(&mut self, now: UnixMs, ctx: &Context<Self>) {
        let gc = &self.cold_gc;
        let Some(cold) = self.cold_store() else { return };
        if gc.started.is_some() {
            return;
        }

        let activity = Activity {
            keys: self.core.len(),
            bases: self.core.cold_bases(),
            newest: self.core.next_stamp(0),
            written_bytes: cold.written_bytes(),
        };
        let is_urgent = gc.scanned.is_some_and(|before| {
            let written = activity.written_bytes - before.written_bytes;
            activity.keys < before.keys / 2 || written * 100 > cold.disk_bytes() * WRITTEN_PERCENT
        });
        let is_due = gc.scanned != Some(activity) && now >= gc.pause_until;

        if is_urgent || is_due {
            self.cold_gc.started = Some(now);
            self.cold_gc.scanned = Some(activity);
            self.request_page(None, ctx);
        }
    }

    pub(super) fn cold_store(&self) -> Option<&ColdStore> {
        self.persistence.as_ref()?.cold.as_ref()
    }

    fn request_page(&self, after: Option<ColdKey>, ctx: &Context<Self>) {
        let Some(cold) = self.cold_store() else { return };
        let me = ctx.address();
        cold.scan(self.core.partitions().collect(), after, Box::new(move |keys| me.do_send(Scanned(keys))));
    }

    fn resume_scan(&mut self, last: Option<ColdKey>, ctx: &Context<Self>) {
        if last.is_some() {
            self.request_page(last, ctx);
            return;
        }

        let now = self.clock.unix_ms();
        let took_ms = self.cold_gc.started.take().map_or(0, |started| now.saturating_sub(started));
        self.cold_gc.pause_until = now + (took_ms * PAUSE_FACTOR).max(PAUSE_MS_MIN);
    }

    /// Ends the scan after a disk error, and schedules another.
    fn abort_scan(&mut self) {
        self.cold_gc = ColdGc { pause_until: self.clock.unix_ms() + RETRY_AFTER_MS, ..ColdGc::default() };
    }
}
