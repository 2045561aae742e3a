//! Keyspace queries: counts, sizes, scans and random keys. All except `KEYS` do bounded work.

use actix::prelude::*;
use bytes::Bytes;

use super::*;

impl Handler<Count> for StoreActor {
    type Result = u64;

    fn handle(&mut self, Count(partitions): Count, _: &mut Self::Context) -> u64 {
        self.core.partitions().filter(|p| partitions.contains(*p)).map(|p| self.core.len_of(p) as u64).sum()
    }
}

impl Handler<Sizes> for StoreActor {
    type Result = Vec<(Partition, u64, u64)>;

    fn handle(&mut self, Sizes(partitions): Sizes, _: &mut Self::Context) -> Self::Result {
        let size = |p| {
            let (keys, bytes) = self.core.size_of(p);
            (p, keys as u64, bytes as u64)
        };
        self.core.partitions().filter(|p| partitions.contains(*p)).map(size).collect()
    }
}

impl Handler<Keys> for StoreActor {
    type Result = Vec<Bytes>;

    fn handle(&mut self, keys: Keys, _: &mut Self::Context) -> Self::Result {
        let now = self.clock.unix_ms();
        let mut found = Vec::new();
        for partition in self.core.partitions().filter(|p| keys.partitions.contains(*p)) {
            self.core.keys(partition, &keys.pattern, now, &mut found);
        }
        found
    }
}

impl Handler<Scan> for StoreActor {
    type Result = MessageResult<Scan>;

    fn handle(&mut self, scan: Scan, _: &mut Self::Context) -> Self::Result {
        let now = self.clock.unix_ms();
        let pattern = (!scan.pattern.is_empty()).then_some(&scan.pattern[..]);
        let mut looked = 0;
        let page = |(partition, from): &(Partition, u64)| {
            if looked >= SCAN_LOOKED_MAX {
                return None;
            }
            let page = self.core.scan(*partition, *from, scan.count.min(SCAN_PAGE_KEYS_MAX), pattern, now);
            looked += page.looked;
            Some(ScannedPage { partition: *partition, keys: page.keys, next: page.next })
        };
        MessageResult(within_scan_bytes(scan.from.iter().map_while(page)))
    }
}

impl Handler<RandomKey> for StoreActor {
    type Result = Option<Bytes>;

    fn handle(&mut self, RandomKey(partitions, draw): RandomKey, _: &mut Self::Context) -> Self::Result {
        self.core.random_key(|p| partitions.contains(p), draw, self.clock.unix_ms())
    }
}
