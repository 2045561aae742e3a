//! Lists, counts and flushes the keys of a group.

use std::ops::Range;

use bytes::Bytes;

use super::StateMachine;
use crate::base::database::KeyCount;
use crate::base::hlc::UnixMs;
use crate::base::reply::ReplyKind;
use crate::base::slot::Partition;
use crate::protocol::native::encode_payload;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::listing::{KeysTask, Page};
use crate::storage::Store;

/// The approximate number of keys that one step of a scan examines.
const EXAMINED_MAX: usize = 4_096;

impl StateMachine {
    pub(super) fn execute_on_all_keys(&mut self, task: &KeysTask, now: UnixMs) -> ReplyBuf {
        let mut reply = ReplyBuf::default();
        reply.write(&match task {
            KeysTask::Count => encode_payload(&self.store.count_all(self.database()).keys),
            KeysTask::List(pattern) => encode_payload(&self.store.all_keys(pattern, now)),
            KeysTask::Scan { partitions, from, count, pattern } => {
                encode_payload(&self.store.scan_range(partitions.clone(), *from, *count, pattern, now))
            }
            KeysTask::Random(draw) => encode_payload(&self.store.random_key_in(self.database(), |_| true, *draw, now)),
            KeysTask::Flush => encode_payload(&self.flush(now)),
        });
        reply.close(ReplyKind::Value);
        reply
    }

    pub(crate) fn database(&self) -> u8 {
        self.store.keyspaces.get(self.group.keyspace).map_or(0, |rule| rule.database)
    }

    /// Returns the number of keys that remain.
    fn flush(&mut self, now: UnixMs) -> usize {
        let (database, rule) = (self.database(), self.store.keyspaces.get(self.group.keyspace));
        if rule.is_some_and(|rule| rule.history == 0 && rule.signers.is_empty() && !rule.is_immutable()) {
            for partition in Partition::all() {
                if self.store.count_in(database, partition).keys > 0 {
                    self.store.flush(partition, now);
                }
            }
        }
        self.store.count_all(database).keys
    }
}

impl Store {
    pub(crate) fn count_all(&self, database: u8) -> KeyCount {
        self.partitions().map(|partition| self.count_in(database, partition)).sum()
    }

    pub(in crate::storage) fn all_keys(&self, pattern: &[u8], now: UnixMs) -> Vec<Bytes> {
        let mut keys = Vec::new();
        self.partitions().for_each(|partition| self.keys(partition, pattern, now, &mut keys));
        keys
    }

    /// Scans partitions in order until it has about `count` keys. An empty pattern matches all keys of database 0.
    pub(in crate::storage) fn scan_range(
        &self,
        partitions: Range<u16>,
        mut from: u64,
        count: usize,
        pattern: &[u8],
        now: UnixMs,
    ) -> Vec<Page> {
        let pattern = (!pattern.is_empty()).then_some(pattern);
        let (mut pages, mut found, mut examined) = (Vec::new(), 0, 0);
        for partition in self.partitions().filter(|partition| partitions.contains(&partition.0)) {
            let page = self.scan(partition, std::mem::take(&mut from), count.min(EXAMINED_MAX), pattern, now);
            found += page.keys.len();
            examined += page.looked;
            pages.push((partition, page.keys, page.next));
            if page.next.is_some() || found >= count || examined >= EXAMINED_MAX {
                break;
            }
        }
        pages
    }
}
