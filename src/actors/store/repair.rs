//! The store actor's handlers for anti-entropy repair and GC watermarks.
//!
//! Every replica has all writes up to a partition's *GC watermark*, so older tombstones can be dropped. A *write fence*
//! is a version below which delayed writes are rejected. See ADR 0015.

use actix::prelude::*;

use super::{
    AdvanceWatermark, AskFingerprints, AskRangeDigests, DeferredReply, Digests, Drop, MarkStale, Match, Outbound,
    PurgeStale, ResetWatermarks, SetWriteFence, StampsAbove, StoreActor,
};
use crate::base::entry::BodyRef;
use crate::base::level::Level;
use crate::base::slot::Partition;
use crate::cluster::watermark::UnsharedWrites;
use crate::protocol::native::PartitionDigest;
use crate::protocol::resp::encode::ReplyBuf;

handlers!(
    fn handle(self: &mut StoreActor, request: Digests) -> MessageResult<Digests> {
        let partitions: Vec<Partition> = self.core.partitions().filter(|p| request.partitions.contains(*p)).collect();
        let digest = |partition: Partition| {
            // A requester that evicts keys sets `recent`, to compare only partitions with writes above the watermark.
            let is_quiet = request.recent && !self.core.is_unsettled(partition);
            let digest = if is_quiet { 0 } else { self.core.partition_digest(partition).sum };
            let flush_version = self.core.flush_version(partition);
            let gc_watermark = self.core.gc_watermark(partition);
            let evicted = self.core.evicted(partition);
            (partition, PartitionDigest { digest, floor: flush_version, settled: gc_watermark, evicted })
        };
        MessageResult(partitions.into_iter().map(digest).collect())
    }

    fn handle(self: &mut StoreActor, ask: AskRangeDigests) -> MessageResult<AskRangeDigests> {
        MessageResult(self.core.range_digests(ask.partition, ask.scope, &ask.ranges, self.clock.unix_ms()))
    }

    fn handle(self: &mut StoreActor, ask: AskFingerprints) -> MessageResult<AskFingerprints> {
        MessageResult(self.core.fingerprints(ask.partition, ask.scope, &ask.ranges, ask.from, self.clock.unix_ms()))
    }

    fn handle(self: &mut StoreActor, ask: Match) -> MessageResult<Match> {
        let now = self.clock.unix_ms();
        MessageResult(self.core.unmatched(ask.partition, ask.scope, &ask.ranges, ask.within, &ask.prints, now))
    }

    fn handle(self: &mut StoreActor, Drop(partitions): Drop) {
        self.transfers.cancel(partitions);
        for partition in self.core.partitions().filter(|p| partitions.contains(*p)) {
            self.core.drop_partition(partition);
        }
    }

    fn handle(self: &mut StoreActor, StampsAbove(version): StampsAbove) -> bool {
        self.core.stamps_above(version, self.clock.unix_ms())
    }

    fn handle(self: &mut StoreActor, advance: AdvanceWatermark) {
        let now = self.clock.unix_ms();
        for partition in self.core.partitions().filter(|p| advance.partitions.contains(*p)) {
            self.core.advance_watermark(partition, advance.up_to, now);
        }
    }

    fn handle(self: &mut StoreActor, SetWriteFence(partition, up_to): SetWriteFence) {
        self.core.raise_write_fence(partition, up_to);
    }

    fn handle(self: &mut StoreActor, _: ResetWatermarks) {
        for partition in self.core.partitions() {
            self.core.reset_watermark(partition);
        }
    }

    fn handle(self: &mut StoreActor, MarkStale(partitions): MarkStale) {
        let now = self.clock.unix_ms();
        let stale_partitions = self.core.partitions().filter(|partition| partitions.contains(*partition));
        for partition in stale_partitions {
            self.core.mark_stale(partition, now);
        }
    }

    fn handle(self: &mut StoreActor, purge: PurgeStale, ctx: &mut Context<Self>) -> DeferredReply<PurgeStale> {
        // If some of the values are on disk, the message waits until they have been read.
        let PurgeStale { keys, news: unshared } = match self.with_values(purge, ctx) {
            Ok(purge) => purge,
            Err(deferred) => return deferred,
        };

        let now = self.clock.unix_ms();
        let mut out = Outbound::default();
        for (key, version) in &keys {
            // Never restamp a tombstone: the peers already lack the key, and it could override a concurrent write.
            let is_live = self.core.peek(key).is_some_and(|entry| entry.as_of(now).body != BodyRef::Tombstone);
            // The peers lack this entry. If they cannot have seen it, it is sent to them. Otherwise they deleted it.
            if is_live && unshared == UnsharedWrites::Everything {
                // The data comes from a cluster that was started separately. See `bootstrap.rs`.
                if let Some(entry) = self.core.adopt_demoted(key, *version, now) {
                    out.entry(0, key, entry.as_ref(), None, None);
                }
            } else if is_live && unshared.contains(*version, self.core.origin()) {
                self.core.restamp(key, *version, now, &mut |key, entry| out.entry(0, key, entry, None, None));
            } else {
                self.core.purge_stale(key, *version);
            }
        }

        self.replicate(out, Level::One, ReplyBuf::default());
        self.after_persist(Ok(()))
    }
);
