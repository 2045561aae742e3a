//! The `strongmode` scenario: the objects of `strong` in the main shard, beside flushes, swaps and a cache that evicts.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join3;
use serde_json::json;
use tokio::time::sleep;
use trellis::base::eviction::Eviction;
use trellis::protocol::resp::value::Value;

use super::conversion::{self, send};
use super::{clients, expect};
use crate::world::client::{Workload, counted};
use crate::world::rng::SimRng;
use crate::world::run::Run;
use crate::world::scenario::{Fault, Plan};

pub(super) const PATH: &str = "v1/keyspaces/@default";
const MEMORY_BYTES: u64 = 400 << 10;
const CACHED_BYTES: usize = 8 << 10;

/// How a cluster gets into strong mode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Formed,
    Converted,
}

impl Plan {
    pub(crate) fn strong_mode(&mut self, seed: u64, rng: &mut SimRng) {
        self.strong(rng);
        self.memory = Some((MEMORY_BYTES, Eviction::Lru));
        self.volatile = Some(rng.pick(&["volatile-lru", "volatile-lfu", "volatile-ttl", "volatile-random"]));
        self.strong_mode = Some(if seed.is_multiple_of(3) { Origin::Converted } else { Origin::Formed });
        if self.strong_mode == Some(Origin::Converted) {
            self.limit_clock_skew();
            let first_fault = self.faults.iter().map(|(at, _)| *at).min().unwrap_or(0);
            self.faults.push((first_fault.saturating_sub(rng.range(1..900)), Fault::ConvertMode));
        } else if rng.chance(50) {
            // As in a StatefulSet, every node names all others, so several may found the cluster.
            self.seeds = std::array::from_fn(|_| (0..self.nodes).collect());
        }
        self.faults.push((self.load_ms, Fault::KeepOnlyMajority));
    }

    /// Each restart of a leader is a handover, and so is the return of the leadership to its node.
    pub(crate) fn strong_reads(&mut self, seed: u64, rng: &mut SimRng) {
        self.strong_mode(seed, rng);
        self.has_fast_reads = true;
        for n in rng.permutation(self.nodes).into_iter().take(2) {
            self.faults.push((rng.range(500..self.load_ms - 3_000), Fault::Restart(n)));
        }
    }
}

impl Run {
    pub(super) fn begin_strong_mode(&mut self, origin: Origin) {
        self.load.strong.uses_replica_ports.set(self.plan.has_fast_reads);
        if origin == Origin::Converted {
            return self.spawn(counted(self.load.clone(), conversion::work(self.load.clone())));
        }
        self.run_client(expect(self.load.clone(), format!("GET {PATH}"), |rule| rule["state"] == "active"));
        self.spawn(counted(self.load.clone(), work(self.load.clone(), self.plan.pace_ms)));
    }

    /// The clients that need strong mode start once the conversion has succeeded.
    pub(crate) fn convert_mode(&mut self) {
        let (load, pace_ms) = (self.load.clone(), self.plan.pace_ms);
        let request = format!("PUT {PATH}\n{}", json!({ "mode": "strong", "convert": true }));
        load.strong.is_converting_mode.set(true);
        self.spawn(counted(load.clone(), async move {
            expect(load.clone(), request, |rule| rule["state"] == "active").await;
            load.strong.is_converting_mode.set(false);
            work(load, pace_ms).await;
        }));
    }
}

async fn work(load: Rc<Workload>, pace_ms: u64) {
    let others = join3(clients::work_slowly(load.clone()), clients::use_databases(&load, pace_ms), fill_cache(&load));
    tokio::join!(clients::work(load.clone(), pace_ms), others);
}

/// Writes keys with a TTL until the workload stops. They must displace each other, and no other key.
async fn fill_cache(load: &Workload) {
    let (mut rng, value) = (SimRng::new(load.seed, "cache"), "c".repeat(CACHED_BYTES));
    while !load.stopped.get() {
        let key = format!("cache:{}", load.history.next_id());
        // A clock may jump by an hour.
        if send(load, &mut rng, &format!("SET {key} {value} EX 86400")).await.is_some() {
            load.strong.cached.borrow_mut().push(key);
        }
        sleep(Duration::from_millis(rng.range(1..200))).await;
    }
}

/// Checks that the cache has kept to the memory limit, and is not empty.
pub(super) async fn check_cache(load: Rc<Workload>) {
    let keys = load.strong.cached.take();
    if keys.is_empty() {
        return;
    }
    let kept = send(&load, &mut SimRng::new(load.seed, "cached"), &format!("EXISTS {}", keys.join(" "))).await;
    if !matches!(kept, Some(Value::Int(kept @ 1..)) if kept as usize * CACHED_BYTES <= MEMORY_BYTES as usize) {
        load.strong.fail(format!("the cache has kept {kept:?} of {} keys", keys.len()));
    }
}
