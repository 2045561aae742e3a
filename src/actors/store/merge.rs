//! Merges the records that replication and repair deliver.

use actix::dev::{MessageResponse, OneshotSender};
use actix::prelude::*;

use super::{DeferredReply, Merge, MergeFrame, MergeResult, Merged, Record, StoreActor};
use crate::base::entry::Body;
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::CLOCK_AHEAD_MAX;
use crate::base::system_key::is_system;
use crate::disk::Room;
use crate::protocol::native::{CachedReply, QuorumWriteMeta, Refusal};
use crate::storage::{Applied, Incoming, KeyLocation, PREFETCH_BATCH, lease_ms};

impl StoreActor {
    pub(super) fn merge_one(&mut self, record: &Record, now: UnixMs) -> MergeResult {
        let (key, entry, answered, quorum_meta, is_from_complete_replica) = match record {
            Record::Entry { key, entry, answered, counted } => (key, entry, answered, *counted, false),
            Record::Known { key, entry, answered } => (key, entry, answered, None, true),
            Record::Floor { partition, version } => {
                return MergeResult::of(self.core.apply_flush(*partition, *version, now));
            }
        };

        let answered =
            answered.as_deref().map(|(request, kind, reply)| CachedReply { request: *request, kind: *kind, reply });
        self.merge_entry(&self.core.incoming(key, entry), answered, quorum_meta, is_from_complete_replica, now)
    }

    /// Merges an entry, and caches the reply that came with it. A [`Record::Known`] is from a complete replica, and is
    /// accepted even below the GC watermark.
    fn merge_entry(
        &mut self,
        incoming: &Incoming<'_>,
        answered: Option<CachedReply<'_>>,
        quorum_meta: Option<QuorumWriteMeta>,
        is_from_complete_replica: bool,
        now: UnixMs,
    ) -> MergeResult {
        let Incoming { key, entry, .. } = *incoming;
        if let Err(result) = self.check_merge(key, entry.version, quorum_meta, now) {
            return result;
        }

        // A coordinator with a recent lease has just read a quorum, so its write may bypass the GC watermark. Other
        // writes may be delayed and could resurrect a deleted key.
        let recent_ms = || lease_ms(self.leases.round_trip) + CLOCK_AHEAD_MAX.as_millis() as u64;
        let is_recent = |ballot: Version| ballot.unix_ms() + recent_ms() > now;
        let has_recent_lease = || quorum_meta.and_then(|meta| meta.lease).is_some_and(is_recent);
        let check_fence = !is_from_complete_replica && !has_recent_lease();
        let Some(applied) = self.core.merge_incoming(incoming, check_fence, now) else {
            return MergeResult::Refused(Refusal::Missing);
        };

        self.note_merge_for_blocked(key);
        if let (Applied::Newer, Some(quorum_meta)) = (applied, quorum_meta) {
            self.leases.record_write(key, quorum_meta.link(), entry.version);
        }

        // If the entry is a database flush that left newer keys, the sender flushes again above them.
        if applied == Applied::Newer
            && !is_from_complete_replica
            && let Some(newest) = self.core.newer_than_flush(key)
        {
            return MergeResult::Newer(newest);
        }

        // A fetched value can arrive before the writes that led to it. It includes them, so they are no conflict.
        let is_included = matches!(applied, Applied::Stale(_)) && self.was_overtaken(key, entry, quorum_meta);
        let result = if is_included { MergeResult::Accepted } else { MergeResult::of(applied) };
        if let (MergeResult::Accepted, Some(CachedReply { request, kind, reply })) = (&result, answered) {
            // The peer's reply may exceed the local size limit for cached replies.
            let outcome = self.recent.outcome(kind, &[reply], entry.version);
            self.recent.remember(request, outcome, now);
        }
        result
    }

    /// Returns true if a nearly exhausted disk should store the record.
    ///
    /// A value is stored only if another replica is out of space too, so that the quorum may need this one. It must
    /// either be no larger than the present one, as after a pop, or fit a small allowance: a coordinator can neither
    /// read nor delete a key whose last write it has missed.
    fn admits_without_room(&self, record: &Record) -> bool {
        let (Record::Entry { key, entry, .. } | Record::Known { key, entry, .. }) = record else { return true };
        let Body::Live { value, .. } = &entry.body else { return true };
        if !self.view.load().standby.has_peers_behind() {
            return false;
        }

        let present_bytes = self.core.memory_of(key);
        if present_bytes > 0 && (value.len() <= present_bytes || is_system(key)) {
            return true;
        }

        let Some(persistence) = &self.persistence else { return false };
        persistence.admit_missed_write(key.len() + value.len())
    }

    fn note_result(&self, number: u32, result: MergeResult, merged: &mut Merged) {
        match result {
            MergeResult::Accepted => {}
            MergeResult::Newer(version) => merged.newer.push((number, version)),
            MergeResult::Refused(reason) => {
                if reason == Refusal::FarFuture {
                    self.clock.request_check();
                }
                merged.refused.push((number, reason));
            }
        }
    }

    fn after_merge(&mut self, now: UnixMs) {
        self.share_due_reads();
        self.after_writes(now);
        self.send_pending_events();
    }
}

handlers!(
    fn handle(self: &mut StoreActor, merge: Merge, ctx: &mut Context<Self>) -> DeferredReply<Merge> {
        // A base is the value that a delta applies to. The merge waits if one must first be read from disk.
        let Merge(records) = match self.with_bases(merge, ctx) {
            Ok(merge) => merge,
            Err(deferred) => return deferred,
        };

        let now = self.clock.unix_ms();
        let mut merged = Merged::default();
        if let Some(persistence) = &self.persistence {
            merged.numbers = records.iter().map(|(number, _)| *number).collect();
            if persistence.is_failed() {
                merged.refused = merged.numbers.iter().map(|number| (*number, Refusal::Disk)).collect();
                return self.after_persist(merged);
            }
        }

        let only_deletes = self.persistence.as_ref().is_some_and(|persistence| persistence.room() == Room::Critical);
        let mut buffer = [KeyLocation::default(); PREFETCH_BATCH];
        self.core.sync_memory();
        for records in records.chunks(PREFETCH_BATCH) {
            self.core.prefetch_keys(records.iter().filter_map(|(_, record)| record.key()), &mut buffer);
            for (number, record) in records {
                let is_refused = only_deletes && !self.admits_without_room(record);
                let result =
                    if is_refused { MergeResult::Refused(Refusal::Disk) } else { self.merge_or_fetch(record, now) };
                self.note_result(*number, result, &mut merged);
            }
        }

        self.after_merge(now);
        self.finish_merge(records, merged, ctx)
    }

    fn handle(self: &mut StoreActor, frame: MergeFrame, ctx: &mut Context<Self>) -> DeferredReply<Merge> {
        let is_fetching = self.merges.is_fetching || self.transfers.is_fetching();
        self.update_limits();
        // Only the general handler can keep a record for later, as during a fetch, or refuse it because of the disk.
        if !frame.owned.is_empty() || is_fetching || self.read_only || self.core.is_disk_full {
            return Handler::<Merge>::handle(self, frame.into_owned(), ctx);
        }

        let now = self.clock.unix_ms();
        let payload = &frame.payload[..];
        let mut merged = Merged::default();
        if self.persistence.is_some() {
            merged.numbers = frame.plain.iter().map(|record| record.number).collect();
        }

        let mut located = smallvec::SmallVec::<[Incoming<'_>; PREFETCH_BATCH]>::new();
        for records in frame.plain.chunks(PREFETCH_BATCH) {
            located.clear();
            located.extend(records.iter().map(|record| {
                let key = record.key(payload);
                let entry = record.entry(payload);
                Incoming { key, location: self.core.location(record.partition, key), entry, owner: None }
            }));
            self.leases.prefetch(located.iter().map(|incoming| incoming.key));
            self.core.prefetch_incoming(&located);

            for (record, incoming) in records.iter().zip(&located) {
                let is_from_complete_replica = false;
                let result = self.merge_entry(
                    incoming,
                    record.cached_reply(payload),
                    record.quorum_meta,
                    is_from_complete_replica,
                    now,
                );
                self.note_result(record.number, result, &mut merged);
            }
        }

        self.after_merge(now);
        // A plain record needs no base, so none has to be kept for a second attempt.
        self.finish_merge(Vec::new(), merged, ctx)
    }
);

impl MessageResponse<StoreActor, MergeFrame> for DeferredReply<Merge> {
    fn handle(self, ctx: &mut Context<StoreActor>, to: Option<OneshotSender<Merged>>) {
        MessageResponse::<StoreActor, Merge>::handle(self, ctx, to);
    }
}
