//! Benchmarks the store with a million 16-byte keys and 64-byte values in random order: single and batched operations,
//! eviction, replica merges, digest updates and expiry. `pauses.rs` measures worst-case latency.

use std::hint::black_box;

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use trellis::base::entry::{Body, Entry};
use trellis::base::eviction::Eviction;
use trellis::base::hlc::Hlc;
use trellis::base::metadata::ItemMetadata;
use trellis::base::op::{Expiry, ExpiryTime, Op, OpKind, SetReply, When};
use trellis::base::reply::{ReplyRef, ReplySink};
use trellis::storage::{KeyLocation, PREFETCH_BATCH, Store, StoreConfig};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const KEYS: u64 = 1_000_000;
const BATCH: usize = 64;
const NOW: u64 = 1_700_000_000_000;
const SET: OpKind = set(Expiry::Clear);

const fn set(expiry: Expiry) -> OpKind {
    OpKind::Set { expiry, when: When::Always, answer: SetReply::Done, flags: 0 }
}

/// Reads each reply and discards it.
struct Sink(usize);

impl ReplySink for Sink {
    fn reply(&mut self, reply: ReplyRef<'_>) {
        self.0 += match black_box(reply) {
            ReplyRef::Bulk(bytes) => usize::from(bytes[0]),
            _ => 1,
        };
    }
}

/// A deterministic xorshift generator.
struct Xorshift(u64);

impl Xorshift {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }
}

fn op(number: u64, act: OpKind) -> Op {
    let value = if matches!(act, OpKind::Set { .. }) { Bytes::from_static(&[b'x'; 64]) } else { Bytes::new() };
    Op { key: format!("key:{number:012}").into(), act, value }
}

fn store(memory_bytes_max: usize, eviction: Eviction) -> Store {
    let config =
        StoreConfig { shard: 0, shards: 1, memory_bytes_max, eviction, value_bytes_max: 1 << 20, hash_seed: 7 };
    let mut store = Store::new(config, Hlc::new(1, 500));
    for number in 0..KEYS {
        store.execute(&op(number, SET), NOW, &mut Sink(0), &mut |_, _| {});
    }
    store
}

/// Generates batches over more random keys than fit in the CPU caches.
fn batches(act: OpKind, keys: u64) -> Vec<Vec<Op>> {
    let mut rng = Xorshift(42);
    (0..2_000).map(|_| (0..BATCH).map(|_| op(rng.below(keys), act)).collect()).collect()
}

fn single(store: &mut Store, ops: &[Op]) {
    let mut sink = Sink(0);
    for op in ops {
        store.execute(op, NOW, &mut sink, &mut |_, _| {});
    }
    black_box(sink.0);
}

fn batched(store: &mut Store, ops: &[Op]) {
    let mut sink = Sink(0);
    let mut locations = [KeyLocation::default(); PREFETCH_BATCH];
    for window in ops.chunks(PREFETCH_BATCH) {
        for (op, location) in window.iter().zip(store.prefetch_keys(window.iter().map(|op| &op.key), &mut locations)) {
            store.execute_at(*location, op, NOW, &mut sink, &mut |_, _| {});
        }
    }
    black_box(sink.0);
}

/// Applies each operation as a newer entry from another replica.
fn merged(store: &mut Store, ops: &[Op]) {
    let mut locations = [KeyLocation::default(); PREFETCH_BATCH];
    for window in ops.chunks(PREFETCH_BATCH) {
        store.prefetch_keys(window.iter().map(|op| &op.key), &mut locations);
        for op in window {
            let body = Body::Live { value: op.value.clone(), deadline: None, marks: ItemMetadata::default() };
            let entry = Entry { version: store.next_stamp(NOW), body };
            black_box(store.apply(&op.key, &entry, NOW));
        }
    }
}

fn bench(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("store");
    group.throughput(Throughput::Elements(BATCH as u64));
    let mut run = |name: &str, store: &mut Store, batches: &[Vec<Op>], execute: fn(&mut Store, &[Op])| {
        let mut next = batches.iter().cycle();
        group.bench_function(name, |bencher| bencher.iter(|| execute(store, next.next().expect("endless"))));
    };
    let mut full = store(0, Eviction::Lru);
    for (name, act) in [("get", OpKind::Get), ("set", SET)] {
        let batches = batches(act, KEYS);
        run(&format!("{name}, one at a time"), &mut full, &batches, single);
        run(&format!("{name}, in batches"), &mut full, &batches, batched);
    }
    full.set_replicated(true);
    while full.tick(NOW).next.is_some_and(|next| next <= NOW + 1) {}
    run("set with a digest, in batches", &mut full, &batches(SET, KEYS), batched);
    run("merge of an entry from a replica", &mut full, &batches(SET, KEYS), merged);
    drop(full);
    for eviction in [Eviction::Lru, Eviction::Lfu] {
        let mut tight = store(64 << 20, eviction);
        run(&format!("get at the budget, {eviction:?}"), &mut tight, &batches(OpKind::Get, KEYS), batched);
        run(&format!("set at the budget, {eviction:?}"), &mut tight, &batches(SET, KEYS), batched);
    }
    let (mut expiring, mut now) = (store(0, Eviction::Lru), NOW);
    let batches = batches(set(Expiry::Until(ExpiryTime::In(1))), 10 * KEYS);
    let mut next = batches.iter().cycle();
    group.bench_function("set and expire", |bencher| {
        bencher.iter(|| {
            now += 1;
            for op in next.next().expect("endless") {
                expiring.execute(op, now, &mut Sink(0), &mut |_, _| {});
            }
            expiring.tick(now);
        });
    });
}

criterion_group!(benches, bench);
criterion_main!(benches);
