//! Remembers recent quorum reads, whose leases a later batch may reuse.

use std::collections::VecDeque;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::link::Moment;
use super::view::Route;
use crate::base::hlc::Version;
use crate::base::limits::LEASE_REUSE_MAX;
use crate::base::op::{Op, OpKind};

/// The reads that a router remembers.
const READS_MAX: usize = 16;
/// Reads of more keys are not remembered: a later batch is unlikely to stay within them.
pub(crate) const KEYS_MAX: usize = 64;

struct LeasedRead {
    ballot: Version,
    until: Moment,
    /// Hashes of the leased keys with their routes.
    keys: Vec<u128>,
}

/// Recent quorum reads that acquired leases, newest first.
#[derive(Default)]
pub(crate) struct LeasedReads(VecDeque<LeasedRead>);

impl LeasedReads {
    /// Remembers a successful read for `ops` that started at `begun`.
    pub(crate) fn remember(&mut self, ops: &[Op], routes: &[&Route], ballot: Version, begun: Moment) {
        let mut keys: Vec<u128> =
            ops.iter().zip(routes).filter(|(op, _)| qualifies(op)).map(|(op, route)| hash(op, route)).collect();
        if keys.is_empty() {
            return;
        }
        keys.sort_unstable();
        keys.dedup();
        self.0.truncate(READS_MAX - 1);
        self.0.push_front(LeasedRead { ballot, until: begun + LEASE_REUSE_MAX, keys });
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// The ballot of a read that covers all operations, and how long it stays valid.
    pub(crate) fn find(&self, ops: &[Op], routes: &[&Route], now: Moment) -> Option<(Version, Duration)> {
        let covers = |read: &LeasedRead| {
            ops.iter().zip(routes).all(|(op, route)| qualifies(op) && read.keys.binary_search(&hash(op, route)).is_ok())
        };
        self.0.iter().find(|read| now < read.until && covers(read)).map(|read| (read.ballot, read.until - now))
    }
}

/// Returns true for operations that write unless they fail.
fn qualifies(op: &Op) -> bool {
    matches!(op.act, OpKind::Incr { .. } | OpKind::IncrFloat | OpKind::Append)
}

fn hash(op: &Op, route: &Route) -> u128 {
    xxh3_128_with_seed(&op.key, u64::from(route.mark))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn read_covers_only_its_leased_keys_on_their_route_for_a_short_time() {
        let op = |key: &'static str, act| Op { key: key.into(), act, value: Bytes::new() };
        let route = Route::default();
        let moved = Route { mark: 1, ..Route::default() };
        let mut reads = LeasedReads::default();
        let now = Moment::ZERO;
        reads.remember(&[op("a", OpKind::Append), op("b", OpKind::Get)], &[&route; 2], Version::ZERO, now);
        let append = [op("a", OpKind::Append)];
        assert!(reads.find(&append, &[&route], now).is_some());
        assert!(reads.find(&append, &[&moved], now).is_none());
        assert!(reads.find(&append, &[&route], now + LEASE_REUSE_MAX).is_none());
        assert!(reads.find(&[op("a", OpKind::Get)], &[&route], now).is_none());
        assert!(reads.find(&[op("a", OpKind::Append), op("b", OpKind::Append)], &[&route; 2], now).is_none());
    }
}
