//! Measures the longest store call during table growth, eviction, mass expiry, a partition flush and the release of
//! large values. A call blocks its shard, so it must take at most a millisecond.
//!
//! `cargo bench --bench pauses [WORD]` prints the maximum and p99.99 in thread CPU time, which excludes other load on
//! the machine. It reports the best of several runs to filter out interrupts, and exits with 1 if a case exceeds the
//! limit.

use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use nix::time::{ClockId, clock_gettime};
use trellis::base::eviction::Eviction;
use trellis::base::hlc::Hlc;
use trellis::base::op::{Expiry, ExpiryTime, Op, OpKind, SetReply, When};
use trellis::base::reply::{ReplyRef, ReplySink};
use trellis::base::slot::Partition;
use trellis::storage::{Store, StoreConfig, release_large_by};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const LIMIT: Duration = Duration::from_millis(1);
const RUNS: usize = 3;
const KEYS: u64 = 1_000_000;
const LARGE: usize = 64 << 20;
const NOW: u64 = 1_700_000_000_000;

struct Ignore;

impl ReplySink for Ignore {
    fn reply(&mut self, _: ReplyRef<'_>) {}
}

/// Returns this thread's CPU time.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("every Linux has this clock").into()
}

/// Records call durations in nanoseconds.
#[derive(Default)]
struct Stopwatch(Vec<u32>);

impl Stopwatch {
    fn time<R>(&mut self, call: impl FnOnce() -> R) -> R {
        let start = cpu_time();
        let result = call();
        self.0.push(u32::try_from((cpu_time() - start).as_nanos()).unwrap_or(u32::MAX));
        result
    }

    fn set(&mut self, store: &mut Store, op: &Op, now: u64) {
        self.time(|| store.execute(op, now, &mut Ignore, &mut |_, _| {}));
    }

    /// Runs background ticks until no work is due at `now`.
    fn ticks(&mut self, store: &mut Store, now: u64) {
        while self.time(|| store.tick(now)).next.is_some_and(|next| next <= now + 1) {}
    }
}

fn store(memory_bytes_max: usize) -> Store {
    let config = StoreConfig {
        shard: 0,
        shards: 1,
        memory_bytes_max,
        eviction: Eviction::Lru,
        value_bytes_max: LARGE,
        hash_seed: 7,
    };
    Store::new(config, Hlc::new(1, 500))
}

fn set(key: String, value: Bytes, expiry: Expiry) -> Op {
    let act = OpKind::Set { expiry, when: When::Always, answer: SetReply::Done, flags: 0 };
    Op { key: key.into(), act, value }
}

fn small(key: String) -> Op {
    set(key, Bytes::from_static(&[b'v'; 64]), Expiry::Clear)
}

fn after(ms: i64) -> Expiry {
    Expiry::Until(ExpiryTime::In(ms))
}

fn spread(number: u64) -> String {
    format!("key:{number:012}")
}

/// Keys of one partition.
fn tagged(number: u64) -> String {
    format!("{{t}}:{number:012}")
}

/// Returns a value whose pages are all resident, like one received from a client.
fn large() -> Bytes {
    vec![b'v'; LARGE].into()
}

fn filled(memory_bytes_max: usize, name: fn(u64) -> String, expiry: Expiry) -> Store {
    let mut store = store(memory_bytes_max);
    for number in 0..KEYS {
        let op = set(name(number), Bytes::from_static(&[b'v'; 64]), expiry);
        store.execute(&op, NOW, &mut Ignore, &mut |_, _| {});
    }
    store
}

fn grow(watch: &mut Stopwatch, name: fn(u64) -> String) {
    let mut store = store(0);
    for number in 0..KEYS {
        watch.set(&mut store, &small(name(number)), NOW);
    }
}

fn evict(watch: &mut Stopwatch) {
    let mut store = filled(64 << 20, spread, Expiry::Clear);
    for number in KEYS..2 * KEYS {
        watch.set(&mut store, &small(spread(number)), NOW);
    }
}

/// One large value evicts hundreds of thousands of small ones.
fn evict_for_large(watch: &mut Stopwatch) {
    let mut store = filled(100 << 20, spread, Expiry::Clear);
    for number in 0..4 {
        let op = set(format!("large:{number}"), large(), Expiry::Clear);
        watch.set(&mut store, &op, NOW);
        watch.ticks(&mut store, NOW);
    }
}

fn expire(watch: &mut Stopwatch, name: fn(u64) -> String, replicated: bool) {
    let mut store = filled(0, name, after(1_000));
    store.set_replicated(replicated);
    while store.tick(NOW).next.is_some_and(|next| next <= NOW + 1) {}
    let mut now = NOW + 1_000;
    while !store.is_empty() {
        now += 1;
        watch.time(|| store.tick(now));
    }
}

/// Times a local flush and a replicated flush.
fn flush(watch: &mut Stopwatch) {
    let partition = Partition::of(tagged(0).as_bytes());
    let mut store = filled(0, tagged, Expiry::Clear);
    watch.time(|| store.flush(partition, NOW));
    watch.ticks(&mut store, NOW);
    let mut store = filled(0, tagged, Expiry::Clear);
    let flush_version = store.next_stamp(NOW);
    watch.time(|| store.apply_flush(partition, flush_version, NOW));
    watch.ticks(&mut store, NOW);
}

/// Frees large values by overwrite, delete, expiry on read and background expiry.
fn free_large(watch: &mut Stopwatch) {
    let mut store = store(0);
    watch.set(&mut store, &set("a".into(), large(), Expiry::Clear), NOW);
    watch.set(&mut store, &small("a".into()), NOW);
    watch.set(&mut store, &set("a".into(), large(), Expiry::Clear), NOW);
    watch.set(&mut store, &Op { key: "a".into(), act: OpKind::Delete, value: Bytes::new() }, NOW);
    watch.set(&mut store, &set("a".into(), large(), after(10)), NOW);
    watch.set(&mut store, &Op { key: "a".into(), act: OpKind::Get, value: Bytes::new() }, NOW + 20);
    watch.set(&mut store, &set("a".into(), large(), after(10)), NOW);
    watch.ticks(&mut store, NOW + 5_000);
}

type Case = (&'static str, fn(&mut Stopwatch));

const CASES: [Case; 9] = [
    ("a million keys are written, the tables grow", |watch| grow(watch, spread)),
    ("the same with one hash tag", |watch| grow(watch, tagged)),
    ("a million are written at the budget, each evicts", evict),
    ("a 64 MiB value evicts small values", evict_for_large),
    ("a million keys expire at one instant", |watch| expire(watch, spread, false)),
    ("the same with one hash tag", |watch| expire(watch, tagged, false)),
    ("the same in a cluster", |watch| expire(watch, spread, true)),
    ("a partition of a million keys is flushed", flush),
    ("values of 64 MiB are replaced, deleted, expire", free_large),
];

fn main() -> ExitCode {
    // `cargo bench` passes options of its own.
    let word = std::env::args().skip(1).find(|argument| !argument.starts_with('-')).unwrap_or_default();
    release_large_by(trellis::actors::runtime::lazy_free::release);
    println!("| while | calls | longest us | p99.99 us |\n| --- | ---: | ---: | ---: |");
    let mut exceeded = false;
    for (name, case) in CASES.into_iter().filter(|(name, _)| name.contains(&word)) {
        let mut best = [u32::MAX; 2];
        let mut calls = 0;
        for _ in 0..RUNS {
            let mut watch = Stopwatch::default();
            case(&mut watch);
            let mut times = watch.0;
            times.sort_unstable();
            calls = times.len();
            best[0] = best[0].min(times[calls - 1]);
            best[1] = best[1].min(times[(calls - 1) * 9_999 / 10_000]);
        }
        exceeded |= Duration::from_nanos(best[0].into()) > LIMIT;
        let [longest, most] = best.map(|nanos| f64::from(nanos) / 1e3);
        println!("| {name} | {calls} | {longest:.1} | {most:.1} |");
    }
    ExitCode::from(u8::from(exceeded))
}
