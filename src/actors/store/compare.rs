//! The store actor's handlers for anti-entropy repair and GC watermarks.

use actix::prelude::*;

use super::{
    AskPrints, AskSums, Digests, Drop, Guard, Kept, Lapse, Match, Outbound, Outlive, Settle, StampsAbove, StoreActor,
    Unsettle,
};
use crate::base::entry::BodyRef;
use crate::base::level::Level;
use crate::base::slot::Partition;
use crate::cluster::settle::News;
use crate::protocol::native::PartitionDigest;
use crate::protocol::resp::encode::ReplyBuf;

impl Handler<Digests> for StoreActor {
    type Result = MessageResult<Digests>;

    fn handle(&mut self, asked: Digests, _: &mut Self::Context) -> Self::Result {
        let partitions: Vec<Partition> = self.core.partitions().filter(|p| asked.partitions.contains(*p)).collect();
        let digest = |p: Partition| {
            let is_quiet = asked.recent && !self.core.is_unsettled(p);
            let digest = if is_quiet { 0 } else { self.core.partition_digest(p).sum };
            let (floor, settled, evicted) = (self.core.floor(p), self.core.settled(p), self.core.evicted(p));
            (p, PartitionDigest { digest, floor, settled, evicted })
        };
        MessageResult(partitions.into_iter().map(digest).collect())
    }
}

impl Handler<AskSums> for StoreActor {
    type Result = MessageResult<AskSums>;

    fn handle(&mut self, ask: AskSums, _: &mut Self::Context) -> Self::Result {
        let now = self.clock.unix_ms();
        MessageResult(self.core.sums(ask.partition, ask.scope, &ask.ranges, now))
    }
}

impl Handler<AskPrints> for StoreActor {
    type Result = MessageResult<AskPrints>;

    fn handle(&mut self, ask: AskPrints, _: &mut Self::Context) -> Self::Result {
        let now = self.clock.unix_ms();
        MessageResult(self.core.prints(ask.partition, ask.scope, &ask.ranges, ask.from, now))
    }
}

impl Handler<Match> for StoreActor {
    type Result = MessageResult<Match>;

    fn handle(&mut self, ask: Match, _: &mut Self::Context) -> Self::Result {
        let now = self.clock.unix_ms();
        MessageResult(self.core.unmatched(ask.partition, ask.scope, &ask.ranges, ask.within, &ask.prints, now))
    }
}

impl Handler<Drop> for StoreActor {
    type Result = ();

    fn handle(&mut self, Drop(partitions): Drop, _: &mut Self::Context) {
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

impl Handler<Settle> for StoreActor {
    type Result = ();

    fn handle(&mut self, settle: Settle, _: &mut Self::Context) {
        let now = self.clock.unix_ms();
        for partition in self.core.partitions().filter(|p| settle.partitions.contains(*p)) {
            self.core.settle(partition, settle.up_to, now);
        }
    }
}

impl Handler<Guard> for StoreActor {
    type Result = ();

    fn handle(&mut self, Guard(partition, up_to): Guard, _: &mut Self::Context) {
        self.core.guard(partition, up_to);
    }
}

impl Handler<Unsettle> for StoreActor {
    type Result = ();

    fn handle(&mut self, _: Unsettle, _: &mut Self::Context) {
        self.core.partitions().for_each(|partition| self.core.unsettle(partition));
    }
}

impl Handler<Lapse> for StoreActor {
    type Result = ();

    fn handle(&mut self, Lapse(partitions): Lapse, _: &mut Self::Context) {
        let now = self.clock.unix_ms();
        let lapsed = self.core.partitions().filter(|partition| partitions.contains(*partition));
        lapsed.for_each(|partition| self.core.lapse(partition, now));
    }
}

impl Handler<Outlive> for StoreActor {
    type Result = Kept<Outlive>;

    fn handle(&mut self, outlive: Outlive, ctx: &mut Self::Context) -> Self::Result {
        let Outlive { keys, news } = match self.with_values(outlive, ctx) {
            Ok(outlive) => outlive,
            Err(waits) => return waits,
        };
        let now = self.clock.unix_ms();
        let mut out = Outbound::default();
        for (key, version) in &keys {
            // Never restamp a tombstone: the peers already lack the key, and it could override a concurrent write.
            let lives = self.core.peek(key).is_some_and(|entry| entry.as_of(now).body != BodyRef::Tombstone);
            if lives && news == News::Everything {
                if let Some(entry) = self.core.adopt_demoted(key, *version, now) {
                    out.entry(0, key, entry.as_ref(), None, None);
                }
            } else if lives && news.contains(*version, self.core.origin()) {
                self.core.restamp(key, *version, now, &mut |key, entry| out.entry(0, key, entry, None, None));
            } else {
                self.core.outlive(key, *version);
            }
        }
        self.replicate(out, Level::One, ReplyBuf::default());
        self.kept(Ok(()))
    }
}
