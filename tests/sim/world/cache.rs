//! Cache scenarios, clients and checks: memory limits, eviction, TTL churn and restarts without seeds.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;
use trellis::base::entry::{Body, Entry};
use trellis::base::eviction::Eviction;
use trellis::base::hlc::Version;
use trellis::base::level::Level;

use super::checks::{value_read, value_set};
use super::client::{Connection, Worker, Workload};
use super::cluster::{self, NODES};
use super::history::{Action, Event};
use super::rng::SimRng;
use super::run::{READER, Run};
use super::scenario::{Fault, Plan};

/// The churn replaces a node's contents in about five seconds.
pub(super) const MEMORY_BYTES: u64 = 1 << 20;
const PAGE_BYTES: usize = 8_000;
/// Long keys make large tombstones, so that few operations reach the limit.
const SHORT_LIVED_KEY_BYTES: usize = 1_000;
/// Keys that are written once and read all the time.
const HOT_KEYS: usize = 20;
/// Keys that are overwritten and then left alone, so that they get evicted.
const COLD_KEYS: usize = 30;

impl Plan {
    /// The faults of `combined`, on full caches.
    pub(super) fn cache(&mut self, seed: u64, rng: &mut SimRng) {
        self.combine(seed, rng);
        self.seedless = rng.chance(50);
        self.memory = Some((MEMORY_BYTES, rng.pick(&[Eviction::Lru, Eviction::Lru, Eviction::Lfu])));
        for _ in 0..3 {
            self.faults.push((rng.range(0..self.load_ms), Fault::WriteColdKeys));
            self.faults
                .push((rng.range(0..self.load_ms), Fault::ReadColdKeys(Level::Quorum, rng.permutation(NODES)[0])));
        }
    }

    /// One node is paused, cut off or restarted. With a single fault, reads at level one must be current too, and hot
    /// keys must stay cached.
    pub(super) fn outage(&mut self, rng: &mut SimRng) {
        let order = rng.permutation(NODES);
        let (away, healthy) = (order[0], order[1]);
        (self.tick_ms, self.pace_ms, self.seedless) = (5, 400, true);
        self.memory = rng.chance(70).then_some((MEMORY_BYTES, Eviction::Lru));
        let (start, end) = (10_000, 10_000 + rng.pick(&[4_000, 12_000, 60_000]));
        let (fault, recovery, reader) = match rng.range(0..3) {
            0 => (Fault::Freeze(away), Fault::Thaw(away), away),
            1 => (Fault::Isolate(vec![away]), Fault::HealNetwork, healthy),
            _ => (Fault::Crash(away), Fault::Start(away, rng.chance(50)), away),
        };
        self.steady_node = Some(healthy);
        self.faults.extend([
            (start - 1_000, Fault::WriteColdKeys),
            (start, fault),
            (start + 1_000, Fault::WriteColdKeys),
        ]);
        for (level, node) in [(Level::One, healthy), (Level::One, reader), (Level::Quorum, reader)] {
            self.faults.push((end + if level == Level::One { 0 } else { 2_000 }, Fault::ReadColdKeys(level, node)));
        }
        self.faults.push((end, recovery));
        self.load_ms = end + 8_000;
    }
}

impl Run {
    pub(super) fn spawn(&mut self, client: impl Future<Output = ()> + 'static) {
        self.sim.client(format!("client-{}", self.load.history.next_id()), async move {
            client.await;
            Ok(())
        });
    }

    fn worker(&self, level: Level, node: Option<usize>) -> Worker {
        let mut worker = Worker::new(self.load.clone(), READER + 1, level);
        worker.node = node.map(|node| cluster::address(&self.sim, node));
        worker
    }

    /// Starts the clients that fill the cache and read its hot keys.
    pub(super) fn begin_churn(&mut self) {
        let (writer, mut reader) =
            (self.worker(Level::All, self.plan.steady_node), self.worker(Level::One, self.plan.steady_node));
        let load = self.load.clone();
        self.spawn(churn(load.clone(), reader.node, self.plan.volatile.is_some()));
        self.spawn(async move {
            writer.write_all(keys("ho", HOT_KEYS)).await;
            for key in keys("ho", HOT_KEYS).into_iter().cycle().take_while(|_| !load.stopped.get()) {
                reader.execute(key, Action::Get).await;
                sleep(Duration::from_millis(5)).await;
            }
            reader.finish();
        });
    }

    pub(super) fn write_cold_keys(&mut self) {
        self.spawn(self.worker(Level::Quorum, self.plan.steady_node).write_all(keys("pq", COLD_KEYS)));
    }

    pub(super) fn read_cold_keys(&mut self, level: Level, node: usize) {
        let mut reader = self.worker(level, Some(node));
        self.spawn(async move {
            for key in keys("pq", COLD_KEYS).into_iter().cycle().take(5 * COLD_KEYS) {
                if reader.is_stopped() {
                    break;
                }
                reader.execute(key, Action::Get).await;
                sleep(Duration::from_millis(5)).await;
            }
            reader.finish();
        });
    }
}

fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}{n}")).collect()
}

/// Writes large values and short-lived keys under ever new names. They are not recorded in the history.
pub(super) async fn churn(load: Rc<Workload>, node: Option<std::net::SocketAddr>, pages_expire: bool) {
    let (mut rng, page) = (SimRng::new(load.seed, "churn"), "x".repeat(PAGE_BYTES));
    while !load.stopped.get() {
        let to = node.unwrap_or_else(|| rng.pick(&load.targets.borrow()));
        let burst = async {
            let mut connection = Connection::open(to, Level::One).await?;
            for _ in 0..10 {
                let set = ["SET", &format!("page{}", load.history.next_id()), &page, "EX", "3600"];
                connection.call(if pages_expire { &set[..] } else { &set[..3] }).await?;
                for _ in 0..2 {
                    connection
                        .call(&[
                            "SET",
                            &format!("{:0SHORT_LIVED_KEY_BYTES$}", load.history.next_id()),
                            "1",
                            "PX",
                            "300",
                        ])
                        .await?;
                }
            }
            std::io::Result::Ok(())
        };
        // Errors and timeouts are expected during faults.
        let _ = tokio::join!(biased; tokio::time::timeout(Duration::from_secs(1), burst), sleep(Duration::from_millis(250)));
    }
}

/// Eviction leaves nothing, or a tombstone directly below the version that another replica has.
pub(super) fn is_evicted(copy: &Option<Entry>, all: &[&Option<Entry>]) -> bool {
    let Some(copy) = copy else { return true };
    let evicted = Version { origin: copy.version.origin.wrapping_add(1), ..copy.version };
    copy.body == Body::Tombstone && all.iter().copied().flatten().any(|other| other.version == evicted)
}

/// A read may miss, but never returns a value that an acknowledged write or delete had replaced before the read began.
pub(super) fn never_stale(key: &str, events: &[&Event]) -> Vec<String> {
    let writes = || events.iter().filter(|event| event.action != Action::Get && event.is_done());
    let stale = |read: &&Event| {
        let value = value_read(read)??;
        let write = writes().find(|write| value_set(write) == Some(value))?;
        let newer = writes().find(|newer| write.end_us < newer.start_us && newer.end_us < read.start_us)?;
        Some(format!("{key}: stale read: {read:?} after {newer:?}"))
    };
    events.iter().filter_map(stale).take(1).collect()
}

/// At most a tenth of the hot keys ever miss. Eviction samples its candidates, so a few may.
pub(super) fn hot_keys_stay(events: &[Event]) -> Option<String> {
    let misses =
        |key: &&String| events.iter().any(|e| e.key == **key && e.worker != READER && value_read(e) == Some(None));
    let lost = keys("ho", HOT_KEYS).iter().filter(misses).count();
    (lost > HOT_KEYS / 10).then(|| format!("hot set: {lost} of {HOT_KEYS} keys were evicted"))
}
