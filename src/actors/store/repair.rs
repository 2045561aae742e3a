//! The store actor's handlers for anti-entropy repair and GC watermarks.

use actix::prelude::*;
use bytes::Bytes;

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

impl Handler<Digests> for StoreActor {
    type Result = MessageResult<Digests>;

    fn handle(&mut self, request: Digests, _: &mut Self::Context) -> Self::Result {
        let partitions: Vec<Partition> = self.core.partitions().filter(|p| request.partitions.contains(*p)).collect();
        let digest = |p: Partition| {
            let is_quiet = request.recent && !self.core.is_unsettled(p);
            let digest = if is_quiet { 0 } else { self.core.partition_digest(p).sum };
            let (floor, settled, evicted) =
                (self.core.flush_version(p), self.core.gc_watermark(p), self.core.evicted(p));
            (p, PartitionDigest { digest, floor, settled, evicted })
        };
        MessageResult(partitions.into_iter().map(digest).collect())
    }
}

impl Handler<AskRangeDigests> for StoreActor {
    type Result = MessageResult<AskRangeDigests>;

    fn handle(&mut self, ask: AskRangeDigests, _: &mut Self::Context) -> Self::Result {
        let now = self.clock.unix_ms();
        MessageResult(self.core.range_digests(ask.partition, ask.scope, &ask.ranges, now))
    }
}

impl Handler<AskFingerprints> for StoreActor {
    type Result = MessageResult<AskFingerprints>;

    fn handle(&mut self, ask: AskFingerprints, _: &mut Self::Context) -> Self::Result {
        let now = self.clock.unix_ms();
        MessageResult(self.core.fingerprints(ask.partition, ask.scope, &ask.ranges, ask.from, now))
    }
}

impl Handler<Match> for StoreActor {
    type Result = MessageResult<Match>;

    fn handle(&mut self, ask: Match, _: &mut Self::Context) -> Self::Result {
        let now = self.clock.unix_ms();
        MessageResult(self.core.unmatched(ask.partition, ask.scope, &ask.ranges, ask.within, &ask.prints, now))
    }
}

/// Lists the keys of one slice of a partition, and the position of the next.
#[derive(Message)]
#[rtype(result = "(Vec<Bytes>, Option<u64>)")]
pub(crate) struct SliceKeys {
    pub(crate) partition: Partition,
    pub(crate) from: u64,
    pub(crate) count: usize,
}

impl Handler<SliceKeys> for StoreActor {
    type Result = MessageResult<SliceKeys>;

    fn handle(&mut self, ask: SliceKeys, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.core.slice_keys(ask.partition, ask.from, ask.count, self.clock.unix_ms()))
    }
}

impl Handler<Drop> for StoreActor {
    type Result = ();

    fn handle(&mut self, Drop(partitions): Drop, _: &mut Self::Context) {
        self.transfers.cancel(partitions);
        for partition in self.core.partitions().filter(|p| partitions.contains(*p)).collect::<Vec<_>>() {
            self.core.drop_partition(partition);
        }
    }
}

impl Handler<StampsAbove> for StoreActor {
    type Result = bool;

    fn handle(&mut self, StampsAbove(version): StampsAbove, _: &mut Self::Context) -> bool {
        let now = self.clock.unix_ms();
        self.core.stamps_above(version, now)
    }
}

impl Handler<AdvanceWatermark> for StoreActor {
    type Result = ();

    fn handle(&mut self, settle: AdvanceWatermark, _: &mut Self::Context) {
        let now = self.clock.unix_ms();
        for partition in self.core.partitions().filter(|p| settle.partitions.contains(*p)) {
            self.core.advance_watermark(partition, settle.up_to, now);
        }
    }
}

impl Handler<SetWriteFence> for StoreActor {
    type Result = ();

    fn handle(&mut self, SetWriteFence(partition, up_to): SetWriteFence, _: &mut Self::Context) {
        self.core.raise_write_fence(partition, up_to);
    }
}

impl Handler<ResetWatermarks> for StoreActor {
    type Result = ();

    fn handle(&mut self, _: ResetWatermarks, _: &mut Self::Context) {
        self.core.partitions().for_each(|partition| self.core.reset_watermark(partition));
    }
}

impl Handler<MarkStale> for StoreActor {
    type Result = ();

    fn handle(&mut self, MarkStale(partitions): MarkStale, _: &mut Self::Context) {
        let now = self.clock.unix_ms();
        let stale_partitions = self.core.partitions().filter(|partition| partitions.contains(*partition));
        stale_partitions.for_each(|partition| self.core.mark_stale(partition, now));
    }
}

impl Handler<PurgeStale> for StoreActor {
    type Result = DeferredReply<PurgeStale>;

    fn handle(&mut self, outlive: PurgeStale, ctx: &mut Self::Context) -> Self::Result {
        let PurgeStale { keys, news } = match self.with_values(outlive, ctx) {
            Ok(outlive) => outlive,
            Err(deferred) => return deferred,
        };
        let now = self.clock.unix_ms();
        let mut out = Outbound::default();
        for (key, version) in &keys {
            // Never restamp a tombstone: the peers already lack the key, and it could override a concurrent write.
            let lives = self.core.peek(key).is_some_and(|entry| entry.as_of(now).body != BodyRef::Tombstone);
            if lives && news == UnsharedWrites::Everything {
                if let Some(entry) = self.core.adopt_demoted(key, *version, now) {
                    out.entry(0, key, entry.as_ref(), None, None);
                }
            } else if lives && news.contains(*version, self.core.origin()) {
                self.core.restamp(key, *version, now, &mut |key, entry| out.entry(0, key, entry, None, None));
            } else {
                self.core.purge_stale(key, *version);
            }
        }
        self.replicate(out, Level::One, ReplyBuf::default());
        self.after_persist(Ok(()))
    }
}
