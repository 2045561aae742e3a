//! Finds the partitions in which this node's replica is up to date. While clients use local reads, the router asks the
//! other members in rounds to confirm that their writes have arrived here.
//!
//! A partition's *owners* are the members that the ring assigns to it, and its *holders* are those that have all of it.
//! A node is in *standby* while it catches up on writes that it may have missed (`cluster::standby`).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use tokio::time::Instant;

use super::context::RouterContext;
use super::zone_reads;
use crate::actors::runtime::task::{join_all, spawn};
use crate::base::slot::Partition;
use crate::cluster::own_writes::OwnWrites;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::{PeerIx, View};
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Answer, Ask};

/// The pause between rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// How long after its start a round permits local reads. This bounds their staleness.
const STALENESS_MAX: Duration = Duration::from_secs(1);
/// The round trips to another member that [`STALENESS_MAX`] has to cover.
const STALENESS_ROUND_TRIPS: u64 = 4;
/// The rounds stop after this many without a read.
const IDLE_ROUNDS_MAX: u32 = 100;

/// The rounds of one router.
#[derive(Default)]
pub(super) struct Freshness {
    /// The number of the latest round that has begun.
    pub(super) begun: Cell<u64>,
    /// Zero if the task is not running.
    rounds_left: Cell<u32>,
    latest: RefCell<Option<Round>>,
}

/// A finished round. It is valid until the view changes, a standby begins or it expires.
struct Round {
    number: u64,
    confirmed: PartitionSet,
    view: Arc<View>,
    standby: u64,
    expires: Instant,
}

impl Freshness {
    /// Returns the partitions that a connection may read locally, if there are any, and keeps the rounds running.
    pub(super) fn readable(
        self: &Rc<Self>,
        router: &Rc<RouterContext>,
        own_writes: &mut OwnWrites,
        now: Instant,
    ) -> Option<PartitionSet> {
        let view = router.view.load();
        if !view.is_replicated() {
            return None;
        }

        // A process that was suspended may have missed writes. This detects that and begins a standby.
        router.prepare_routing(&view, now);
        let is_running = self.rounds_left.get() > 0;
        self.rounds_left.set(IDLE_ROUNDS_MAX);
        if !is_running {
            spawn(self.clone().run(router.clone()));
        }

        let latest = self.latest.borrow();
        let round = latest.as_ref()?;
        let is_valid = now < round.expires && Arc::ptr_eq(&round.view, &view) && round.standby == view.standby.latest();
        if !is_valid {
            return None;
        }

        // A connection must see its own writes, so exclude the partitions with any that this round does not cover.
        let readable = own_writes.readable(&round.confirmed, round.number);
        (!readable.is_empty()).then_some(readable)
    }

    async fn run(self: Rc<Self>, router: Rc<RouterContext>) {
        let Freshness { begun, rounds_left, latest } = &*self;
        while rounds_left.get() > 0 {
            begun.set(begun.get() + 1);
            latest.replace(round(&router, begun.get()).await);
            tokio::time::sleep(ROUND_INTERVAL).await;
            rounds_left.set(rounds_left.get() - 1);
        }
    }
}

async fn round(router: &RouterContext, number: u64) -> Option<Round> {
    let view = router.view.load_full();
    let standby = view.standby.latest();
    let expires = router.clock.monotonic() + router.clock.allow(STALENESS_MAX, STALENESS_ROUND_TRIPS);

    let answers = join(confirmed(router, &view), zone_reads::confirmed(router, &view));
    let (local, in_zone) = tokio::time::timeout_at(expires, answers).await.ok()?;
    Some(Round { number, confirmed: local.unwrap_or_default().union(&in_zone), view, standby, expires })
}

/// Returns the partitions in which this node has all the writes that were acknowledged before this call.
pub(super) async fn confirmed(router: &RouterContext, view: &View) -> Option<PartitionSet> {
    let stable: PartitionSet = view.owned().iter().filter(|partition| is_stable(view, *partition)).collect();
    if stable.is_empty() || view.standby.current().is_some() {
        return None;
    }

    // A member that is no longer a replica may still have writes to deliver.
    let peers = view.others().map(|(peer, _)| peer).filter(|peer| view.may_answer(*peer));
    let answers = join_all(peers.map(|peer| delivered(router, view, peer))).await;

    let mut confirmed = stable;
    for answer in answers {
        confirmed = confirmed.intersection(&answer?);
    }
    Some(confirmed)
}

/// Returns true if all replicas are alive and complete. One that failed may have sent a write to only some others.
fn is_stable(view: &View, partition: Partition) -> bool {
    let route = view.route(partition);
    route.holders == route.owners && route.holders.iter().all(|peer| view.is_alive(*peer))
}

/// Returns the partitions in which this node has all the writes that `peer` has coordinated so far.
pub(super) async fn delivered(router: &RouterContext, view: &View, peer: PeerIx) -> Option<PartitionSet> {
    let call = Call::ask(&Ask::Delivered(view.peer(view.me)?.member.id.as_str()));
    let payload = router.call(peer, call).await.ok()?;
    let Some(Answer::Partitions(bits)) = frame::decode_answer(&payload) else { return None };
    Some(PartitionSet::from_bytes(bits.try_into().ok()?))
}
