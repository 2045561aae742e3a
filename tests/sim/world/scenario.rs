//! Scenarios, and the generation of a fault schedule from a seed.

use std::time::Duration;

use trellis::base::eviction::Eviction;
use trellis::base::level::Level;
use trellis::base::limits::{HINTS_BYTES_DEFAULT, OUTBOX_BYTES_MAX};
use trellis::config::{Fsync, Replication};

use super::cluster::NODES;
use super::disks::DiskFaults;
use super::operations::Procedure;
use super::rng::SimRng;
use super::strong::Origin;

/// Longest pause of a client between two operations, unless the plan says otherwise.
const PACE_MS: u64 = 80;
/// Tick lengths. Message delays and timers are rounded up to a tick. Short ticks explore more orderings; long ticks
/// produce more simultaneous events and run faster.
const TICKS_MS: [u64; 3] = [1, 2, 5];
/// Hint memory limits: ample, tens of hints, a few, none.
const HINTS_BYTES: [u64; 5] = [HINTS_BYTES_DEFAULT, HINTS_BYTES_DEFAULT, 4_000, 500, 0];

/// A family of fault schedules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scenario {
    /// No faults.
    Calm,
    /// Nodes start in any order with any seeds, under load from the first moment.
    Form,
    /// Nodes crash one at a time and restart empty with the same ID.
    Crash,
    /// Nodes crash one at a time and restart with a new ID.
    Replace,
    /// One or two nodes leave gracefully while others join.
    Leave,
    /// A minority is cut off for a long time.
    Partition,
    /// Links fail in one direction.
    Asymmetric,
    /// Datagrams are lost and reordered.
    Lossy,
    /// Connections between nodes break repeatedly.
    BrokenLinks,
    /// One node has high latency.
    Slow,
    /// A node crashes and restarts during network faults.
    Mixed,
    /// Overlapping faults of all kinds, including a membership change.
    Combined,
    /// A node returns with a wall clock that is an hour off.
    Clocks,
    /// As `Combined`, and nodes restart without seeds.
    Seedless,
    /// As `Combined`, with memory limits, eviction and TTL churn; half of the runs restart nodes without seeds.
    Cache,
    /// One node of a cache is away and returns. Also checks reads at level one and the hot set.
    Outage,
    /// Jobs and write hooks during a crash, a partition and membership changes, with an unreliable receiver.
    Jobs,
    /// Collections, scripts and blocking pops at quorum, with faults as in `Jobs`.
    Collections,
    /// A strong keyspace on nodes with disks, with slow commands and conversions, during overlapping faults.
    Strong,
    /// Causal keys, immutable keys and blobs, with faults as in `Strong`.
    Objects,
    /// Transactions, scripts and moves across partitions. The seed selects the faults, if any, and the level.
    Transactions,
    /// Every kind of data under a memory limit, while an operator restarts, replaces, adds and removes nodes.
    Operations,
    /// As `Cache`, with a policy that evicts only keys with a TTL. The other keys are checked as in `Combined`.
    Volatile,
    /// Partial meshes, outbound-only nodes, relays that crash, and long delays. The seed selects the kind of data.
    Networks,
    /// As `Strong`, in strong mode, with flushes, swaps and eviction. A third of the seeds convert a cluster.
    StrongMode,
    /// Freezes, short cuts and corrections of the system clocks, under clients that time out and move on.
    Pauses,
    /// Some or all voters of a Raft group lose power, also while they write or download a snapshot.
    PowerCuts,
    /// A sync of a Raft log fails, and later the power does.
    FailedSyncs,
    /// One or two voters return with an older or empty disk, in any order.
    OldDisks,
    /// A copy of a voter's disk starts at another address, beside the original.
    CopiedDisk,
    /// One replica loses a key, or has an older version of it.
    DamagedReplica,
    /// As `StrongMode`, with read leases, clocks that drift, and clients on the replica ports.
    StrongReads,
    /// Search indexes, with the faults of `Combined`, `Cache` or `StrongReads`. Strong registers are read by queries.
    Search,
}

impl Scenario {
    pub(crate) const ALL: [Self; 33] = [
        Self::Calm,
        Self::Form,
        Self::Crash,
        Self::Replace,
        Self::Leave,
        Self::Partition,
        Self::Asymmetric,
        Self::Lossy,
        Self::BrokenLinks,
        Self::Slow,
        Self::Mixed,
        Self::Combined,
        Self::Clocks,
        Self::Seedless,
        Self::Cache,
        Self::Outage,
        Self::Jobs,
        Self::Collections,
        Self::Strong,
        Self::Objects,
        Self::Transactions,
        Self::Operations,
        Self::Volatile,
        Self::Networks,
        Self::StrongMode,
        Self::Pauses,
        Self::PowerCuts,
        Self::FailedSyncs,
        Self::OldDisks,
        Self::CopiedDisk,
        Self::DamagedReplica,
        Self::StrongReads,
        Self::Search,
    ];

    /// Returns the name used by `--scenario`.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// A scheduled fault, recovery, operator action or workload change.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// A node's process dies.
    Crash(usize),
    /// A node dies without closing its connections.
    PowerOff(usize),
    /// A node crashes, unless the cluster is still recovering from an earlier crash.
    CrashIfHealthy(usize),
    /// Starts a node that is down, with a new ID if the flag is set.
    Start(usize, bool),
    /// Stops a node gracefully and starts it again.
    Restart(usize),
    /// Applies a `Start`, `Leave` or `Restart` as an operator would. Later faults wait until it has finished.
    Planned(Box<Fault>),
    /// Runs a procedure of the manual. Later faults wait until it has finished.
    Procedure(Procedure),
    /// Starts to convert the range with this number, and repeats the request until it succeeds.
    Convert(usize),
    /// Like `Convert`, for the mode of the cluster.
    ConvertMode,
    /// Takes two nodes down in sequence, and checks that the rest serve. Later faults wait until it has finished.
    KeepOnlyMajority,
    /// A node dies while it drives all transactions, without closing its connections if the flag is set.
    KillDriver(usize, bool),
    /// A node dies and loses its disk. It gets a new ID if the flag is set.
    LoseDisk(usize, bool),
    /// Moves the clock of a host and of its running node, in milliseconds.
    JumpClock(usize, i64),
    /// Pauses a node's process.
    Freeze(usize),
    /// Pauses a node and its clock.
    Suspend(usize),
    /// Resumes a paused node.
    Thaw(usize),
    /// Like `Thaw` after this many milliseconds, and records whether the node was marked down.
    EndFreeze(usize, u64),
    /// Steps the system clock of a host, in milliseconds.
    StepSystemClock(usize, i64),
    /// Asks a node to leave gracefully. It stops after transferring its partitions.
    Leave(usize),
    /// Cancels a leave that has not finished.
    Stay(usize),
    /// An operator gives a running node another weight.
    Reweigh(usize, u16),
    /// Sets a node's weight for its next start.
    Weigh(usize, u16),
    /// Sets a node's replication factor for its next start.
    Copies(usize, Replication),
    /// Changes the replication factor with a rolling restart.
    Roll(Replication),
    /// Sets a node's clock offset for its next start, in milliseconds.
    Skew(usize, i64),
    /// Forgets the IDs of replaced nodes.
    Forget,
    /// Cuts all links between these nodes and the rest.
    Isolate(Vec<usize>),
    /// Cuts the link from the first node to the second.
    CutOneWay(usize, usize),
    /// Cuts each directed link `(from, to)`.
    Cut(Vec<(usize, usize)>),
    /// Undoes one `Cut`. Overlapping cuts remain in effect.
    Uncut(Vec<(usize, usize)>),
    /// Lets this many milliseconds pass, in which every operation on a plain key must succeed.
    ExpectNoErrors(u64),
    /// Ends all network faults.
    HealNetwork,
    /// Ends all network faults, and resumes or restarts failed nodes.
    Recover,
    /// Sets the datagram loss rate, per thousand.
    LoseDatagrams(u64),
    /// Sets the maximum message latency, in milliseconds.
    Latency(u64),
    /// Sets the latency of a node's links, in milliseconds.
    Slow(usize, u64),
    /// Sets the link failure rate, per ten thousand messages.
    Break(u64),
    /// Longest pause of a client between two operations.
    Pace(u64),
    /// A client overwrites the rarely used keys at quorum.
    WriteColdKeys,
    /// A client reads them several times through this node.
    ReadColdKeys(Level, usize),
    /// A client sends `FLUSHALL`.
    Flush,
}

/// The cluster configuration and fault schedule of a run.
pub(crate) struct Plan {
    /// Initial cluster size, at most `NODES`.
    pub(crate) nodes: usize,
    /// When each node starts.
    pub(crate) starts_ms: [u64; NODES],
    /// Each node's seed nodes.
    pub(crate) seeds: [Vec<usize>; NODES],
    /// Nodes that also get an unreachable seed address.
    pub(crate) has_dead_seed: [bool; NODES],
    /// Clients begin before the cluster is complete.
    pub(crate) load_at_once: bool,
    /// Faults and their times, in milliseconds after the cluster has formed.
    pub(crate) faults: Vec<(u64, Fault)>,
    /// Number of extra hosts for nodes that join later.
    pub(crate) joiners: usize,
    /// Initial replication factor.
    pub(crate) copies: Replication,
    /// A node that starts with weight 0.
    pub(crate) gateway: Option<usize>,
    /// Each node has between one and this many shards.
    pub(crate) threads_max: u64,
    pub(crate) outbox_bytes_max: usize,
    pub(crate) hints_bytes_max: u64,
    /// Enables periodic anti-entropy. Without it, convergence depends on nodes tracking every missed write.
    pub(crate) periodic_repair: bool,
    /// Longest pause of a client between two operations.
    pub(crate) pace_ms: u64,
    /// When the load ends.
    pub(crate) load_ms: u64,
    /// Granularity of simulated time.
    pub(crate) tick_ms: u64,
    /// See [`super::cluster::Host::forget_after`].
    pub(crate) forget_after: Option<Duration>,
    /// Clock skew stays within the tolerated limit.
    pub(crate) clocks_agree: bool,
    /// Each node's memory limit and eviction policy.
    pub(crate) memory: Option<(u64, Eviction)>,
    /// A volatile policy that replaces that of `memory`.
    pub(crate) volatile: Option<&'static str>,
    /// Nodes restart without seeds, as the first node of the quick start does.
    pub(crate) seedless: bool,
    /// A node that no fault affects. The cache's clients use it, and must keep their hot keys.
    pub(crate) steady_node: Option<usize>,
    /// Clients use jobs and hooks instead of the usual workload.
    pub(crate) has_jobs: bool,
    /// Clients use collections instead of the usual workload.
    pub(crate) has_collections: bool,
    /// Nodes have disks, and clients use a strong keyspace instead of the usual workload.
    pub(crate) is_strong: bool,
    /// With `is_strong`, the clients use the main shard instead of a keyspace.
    pub(crate) strong_mode: Option<Origin>,
    /// Nodes have read leases and replica ports.
    pub(crate) has_fast_reads: bool,
    pub(crate) has_search: bool,
    /// Nodes have disks, and clients use causal keys, immutable keys and blobs instead of the usual workload.
    pub(crate) has_objects: bool,
    /// Clients use transactions instead of the usual workload.
    pub(crate) has_transactions: bool,
    /// Nodes have disks, and the clients of `pauses` run instead of the usual workload.
    pub(crate) has_pauses: bool,
    /// Nodes have disks, and a script of `disks` replaces the fault schedule and the usual workload.
    pub(crate) disk_faults: Option<DiskFaults>,
    /// The setting of the nodes that have disks.
    pub(crate) fsync: Fsync,
    /// By how much all system clocks are ahead at the start.
    pub(crate) clock_error_ms: i64,
    /// The clients of jobs, objects and the strong keyspace all run, with others for keys that are not evicted.
    pub(crate) runs_procedures: bool,
    pub(crate) outbound_only: Vec<usize>,
    /// The delay of each link until the network is healed, and the nodes' `--max-round-trip`.
    pub(crate) distance: Option<(Duration, Duration)>,
}

impl Plan {
    /// Generates the plan for a scenario and seed.
    pub(crate) fn generate(scenario: Scenario, seed: u64) -> Self {
        let mut rng = SimRng::new(seed, "plan");
        let mut plan = Self::quiet(&mut rng);
        plan.tick_ms = SimRng::new(seed, "tick").pick(&TICKS_MS);
        plan.hints_bytes_max = SimRng::new(seed, "hints").pick(&HINTS_BYTES);
        plan.periodic_repair = SimRng::new(seed, "rounds").chance(70);
        match scenario {
            Scenario::Calm => {}
            Scenario::Form => plan.load_at_once = true,
            Scenario::Crash => plan.crashes(&mut rng, false),
            Scenario::Replace => plan.crashes(&mut rng, true),
            Scenario::Leave => plan.leave(&mut rng),
            Scenario::Partition => plan.partition(&mut rng),
            Scenario::Asymmetric => plan.asymmetric(&mut rng),
            Scenario::Lossy => {
                plan.faults.push((1_000, Fault::LoseDatagrams(rng.range(20..300))));
                plan.faults.push((1_000, Fault::Latency(rng.range(10..60))));
            }
            Scenario::BrokenLinks => plan.faults.push((1_000, Fault::Break(rng.range(2..30)))),
            Scenario::Slow => {
                let n = rng.range(0..NODES as u64) as usize;
                plan.faults.push((rng.range(1_000..5_000), Fault::Slow(n, rng.range(20..600))));
            }
            Scenario::Mixed => plan.mixed(&mut rng),
            Scenario::Combined => plan.combine(seed, &mut rng),
            Scenario::Clocks => plan.clocks(&mut rng),
            Scenario::Seedless => {
                plan.combine(seed, &mut rng);
                plan.seedless = true;
            }
            Scenario::Cache => plan.cache(seed, &mut rng),
            Scenario::Volatile => {
                plan.cache(seed, &mut rng);
                plan.volatile = Some(rng.pick(&["volatile-lru", "volatile-lfu", "volatile-ttl"]));
            }
            Scenario::Outage => plan.outage(&mut rng),
            Scenario::Jobs => plan.jobs(&mut rng),
            Scenario::Collections => plan.collections(&mut rng),
            Scenario::Strong => {
                plan.strong(&mut rng);
                // Leaderless keys do not tolerate the large clock jumps of the other seeds.
                if seed.is_multiple_of(2) {
                    plan.limit_clock_skew();
                    plan.add_conversions(&mut rng);
                }
                plan.faults.push((plan.load_ms, Fault::KeepOnlyMajority));
            }
            Scenario::StrongMode => plan.strong_mode(seed, &mut rng),
            Scenario::StrongReads => plan.strong_reads(seed, &mut rng),
            Scenario::Search => plan.search(seed, &mut rng),
            Scenario::Pauses => plan.pauses(seed, &mut rng),
            Scenario::Objects => plan.objects(&mut rng),
            Scenario::Transactions => plan.transactions(seed, &mut rng),
            Scenario::Operations => plan.operations(&mut rng),
            Scenario::Networks => plan.networks(seed, &mut rng),
            Scenario::PowerCuts => plan.disk_faults(DiskFaults::PowerCuts, seed, &mut rng),
            Scenario::FailedSyncs => plan.disk_faults(DiskFaults::FailedSyncs, seed, &mut rng),
            Scenario::OldDisks => plan.disk_faults(DiskFaults::OldDisks, seed, &mut rng),
            Scenario::CopiedDisk => plan.disk_faults(DiskFaults::CopiedDisk, seed, &mut rng),
            Scenario::DamagedReplica => plan.disk_faults(DiskFaults::DamagedReplica, seed, &mut rng),
        }
        plan.faults.push((plan.load_ms, Fault::HealNetwork));
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }

    /// Returns a node's initial ring weight.
    pub(crate) fn weight(&self, n: usize) -> u16 {
        u16::from(self.gateway != Some(n))
    }

    /// Returns a plan without faults. Nodes start within a few seconds, with random seed lists that connect them all.
    fn quiet(rng: &mut SimRng) -> Self {
        let order = rng.permutation(NODES);
        let mut seeds: [Vec<usize>; NODES] = Default::default();
        for (n, node) in order.iter().enumerate().skip(1) {
            seeds[*node].push(order[rng.range(0..n as u64) as usize]);
            if rng.chance(50) {
                seeds[*node].push(rng.range(0..NODES as u64) as usize);
            }
        }
        Self {
            nodes: NODES,
            starts_ms: std::array::from_fn(|_| rng.range(1..4_000)),
            seeds,
            has_dead_seed: std::array::from_fn(|n| n != order[0] && rng.chance(30)),
            load_at_once: false,
            faults: Vec::new(),
            joiners: 0,
            copies: Replication::Copies(3),
            gateway: None,
            threads_max: 2,
            outbox_bytes_max: OUTBOX_BYTES_MAX,
            hints_bytes_max: HINTS_BYTES_DEFAULT,
            periodic_repair: true,
            pace_ms: PACE_MS,
            load_ms: 20_000,
            tick_ms: TICKS_MS[0],
            forget_after: Some(Duration::from_secs(600)),
            clocks_agree: true,
            memory: None,
            volatile: None,
            seedless: false,
            steady_node: None,
            has_jobs: false,
            has_collections: false,
            is_strong: false,
            strong_mode: None,
            has_fast_reads: false,
            has_search: false,
            has_objects: false,
            has_transactions: false,
            has_pauses: false,
            disk_faults: None,
            fsync: Fsync::Always,
            clock_error_ms: 0,
            runs_procedures: false,
            outbound_only: Vec::new(),
            distance: None,
        }
    }

    fn crashes(&mut self, rng: &mut SimRng, fresh: bool) {
        let mut at = 2_000;
        if fresh {
            self.forget_after = Some(Duration::from_secs(15));
        }
        for n in rng.permutation(NODES).into_iter().take(2) {
            at += rng.range(0..2_000);
            self.faults.push((at, if rng.chance(50) { Fault::Crash(n) } else { Fault::PowerOff(n) }));
            at += rng.range(200..12_000);
            self.faults.push((at, Fault::Start(n, fresh)));
            // Allow replication to recover before the next crash.
            at += 30_000;
        }
        self.load_ms = at;
    }

    /// One or two nodes leave. Each rejoins with a probability of 50%.
    fn leave(&mut self, rng: &mut SimRng) {
        self.joiners = rng.range(0..3) as usize;
        for n in NODES..NODES + self.joiners {
            self.faults.push((rng.range(1_000..8_000), Fault::Start(n, false)));
        }
        for n in rng.permutation(NODES).into_iter().take(rng.range(1..3) as usize) {
            self.faults.push((rng.range(1_000..8_000), Fault::Leave(n)));
            if rng.chance(50) {
                self.faults.push((rng.range(14_000..18_000), Fault::Start(n, rng.chance(30))));
            }
        }
    }

    fn partition(&mut self, rng: &mut SimRng) {
        let away: Vec<usize> = rng.permutation(NODES).into_iter().take(rng.range(1..3) as usize).collect();
        // Hours are slow to simulate, and most bugs appear within minutes.
        let length = 60_000 * if rng.chance(3) { rng.range(60..150) } else { rng.range(2..15) };
        let forgets = rng.chance(50);
        self.forget_after = forgets.then_some(Duration::from_secs(600));
        self.tick_ms = 10;
        self.faults.push((4_000, Fault::Isolate(away)));
        self.faults.push((20_000, Fault::Pace(120_000)));
        self.faults.push((length - 10_000, Fault::Pace(PACE_MS)));
        self.faults.push((length, Fault::HealNetwork));
        self.load_ms = length + 20_000;
    }

    fn asymmetric(&mut self, rng: &mut SimRng) {
        let mut at = 2_000;
        for _ in 0..3 {
            for _ in 0..rng.range(1..4) {
                let order = rng.permutation(NODES);
                self.faults.push((at, Fault::CutOneWay(order[0], order[1])));
            }
            at += rng.range(1_000..12_000);
            self.faults.push((at, Fault::HealNetwork));
            at += rng.range(1_000..6_000);
        }
        self.load_ms = at;
    }

    fn mixed(&mut self, rng: &mut SimRng) {
        let n = rng.range(0..NODES as u64) as usize;
        self.load_ms = 45_000;
        self.faults.push((rng.range(1_000..8_000), Fault::Crash(n)));
        self.faults.push((rng.range(8_000..20_000), Fault::Start(n, false)));
        for _ in 0..rng.range(1..5) {
            let other = rng.range(0..NODES as u64) as usize;
            let fault = match rng.range(0..6) {
                0 => Fault::Isolate(vec![other]),
                1 => Fault::CutOneWay(n, other),
                2 => Fault::CutOneWay(other, n),
                3 => Fault::LoseDatagrams(rng.range(20..300)),
                4 => Fault::Break(rng.range(2..20)),
                _ => Fault::Latency(rng.range(5..80)),
            };
            self.faults.push((rng.range(1_000..30_000), fault));
            if rng.chance(60) {
                self.faults.push((rng.range(5_000..45_000), Fault::HealNetwork));
            }
        }
    }
}
