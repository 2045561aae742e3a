//! Compares the hit ratio of each eviction policy with exact LRU, S3-FIFO and W-TinyLFU, for ADR 0021.
//! `cargo run --release --features experiments --example hit_ratio` is deterministic and takes a few minutes.
//!
//! As a cross-check, Zipf workloads also show two theoretical ratios: LRU by Che's approximation ("Hierarchical Web
//! Caching Systems", 2002), and the best online policy, which keeps the most popular keys.

mod policies;
mod traces;

use bytes::Bytes;
use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;
use trellis::base::eviction::Eviction;
use trellis::base::hlc::Hlc;
use trellis::base::op::{Expiry, Op, OpKind, SetReply, When};
use trellis::base::reply::{ReplyRef, ReplySink};
use trellis::storage::{Store, StoreConfig};

use policies::{Cache, Lru, S3Fifo, TinyLfu};
use traces::{FOOTPRINT, Trace};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const NOW: u64 = 1_700_000_000_000;
const SET: OpKind = OpKind::Set { expiry: Expiry::Clear, when: When::Always, answer: SetReply::Done, flags: 0 };

/// Whether there was a value.
struct Found(bool);

impl ReplySink for Found {
    fn reply(&mut self, reply: ReplyRef<'_>) {
        self.0 = matches!(reply, ReplyRef::Bulk(_));
    }
}

fn store(memory_bytes_max: usize, eviction: Eviction) -> Store {
    let config =
        StoreConfig { shard: 0, shards: 1, memory_bytes_max, eviction, value_bytes_max: 1 << 20, hash_seed: 7 };
    Store::new(config, Hlc::new(1, 500))
}

impl Cache for Store {
    fn hit(&mut self, key: u64) -> bool {
        let mut found = Found(false);
        let mut op = Op { key: format!("key:{key:012}").into(), act: OpKind::Get, value: Bytes::new() };
        self.execute(&op, NOW, &mut found, &mut |_, _| {});
        if !found.0 {
            (op.act, op.value) = (SET, Bytes::from_static(&[b'v'; 64]));
            self.execute(&op, NOW, &mut Found(false), &mut |_, _| {});
        }
        found.0
    }
}

/// Returns the hit ratio in percent, using the first third of the requests as warm-up.
fn hits(cache: &mut impl Cache, keys: &[u64]) -> f64 {
    let (warm, counted) = keys.split_at(keys.len() / 3);
    for key in warm {
        cache.hit(*key);
    }
    let hits = counted.iter().filter(|key| cache.hit(**key)).count();
    100.0 * hits as f64 / counted.len() as f64
}

/// Returns the theoretical LRU and optimal hit ratios for a Zipf workload, in percent.
fn theory(exponent: f64, capacity: usize) -> (f64, f64) {
    let weights: Vec<f64> = (1..=FOOTPRINT).map(|rank| (rank as f64).powf(-exponent)).collect();
    let sum: f64 = weights.iter().sum();
    let most = weights.iter().take(capacity).sum::<f64>() / sum;
    let present = |time: f64| move |weight: &f64| 1.0 - (-weight / sum * time).exp();
    // Bisect for the characteristic time: the number of requests after which an unused key is evicted.
    let (mut least, mut longest) = (0.0, 1e12);
    for _ in 0..100 {
        let time = f64::midpoint(least, longest);
        let held: f64 = weights.iter().map(present(time)).sum();
        *(if held < capacity as f64 { &mut least } else { &mut longest }) = time;
    }
    let lru = weights.iter().map(|weight| weight / sum * present(least)(weight)).sum::<f64>();
    (100.0 * lru, 100.0 * most)
}

fn main() {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    table.set_header(["load", "entries", "`lru`", "`lfu`", "exact LRU", "S3-FIFO", "W-TinyLFU", "theory: LRU, best"]);
    for trace in Trace::ALL {
        let keys = trace.keys();
        for capacity in [FOOTPRINT / 1_000, FOOTPRINT / 100, FOOTPRINT / 10] {
            // Size the store for `capacity` entries, then give the reference caches as many entries as it actually
            // holds.
            let mut sample = store(0, Eviction::Lru);
            for key in 0..capacity {
                sample.hit(key);
            }
            let budget = sample.memory_bytes();
            let (mut lru, mut lfu) = (store(budget, Eviction::Lru), store(budget, Eviction::Lfu));
            let ours = [hits(&mut lru, &keys), hits(&mut lfu, &keys)];
            let capacity = lru.len();
            let others = [
                hits(&mut Lru::new(capacity), &keys),
                hits(&mut S3Fifo::new(capacity), &keys),
                hits(&mut TinyLfu::new(capacity), &keys),
            ];
            let predicted = match trace {
                Trace::Zipf(exponent) => {
                    let (lru, most) = theory(exponent, capacity);
                    format!("{lru:.1}, {most:.1}")
                }
                _ => String::new(),
            };
            let figures = ours.into_iter().chain(others).map(|hits| format!("{hits:.1}"));
            table.add_row([trace.name(), capacity.to_string()].into_iter().chain(figures).chain([predicted]));
        }
    }
    println!("Hit ratio (%)\n{table}");
}
