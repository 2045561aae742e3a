//! Store tests and their shared helpers.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use proptest::prelude::*;

use super::observers::{Cause, Digests, Index, JobIndexes};
use super::table::Usage;
use super::write::Data;
use super::*;
use crate::base::counters::Counter;
use crate::base::entry::{Body, BodyRef, Entry, EntryRef};
use crate::base::eviction::Eviction;
use crate::base::hlc::{Hlc, UnixMs, Version};
use crate::base::limits::{LARGE_VALUE_BYTES, SYNC_ENTRIES_PER_FRAME};
use crate::base::metadata::ItemMetadata;
use crate::base::op::{Comparison, ExpireWhen, Expiry, ExpiryTime, Op, OpKind, SetReply, When};
use crate::base::reply::{ReplyRef, ReplySink};
use crate::base::slot::Partition;

mod acts;
mod arrays;
mod bits;
mod budget;
mod cold;
mod compare;
mod conditions;
mod defrag;
mod deltas;
mod describe;
mod eviction;
mod items;
mod jobs;
mod journal;
mod notices;
mod producers;
mod replicas;
mod search;
mod steps;
mod time;
mod volatile;

/// The clock's start in these tests.
const T0: UnixMs = 1_700_000_000_000;

fn store_of(origin: u32, memory_bytes_max: usize, evict: bool) -> Store {
    store_with(origin, memory_bytes_max, if evict { Eviction::Lru } else { Eviction::Refuse })
}

fn store_with(origin: u32, memory_bytes_max: usize, eviction: Eviction) -> Store {
    let value_bytes_max = 1 << 20;
    let config = StoreConfig { shard: 0, shards: 1, memory_bytes_max, eviction, value_bytes_max, hash_seed: 42 };
    Store::new(config, Hlc::new(origin, 500))
}

fn store() -> Store {
    let mut store = store_of(1, 0, true);
    store.set_replicated(true);
    store
}

/// Replies as text.
#[derive(Default)]
struct Replies(Vec<String>);

impl ReplySink for Replies {
    fn reply(&mut self, reply: ReplyRef<'_>) {
        let text = |bytes: &[u8]| format!("\"{}\"", String::from_utf8_lossy(bytes));
        self.0.push(match reply {
            ReplyRef::Ok => "+OK".into(),
            ReplyRef::Null => "nil".into(),
            ReplyRef::Int(n) => n.to_string(),
            ReplyRef::Bulk(bytes) => text(bytes),
            ReplyRef::Shared(bytes) => text(bytes),
            ReplyRef::Ints(ints) => {
                let ints = ints.iter().map(|int| int.map_or("nil".into(), |int| int.to_string()));
                format!("[{}]", ints.collect::<Vec<_>>().join(", "))
            }
            ReplyRef::Simple(simple) => format!("+{simple}"),
            ReplyRef::Error(error) => format!("-{error}"),
            ReplyRef::Item(item) => format!("{:?} {:?}", item.outcome, item.value),
        });
    }
}

fn op(key: &str, act: OpKind, value: &str) -> Op {
    Op { key: Bytes::copy_from_slice(key.as_bytes()), act, value: Bytes::copy_from_slice(value.as_bytes()) }
}

/// Executes an operation and returns its reply and the entry to replicate.
fn run(store: &mut Store, op: &Op, now: UnixMs) -> (String, Option<Entry>) {
    let mut replies = Replies::default();
    let mut changes = Vec::new();
    store.execute(op, now, &mut replies, &mut |key, entry| {
        assert_eq!(key, &op.key[..]);
        changes.push(entry.to_entry());
    });
    assert!(replies.0.len() == 1 && changes.len() <= 1, "one answer, at most one change");
    (replies.0.remove(0), changes.pop())
}

fn set(expiry: Expiry, when: When, answer: SetReply) -> OpKind {
    OpKind::Set { expiry, when, answer, flags: 0 }
}

fn plain_set() -> OpKind {
    set(Expiry::Clear, When::Always, SetReply::Done)
}

fn put(store: &mut Store, key: &str, value: &str, now: UnixMs) -> Entry {
    run(store, &op(key, plain_set(), value), now).1.expect("a plain set changes the key")
}

fn get(store: &mut Store, key: &str, now: UnixMs) -> String {
    run(store, &op(key, OpKind::Get, ""), now).0
}

/// Checks usage counts, digests and job indexes against those rebuilt from the entries.
fn check_accounts(store: &mut Store) {
    let Data { tables, digests, jobs, search, .. } = &mut store.data;
    let mut total = Usage { index_bytes: search.bytes, ..Usage::default() };
    let mut new_digests = Digests::new(tables.len());
    let mut new_jobs = JobIndexes::new(tables.len());
    for (n, table) in tables.iter().enumerate() {
        for segment in table.segments() {
            assert_eq!(segment.usage(), segment.recount());
            let counted: usize = (0..16).map(|database| segment.count(database).with_expiring_fields).sum();
            assert_eq!(counted, segment.iter().filter(|entry| entry.field_expiry().is_some()).count());
            total.update(Usage::default(), segment.recount());
            total.system_bytes += segment.system.as_ref().map_or(0, |part| part.recount().bytes());
            for (entry, is_value) in segment.system.iter().flat_map(|part| part.iter_own()) {
                new_digests.change(n, entry.key(), None, Some(entry.version()));
                if is_value {
                    new_jobs.insert(Cause::Replay, n, entry);
                }
            }
        }
        total.system_bytes += new_jobs.bytes(n);
        let empty = Default::default();
        assert_eq!(jobs.get(n).unwrap_or(&empty), new_jobs.get(n).unwrap_or(&empty));
        assert!(!digests.is_built(n) || digests.of_all(tables, n) == new_digests.of_all(tables, n));
    }
    assert_eq!(*tables.usage(), total);
}
