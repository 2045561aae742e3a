//! Tests that calls in flight survive the events that concern their link. The peer is a mock on a loopback socket.

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::base::level::Level;
use crate::base::reply::Wire;
use crate::base::round_trip::RoundTrip;
use crate::cluster::fixtures::{id, member, with_claims};
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::ring::Ring;
use crate::cluster::view::{LivenessReport, ViewBuilder};
use crate::protocol::native::frame::Call;
use crate::protocol::native::{Answer, Forward, PREFACE, Welcome};

const NOW_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;
const PEER: PeerIx = PeerIx(1);

struct Fixture {
    replication: Addr<Replication>,
    listener: TcpListener,
}

impl Fixture {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut clock = Clock::starting_at(NOW_MS);
        // The longest timeouts, so that a busy machine does not stall the link.
        clock.round_trip = RoundTrip::MAX;
        let identity = Identity::for_tests(id("a"), 10);
        let view = view_with(&listener, Liveness::Alive);
        Self { replication: Replication::new(identity, clock, view, 1 << 20, Hints::new(0, 1)).start(), listener }
    }

    fn call(&self) -> Request<Replication, CallPeer> {
        let forward = Forward {
            epoch: 1,
            timeout_ms: 1,
            level: Level::Quorum,
            wire: Wire::Resp2,
            router: 1,
            together: false,
            retry: false,
            begun_ms: NOW_MS,
            ops: Vec::new(),
        };
        self.replication.send(CallPeer { peer: PEER, call: Call::forward(&forward) })
    }

    async fn accept(&self, now_ms: u64) -> Connection {
        let mut connection = Connection { stream: self.listener.accept().await.unwrap().0, input: BytesMut::new() };
        while connection.input.len() < PREFACE.len() {
            assert_ne!(connection.stream.read_buf(&mut connection.input).await.unwrap(), 0);
        }
        connection.input.advance(PREFACE.len());
        connection.read().await.expect("a hello");
        connection.write(&Native::Welcome(Welcome { node: "b", incarnation: 10, now_ms })).await;
        connection
    }
}

fn view_with(listener: &TcpListener, liveness: Liveness) -> Arc<View> {
    let membership = with_claims(["a", "b"].map(|name| (member(name), PartitionSet::FULL)));
    let report = LivenessReport { incarnation: 10, liveness, address: listener.local_addr().unwrap() };
    let ring = Arc::new(Ring::build(&membership));
    let reports = BTreeMap::from([(id("b"), report)]);
    Arc::new(ViewBuilder::new(id("a")).build(&membership, ring, &reports))
}

struct Connection {
    stream: TcpStream,
    input: BytesMut,
}

impl Connection {
    async fn read(&mut self) -> Option<Bytes> {
        loop {
            if let Some(payload) = frame::cut(&mut self.input, 1024).unwrap() {
                return Some(payload);
            }
            self.stream.read_buf(&mut self.input).await.ok().filter(|read| *read > 0)?;
        }
    }

    async fn write(&mut self, message: &Native<'_>) {
        self.stream.write_all(&frame::to_bytes(message)).await.unwrap();
    }

    /// Returns the ID and start deadline of the next call, or `None` once the link is closed. Answers pings.
    async fn next_call(&mut self) -> Option<(u64, u64)> {
        loop {
            match frame::decode(&self.read().await?).unwrap() {
                Native::Forward { id, start_by, .. } => return Some((id, start_by)),
                _ => self.answer(0).await,
            }
        }
    }

    async fn answer(&mut self, id: u64) {
        self.write(&Native::Answer { id, answer: Answer::Pong }).await;
    }
}

fn run(test: impl Future<Output = ()>) {
    let bounded = async { tokio::time::timeout(crate::base::test_cases::HANG_DEADLINE, test).await };
    actix_rt::System::new().block_on(bounded).expect("the test does not hang");
}

#[test]
fn answers_still_arrive_from_a_member_that_has_just_stopped() {
    run(async {
        let fixture = Fixture::start().await;
        let answered = fixture.call();
        let ignored = fixture.call();
        let mut link = fixture.accept(NOW_MS).await;
        let (id, _) = link.next_call().await.unwrap();
        link.next_call().await.unwrap();

        fixture.replication.send(view::ViewChanged(view_with(&fixture.listener, Liveness::Down))).await.unwrap();
        assert_eq!(fixture.call().await.unwrap(), Err(LinkError::Unreachable));
        link.answer(id).await;
        assert!(answered.await.unwrap().is_ok());
        assert_eq!(link.next_call().await, None, "the link closes although the member answers pings");
        assert!(matches!(ignored.await.unwrap(), Err(LinkError::Broken { .. })));
    });
}

#[test]
fn measuring_the_clock_keeps_the_link_and_corrects_start_deadlines() {
    run(async {
        let fixture = Fixture::start().await;
        let first = fixture.call();
        let mut link = fixture.accept(NOW_MS).await;
        let (id, start_by) = link.next_call().await.unwrap();
        link.answer(id).await;
        assert!(first.await.unwrap().is_ok() && start_by < NOW_MS + HOUR_MS);
        tokio::time::sleep(clock_offset::MEASURE_INTERVAL).await;

        let in_flight = fixture.call();
        let (id, _) = link.next_call().await.unwrap();
        fixture.replication.do_send(ClockDrifted(Some(PEER)));
        assert_eq!(fixture.accept(NOW_MS + HOUR_MS).await.read().await, None, "only the handshake is used");
        link.answer(id).await;
        assert!(in_flight.await.unwrap().is_ok());

        let _later = fixture.call();
        assert!(link.next_call().await.unwrap().1 > NOW_MS + HOUR_MS);
    });
}
