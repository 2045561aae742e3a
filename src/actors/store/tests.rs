//! Tests of the store actor's quorum reads, leases, retry deduplication and replication output.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;

use super::shards::Local;
use super::*;
use crate::actors::replication::{self, Outgoing};
use crate::actors::runtime::identity::Identity;
use crate::base::entry::{Body, BodyRef, Entry, EntryRef};
use crate::base::eviction::Eviction;
use crate::base::hlc::{Hlc, UnixMs};
use crate::base::id::RequestId;
use crate::base::limits::OUTBOX_BYTES_MAX;
use crate::base::metadata::ItemMetadata;
use crate::base::op::{ExpireWhen, Expiry, ExpiryTime, Op, OpKind, SetReply, When};
use crate::base::outcome::Outcome;
use crate::base::reply::Wire;
use crate::cluster::fixtures::{id, member};
use crate::cluster::hints::Hints;
use crate::cluster::membership::Membership;
use crate::cluster::ring::Ring;
use crate::cluster::view::{Liveness, LivenessReport, PeerIx, ViewBuilder};
use crate::cluster::watermark::UnsharedWrites;
use crate::config::Fsync;
use crate::disk::faulty_fs::{Fault, FaultyFileSystem};
use crate::disk::{Directory, Disk, WriterConfig};
use crate::protocol::native::QuorumWriteMeta;
use crate::storage::StoreConfig;

const KEY: &[u8] = b"counter";
const NOW: UnixMs = 1_800_000_000_000;
const RETRIED: RequestId = RequestId { router: 7, sequence: 1 };

/// One store of a three-member cluster whose peers are unreachable.
struct Fixture {
    store: Addr<StoreActor>,
    replication: Addr<Replication>,
    view: Arc<View>,
}

impl Fixture {
    fn start() -> Self {
        Self::with_disk(None)
    }

    fn with_disk(disk: Option<Disk>) -> Self {
        let mut membership = Membership::default();
        for name in ["a", "b", "c"] {
            membership.join(member(name)).expect("valid members");
            let full = PartitionSet::FULL;
            membership.set_held(&id(name), 10, full, 1, &PartitionSet::FULL).expect("a member");
        }
        let ring = Arc::new(Ring::build(&membership));
        let address = "127.0.0.1:1".parse().expect("an address");
        let alive = LivenessReport { incarnation: 10, liveness: Liveness::Alive, address };
        let liveness_reports = BTreeMap::from([(id("b"), alive), (id("c"), alive)]);
        let view = Arc::new(ViewBuilder::new(id("a")).build(&membership, ring, &liveness_reports));
        let identity = Identity::for_tests(id("a"), 10);
        let clock = Clock::starting_at(NOW);
        let hints = Hints::new(0, 1);
        let replication = Replication::new(identity, clock, view.clone(), OUTBOX_BYTES_MAX, hints).start();
        let core = StoreConfig { eviction: Eviction::Lru, ..StoreConfig::unlimited(1 << 26, 1) };
        let mut core = Store::new(core, Hlc::new(id("a").origin(10), 500));
        if disk.is_some() {
            core.enable_journal();
        }
        let shared = Arc::new(ArcSwap::new(view.clone()));
        let store = StoreActor::new(core, Leases::new(1), Clock::starting_at(NOW), shared, replication.clone());
        let store = StoreActor::create(|ctx| store.with_disk(disk, ctx.address()));
        Self { store, replication, view }
    }

    /// The number of records sent or dropped.
    async fn posted(&self) -> u64 {
        let stats = self.replication.send(replication::AskStats).await.expect("it runs");
        stats.counters.count(Counter::EntriesSent) + stats.counters.count(Counter::EntriesDropped)
    }

    /// Executes at `fixture`, as for a local client.
    async fn execute(&self, ops: Vec<Op>) -> Executed {
        self.execute_as(ops, Vec::new(), false).await
    }

    async fn execute_as(&self, ops: Vec<Op>, requests: Vec<Option<RequestId>>, together: bool) -> Executed {
        self.store.do_send(ViewChanged(self.view.clone()));
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        let batch = Execute { requests, ..Execute::at_one(ops, together, Wire::Resp2, deadline) };
        self.store.send(batch).await.expect("the store runs")
    }

    async fn quorum_read(&self) -> QuorumReadReply {
        let route = self.view.route(Partition::of(KEY)).mark;
        let question = KeyQuery { key: Bytes::from_static(KEY), route, lease: true };
        let ballot = Ballot::Own { above: Version::ZERO };
        let quorum_read = QuorumRead { ballot, questions: vec![question], requests: vec![RETRIED] };
        self.store.send(quorum_read).await.expect("the store runs")
    }

    /// Increments under a ballot.
    async fn increment(&self, ballot: Version, settled: BTreeMap<RequestId, Outcome>) -> Executed {
        let route = self.view.route(Partition::of(KEY)).mark;
        let batch = Execute {
            ops: vec![Op::new(Bytes::from_static(KEY), OpKind::Incr { by: 1 })],
            requests: vec![Some(RETRIED)],
            together: false,
            wire: Wire::Resp2,
            level: Level::Quorum,
            deadline: tokio::time::Instant::now() + Duration::from_secs(60),
            start_by: None,
            grounds: Some(Box::new(QuorumContext { routes: vec![route], leased: vec![true], ballot, settled })),
        };
        self.store.send(batch).await.expect("the store runs")
    }
}

fn reply(executed: &Executed) -> Vec<u8> {
    executed.replies.slices(0..1).collect::<Vec<_>>().concat()
}

#[test]
fn concurrently_prepared_duplicates_execute_once() {
    actix_rt::System::new().block_on(async {
        let fixture = Fixture::start();
        let first = fixture.quorum_read().await;
        let second = fixture.quorum_read().await;
        assert!(first.answered.is_empty() && second.answered.is_empty());
        let done = fixture.increment(first.ballot, BTreeMap::new()).await;
        assert_eq!((done.late, &reply(&done)[..]), (false, &b":1\r\n"[..]));
        assert!(fixture.increment(second.ballot, BTreeMap::new()).await.late, "the second quorum read is stale");
        let third = fixture.quorum_read().await;
        let settled: BTreeMap<_, _> = third.answered.into_iter().collect();
        let retried = fixture.increment(third.ballot, settled).await;
        assert_eq!((retried.late, &reply(&retried)[..]), (false, &b":1\r\n"[..]));
    });
}

#[test]
fn quorum_read_reports_flush() {
    actix_rt::System::new().block_on(async {
        let fixture = Fixture::start();
        assert!(matches!(&fixture.quorum_read().await.held[..], [Held::Entry(None, _)]));
        let flush =
            Flush { partitions: PartitionSet::FULL, level: Level::One, begin_by: NOW + 60_000, above: Version::ZERO };
        fixture.store.send(flush).await.expect("the store runs");
        let held = fixture.quorum_read().await.held;
        let [Held::Entry(Some(entry), _)] = &held[..] else { panic!("{held:?}") };
        assert_eq!(entry.body, crate::base::entry::Body::Tombstone);
        assert!(entry.version > Version::ZERO);
    });
}

/// The kernel may retransmit a frame of an abandoned link half a minute later.
#[test]
fn blind_write_below_gc_watermark_is_rejected() {
    actix_rt::System::new().block_on(async {
        let fixture = Fixture::start();
        let partition = Partition::of(KEY);
        let version = Version { time: (NOW - 20_000) << 16, origin: 9 };
        fixture
            .store
            .send(AdvanceWatermark {
                partitions: [partition].into_iter().collect(),
                up_to: Version::earliest_at(NOW - 10_000),
            })
            .await
            .expect("the store runs");
        let entry =
            Entry { version, body: Body::Live { value: KEY.into(), deadline: None, marks: ItemMetadata::default() } };
        let counted =
            Some(QuorumWriteMeta { route: fixture.view.route(partition).mark, base: Version::ZERO, lease: None });
        let record = Record::Entry { key: Bytes::from_static(KEY), entry, answered: None, counted };
        let merged = fixture.store.send(Merge(vec![(0, record)])).await.expect("the store runs");
        assert_eq!(merged.newer.len(), 1, "{merged:?}");
        let held = fixture.quorum_read().await.held;
        assert!(matches!(&held[..], [Held::Entry(None, _)]), "{held:?}");
    });
}

/// A restamped tombstone could delete concurrent writes on other replicas.
#[test]
fn stale_tombstone_is_purged_not_restamped() {
    actix_rt::System::new().block_on(async {
        let fixture = Fixture::start();
        let op = |act| vec![Op::new(Bytes::from_static(KEY), act)];
        fixture.execute(op(OpKind::Incr { by: 1 })).await;
        fixture.execute(op(OpKind::Delete)).await;
        let posted = fixture.posted().await;
        let Held::Entry(Some(Entry { version, .. }), _) = &fixture.quorum_read().await.held[0] else {
            panic!("a tombstone")
        };
        let keys = vec![(Bytes::from_static(KEY), *version)];
        fixture
            .store
            .send(PurgeStale { keys, news: UnsharedWrites::Everything })
            .await
            .expect("the store runs")
            .expect("no disk");
        assert_eq!(fixture.posted().await, posted);
        assert!(matches!(&fixture.quorum_read().await.held[..], [Held::Entry(None, _)]));
    });
}

#[test]
fn a_full_disk_takes_a_few_missed_writes_if_a_quorum_may_need_it() {
    actix_rt::System::new().block_on(async {
        let fs = FaultyFileSystem::default();
        // Under two margins are free. One file of the reserve has 256 KiB.
        fs.set_space(Some((3 << 20, 64 << 20)));
        let config = WriterConfig { fsync: Fsync::Always, stores: 1, now: Box::new(|| NOW), cold: None };
        let directory = Directory::open(Arc::new(fs)).expect("it is empty");
        let fixture = Fixture::with_disk(Some(directory.begin(config, Vec::new()).expect("the disk works")));
        let is_stored = async |key: &'static str| {
            let body = Body::Live { value: vec![0; 100_000].into(), deadline: None, marks: ItemMetadata::default() };
            let entry = Entry { version: Version::earliest_at(NOW), body };
            let record = Record::Known { key: key.into(), entry, answered: None };
            fixture.store.send(Merge(vec![(0, record)])).await.expect("the store runs").refused.is_empty()
        };
        assert!(!is_stored("a").await, "the other replicas have room");
        fixture.view.standby.set_peers_behind([PeerIx(1)].into());
        assert_eq!([is_stored("a").await, is_stored("b").await, is_stored("c").await], [true, true, false]);
    });
}

#[test]
fn flush_fails_when_disk_fails() {
    for fails_before in [false, true] {
        actix_rt::System::new().block_on(async {
            let fs = FaultyFileSystem::default();
            let config = WriterConfig { fsync: Fsync::Always, stores: 1, now: Box::new(|| NOW), cold: None };
            let directory = Directory::open(Arc::new(fs.clone())).expect("it is empty");
            let fixture = Fixture::with_disk(Some(directory.begin(config, Vec::new()).expect("the disk works")));
            let local = Local { stores: vec![fixture.store.clone()], replications: vec![fixture.replication.clone()] };
            let late = local.flush(PartitionSet::FULL, Level::One, NOW - 1).await;
            assert_eq!(late, Ok(false), "later writes may have been acknowledged");
            let flush = async || local.flush(PartitionSet::FULL, Level::One, NOW + 60_000).await;
            assert_eq!(flush().await, Ok(true));
            fs.fail(Fault::Full, 0, 1_000);
            if fails_before {
                let execute = |act| fixture.execute(vec![Op::new(Bytes::from_static(KEY), act)]);
                let (written, read) = tokio::join!(execute(OpKind::Incr { by: 1 }), execute(OpKind::Get));
                assert!(shown(&written).ends_with("applied: unknown "));
                assert!(!shown(&read).contains("applied"), "{}", shown(&read));
            }
            assert_eq!(flush().await, Ok(false));
            assert_eq!(
                local.count(PartitionSet::FULL).await,
                Ok(u64::from(fails_before)),
                "a refused flush deletes nothing"
            );
        });
    }
}

#[test]
fn batch_sends_only_last_version_of_large_value() {
    actix_rt::System::new().block_on(async {
        let fixture = Fixture::start();
        let op = |act| Op::new(Bytes::from_static(KEY), act);
        let set = OpKind::Set { expiry: Expiry::Clear, when: When::Always, answer: SetReply::Done, flags: 0 };
        let large = Op { value: vec![7; 1 << 20].into(), ..op(set) };
        let forever = op(OpKind::Persist);
        let expire = op(OpKind::Expire { at: ExpiryTime::In(100_000), when: ExpireWhen::default() });
        let mut ops = vec![large.clone()];
        ops.extend((0..100).flat_map(|_| [expire.clone(), forever.clone()]));
        let executed = fixture.execute(ops).await;
        assert_eq!(executed.replies.replies(), 201);
        assert_eq!(fixture.posted().await, 2, "one for each of the others");
        fixture.execute(vec![large, op(OpKind::Delete)]).await;
        assert_eq!(fixture.posted().await, 4, "the tombstone alone");
    });
}

#[test]
fn a_batch_encodes_no_more_than_fills_an_outbox() {
    let value = vec![7; OUTBOX_BYTES_MAX / 4];
    let body = BodyRef::Live { value: &value, deadline: None, marks: ItemMetadata::default() };
    let mut out = Outbound::default();
    for op in 0..100 {
        let entry = EntryRef { version: Version { time: u64::from(op), origin: 1 }, body };
        out.entry(op, KEY, entry, None, None);
    }
    assert_eq!((out.records.len(), out.written.len()), (100, 100));
    assert!(out.bytes.len() < OUTBOX_BYTES_MAX + value.len() + 1024);
    assert_eq!(out.records.iter().filter(|record| record.end < out.bytes.len()).count(), 3, "the fourth is the last");
}

#[test]
fn omitted_record_fails_and_is_not_sent() {
    actix_rt::System::new().block_on(async {
        let fixture = Fixture::start();
        let (commit, committed) = oneshot::channel();
        let record = Outgoing { end: 0, partition: Partition::of(KEY), op: 5, route: None };
        let sent = Replicate { bytes: Vec::new(), records: vec![record], level: Level::Quorum, commit: Some(commit) };
        fixture.replication.do_send(sent);
        assert_eq!(committed.await.expect("it is told").short, [5]);
        let stats = fixture.replication.send(replication::AskStats).await.expect("it runs");
        assert_eq!(stats.counters.count(Counter::EntriesDropped), 2);
        assert_eq!(stats.counters.count(Counter::EntriesSent), 0);
    });
}

/// All replies, as RESP2 shows them.
fn shown(executed: &Executed) -> String {
    let all = executed.replies.slices(0..executed.replies.replies()).collect::<Vec<_>>().concat();
    String::from_utf8(all).expect("replies are text").replace("\r\n", " ")
}

#[test]
fn failed_condition_skips_later_operations() {
    actix_rt::System::new().block_on(async {
        let fixture = Fixture::start();
        let op = |key: &'static str, act| Op::new(Bytes::from_static(key.as_bytes()), act);
        let ops = |skip| {
            vec![op("a", OpKind::Absent { skip }), op("b", OpKind::Incr { by: 1 }), op("a", OpKind::Incr { by: 1 })]
        };
        assert_eq!(shown(&fixture.execute_as(ops(1), vec![], true).await), ":1 :1 :1 ");
        assert_eq!(shown(&fixture.execute_as(ops(1), vec![], true).await), ":0 $-1 :2 ");
        assert_eq!(shown(&fixture.execute_as(ops(2), vec![], true).await), ":0 $-1 $-1 ");
        let since = crate::base::watch::WatchedVersion { time: 1, origin: 1, live: true };
        let mut failing = vec![op("a", OpKind::Unchanged { since })];
        assert_eq!(shown(&fixture.execute(failing.clone()).await), ":0 ", "a lone condition skips nothing");
        failing.extend(ops(0));
        assert_eq!(shown(&fixture.execute_as(failing, vec![], true).await), ":0 $-1 $-1 $-1 ");
        assert_eq!(shown(&fixture.execute(vec![op("a", OpKind::Get)]).await), "$1 2 ", "it ends with its transaction");
    });
}

#[test]
fn retried_transaction_runs_once_and_reports_lost_replies() {
    actix_rt::System::new().block_on(async {
        let fixture = Fixture::start();
        let ops = || [OpKind::Incr { by: 1 }, OpKind::Get].map(|act| Op::new(Bytes::from_static(KEY), act)).to_vec();
        let ids = || vec![Some(RETRIED), None];
        assert_eq!(shown(&fixture.execute_as(ops(), ids(), true).await), ":1 $1 1 ");
        fixture.execute(ops()).await;
        let again = shown(&fixture.execute_as(ops(), ids(), true).await);
        assert!(again.starts_with(":1 -NOQUORUM ") && again.ends_with("applied: unknown "), "{again}");
        assert_eq!(shown(&fixture.execute(ops()).await), ":3 $1 3 ");
    });
}
