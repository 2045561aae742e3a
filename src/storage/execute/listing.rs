//! Lists keys for a script or the main shard. That is possible when the store holds every key that can match.

use std::ops::Range;

use bytes::Bytes;

use crate::base::database::{self, KeyCount};
use crate::base::hlc::UnixMs;
use crate::base::slot::PARTITIONS;
use crate::commands::request::ClusterOp;
use crate::protocol::key_query::{Action, KeyQuery, POSITION_BITS};
use crate::protocol::resp::value::Value;
use crate::protocol::strong::listing::Page;
use crate::storage::store::Store;

/// The approximate number of keys that one step of a scan examines.
const EXAMINED_MAX: usize = 4_096;

impl Store {
    pub(crate) fn count_all(&self, database: u8) -> KeyCount {
        self.partitions().map(|partition| self.count_in(database, partition)).sum()
    }

    pub(in crate::storage) fn all_keys(&self, pattern: &[u8], now: UnixMs) -> Vec<Bytes> {
        let mut keys = Vec::new();
        for partition in self.partitions() {
            self.keys(partition, pattern, now, &mut keys);
        }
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
        let mut pages = Vec::new();
        let mut found = 0;
        let mut examined = 0;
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

    /// Answers from the store. `draw` is a random number.
    pub(in crate::storage) fn list(&self, op: &ClusterOp, query: KeyQuery<'_>, draw: u64, now: UnixMs) -> Value {
        let name = |key: Bytes| Value::Bulk(key.slice_ref(database::split(&key).1));
        match (op, query.action) {
            (&ClusterOp::Scan { cursor, count, nothing, .. }, _) => {
                let first = (cursor >> POSITION_BITS) as u16;
                let from = cursor & ((1 << POSITION_BITS) - 1);
                let pages = self.scan_range(first..PARTITIONS, from, count as usize, &query.encode(), now);
                let (partition, position) = match pages.last() {
                    Some((partition, _, Some(next))) => (partition.0, *next),
                    Some((partition, _, None)) => ((partition.0 + 1) % PARTITIONS, 0),
                    None => (0, 0),
                };
                let cursor = (u64::from(partition) << POSITION_BITS) | position;
                let keys = pages.into_iter().filter(|_| !nothing).flat_map(|(_, keys, _)| keys).map(name);
                Value::Array(vec![Value::Bulk(cursor.to_string().into()), Value::Array(keys.collect())])
            }
            (_, Action::Count) => Value::Int(self.count_all(query.database).keys as i64),
            (_, Action::RandomKey) => self.random_key_in(query.database, |_| true, draw, now).map_or(Value::Null, name),
            _ => Value::Array(self.all_keys(&query.encode(), now).into_iter().map(name).collect()),
        }
    }
}
