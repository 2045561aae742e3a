//! Measures per-node overhead in clusters of 10, 100 and 1000 members. Uses the real ring,
//! membership and gossip code on a lossless simulated network. Only the CPU times vary between runs.
//!
//! Run it with `cargo run --release --features experiments --example scale`.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use trellis::base::id::NodeId;
use trellis::base::slot::Partition;
use trellis::cluster::gossip::{Effect, Gossip, GossipConfig, MemberState};
use trellis::cluster::membership::{Member, Membership};
use trellis::cluster::partition_set::PartitionSet;
use trellis::cluster::ring::Ring;
use trellis::cluster::view::ViewBuilder;
use trellis::protocol::native::encode_payload;

const SIZES: [usize; 3] = [10, 100, 1_000];
/// Digest size per replicated partition.
const DIGEST_BYTES: usize = 512;
/// Datagram latency.
const DELAY_MS: u64 = 1;

fn id(number: usize) -> NodeId {
    // Ids as random, and as long, as the UUIDs that nodes give themselves.
    let draw = xxhash_rust::xxh3::xxh3_128(&number.to_le_bytes());
    let hex = format!("{draw:032x}");
    let parts = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]];
    parts.join("-").parse().expect("hexadecimal digits make a name")
}

fn address(number: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, (number / 250) as u8, (number % 250) as u8 + 1], 5000))
}

/// Returns a node's incarnation: its start time in milliseconds.
fn incarnation(number: usize) -> u64 {
    1_800_000_000_000 + number as u64 * 20
}

/// Builds a stable cluster in which every member holds the partitions it owns.
fn membership(size: usize) -> (Membership, Ring) {
    let mut membership = Membership::default();
    for number in 0..size {
        let member = Member { incarnation: 1, ..Member::new(id(number), address(number).to_string()) };
        membership.join(member).expect("a member within bounds");
    }
    let ring = Ring::build(&membership);
    for (index, member) in ring.members().iter().enumerate() {
        let held: PartitionSet = Partition::all().filter(|p| ring.replicas(*p).contains(&(index as u16))).collect();
        membership.set_held(&member.id, 1, held, 1, &PartitionSet::FULL).expect("it has joined");
    }
    (membership, ring)
}

fn best_ms<R>(mut call: impl FnMut() -> R) -> f64 {
    let times = (0..5).map(|_| {
        let start = Instant::now();
        std::hint::black_box(call());
        start.elapsed().as_secs_f64() * 1e3
    });
    times.fold(f64::MAX, f64::min)
}

/// Formats the minimum, mean and maximum.
fn spread(values: impl Iterator<Item = usize>) -> String {
    let values: Vec<usize> = values.collect();
    let (least, most) = (values.iter().min().unwrap_or(&0), values.iter().max().unwrap_or(&0));
    format!("{least} - {:.1} - {most}", values.iter().sum::<usize>() as f64 / values.len().max(1) as f64)
}

fn placement(size: usize) -> [String; 7] {
    let (membership, ring) = membership(size);
    let shared = |me: u16| {
        let mine = Partition::all().map(|p| ring.replicas(p)).filter(|replicas| replicas.contains(&me));
        mine.flatten().filter(|other| **other != me).collect::<BTreeSet<_>>().len()
    };
    let places = || ring.members().iter().map(|member| usize::from(member.places));
    let (ring_again, liveness) = (Arc::new(Ring::build(&membership)), std::collections::BTreeMap::new());
    let draw = best_ms(|| ViewBuilder::new(id(0)).build(&membership, ring_again.clone(), &liveness));
    [
        size.to_string(),
        spread(places()),
        spread((0..size as u16).map(shared)),
        format!("{:.1}", places().max().unwrap_or(0) as f64 * DIGEST_BYTES as f64 / 1024.0),
        format!("{:.2}", best_ms(|| Ring::build(&membership))),
        format!("{draw:.2}"),
        format!("{:.1}", encode_payload(&membership).len() as f64 / 1024.0),
    ]
}

/// A scheduled input to a node.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Tick,
    /// The membership arrives over TCP.
    Membership,
    Datagram(SocketAddr, Vec<u8>),
}

/// Failure detectors on a network without loss.
struct Network {
    nodes: Vec<Option<Gossip>>,
    numbers: HashMap<SocketAddr, usize>,
    /// Time, order, node, event.
    events: BinaryHeap<Reverse<(u64, u64, usize, Event)>>,
    order: u64,
    now_ms: u64,
    datagrams: u64,
    bytes: u64,
}

impl Network {
    fn new(size: usize) -> Self {
        let numbers = (0..size).map(|number| (address(number), number)).collect();
        let mut network =
            Self { nodes: Vec::new(), numbers, events: BinaryHeap::new(), order: 0, now_ms: 0, datagrams: 0, bytes: 0 };
        for number in 0..size {
            let config = GossipConfig {
                node: id(number),
                address: address(number),
                incarnation: incarnation(number),
                heartbeat_interval_ms: 1_000,
                failure_timeout_ms: 5_000,
                cluster: "scale".parse().expect("a plain name"),
                seeds: vec![address(0)],
            };
            network.nodes.push(Some(Gossip::new(0, config, number as u64).expect("the defaults agree")));
            // Stagger the starts, as in a real deployment.
            network.push(number as u64 * 20, number, Event::Tick);
            network.push(number as u64 * 20 + 5, number, Event::Membership);
        }
        network
    }

    fn push(&mut self, at: u64, node: usize, event: Event) {
        self.order += 1;
        self.events.push(Reverse((at, self.order, node, event)));
    }

    fn run(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while self.events.peek().is_some_and(|Reverse((at, ..))| *at <= until) {
            let Some(Reverse((at, _, number, event))) = self.events.pop() else { break };
            self.now_ms = self.now_ms.max(at);
            let Some(gossip) = &mut self.nodes[number] else { continue };
            let before = gossip.next_deadline();
            let was_tick = event == Event::Tick;
            match event {
                Event::Tick if before.is_none_or(|due| due > self.now_ms) => continue,
                Event::Tick => gossip.tick(self.now_ms),
                Event::Membership => {
                    let members = (0..number).map(|other| (id(other), incarnation(other), address(other)));
                    gossip.introduce(self.now_ms, members.collect());
                }
                Event::Datagram(from, bytes) => gossip.receive(self.now_ms, from, &bytes),
            }
            let sent: Vec<Effect> = std::iter::from_fn(|| gossip.next_effect()).collect();
            let due = gossip.next_deadline();
            if let Some(due) = due.filter(|_| was_tick || due != before) {
                self.push(due, number, Event::Tick);
            }
            for effect in sent {
                if let Effect::Send { to, bytes } = effect {
                    (self.datagrams, self.bytes) = (self.datagrams + 1, self.bytes + bytes.len() as u64);
                    if let Some(to) = self.numbers.get(&to).copied() {
                        self.push(self.now_ms + DELAY_MS, to, Event::Datagram(address(number), bytes));
                    }
                }
            }
        }
        self.now_ms = until;
    }

    /// Returns the seconds until every node sees `others` members in `state`, or `None` after five minutes. Polls every
    /// 250 ms.
    fn until(&mut self, state: MemberState, others: usize) -> Option<f64> {
        let start = self.now_ms;
        let agree = |gossip: &Gossip| gossip.members().filter(|member| member.state == state).count() == others;
        while !self.nodes.iter().flatten().all(agree) {
            self.run(250);
            if self.now_ms > start + 300_000 {
                return None;
            }
        }
        Some((self.now_ms - start) as f64 / 1e3)
    }
}

fn gossip(size: usize) -> [String; 6] {
    let format_seconds =
        |seconds: Option<f64>| seconds.map_or_else(|| "> 300".into(), |seconds| format!("{seconds:.1}"));
    let mut network = Network::new(size);
    network.run(size as u64 * 20);
    let formed = network.until(MemberState::Alive, size - 1);
    network.run(20_000);
    (network.datagrams, network.bytes) = (0, 0);
    let start = Instant::now();
    network.run(20_000);
    let micros = start.elapsed().as_secs_f64() * 1e6;
    let each = |total: f64| total / 20.0 / size as f64;
    let quiet = [each(network.datagrams as f64), each(network.bytes as f64) / 1024.0, each(micros)];
    network.nodes[size / 2] = None;
    let down = network.until(MemberState::Down, 1);
    let [datagrams, kib, micros] = quiet.map(|figure| format!("{figure:.1}"));
    [size.to_string(), format_seconds(formed), datagrams, kib, micros, format_seconds(down)]
}

/// Prints a Markdown table row by row, because the last row takes minutes.
fn print<const COLUMNS: usize>(title: &str, header: [&str; COLUMNS], row: impl Fn(usize) -> [String; COLUMNS]) {
    println!("{title}\n\n| {} |\n|{}", header.join(" | "), " ---: |".repeat(COLUMNS));
    for size in SIZES {
        println!("| {} |", row(size).join(" | "));
    }
    println!();
}

fn main() {
    let header = [
        "members",
        "partitions per node",
        "replica peers",
        "digests, KiB at most",
        "ring, ms",
        "routes, ms",
        "membership, KiB",
    ];
    print("Placement, 3 copies (min - mean - max)", header, placement);
    let header = ["members", "discovery, s", "datagrams /s", "KiB/s", "CPU us/s", "crash detected by all, s"];
    print("Gossip sent per node in an idle cluster", header, gossip);
}
