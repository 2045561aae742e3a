//! Both sides of the poll by which a node learns which writes it missed while it was paused or cut off. Until it has
//! them it is in *standby*: it forwards requests instead of coordinating them. The rules are in `cluster::sync::catch_up`.

use std::time::Duration;

use actix::prelude::*;

use super::SyncActor;
use super::client::RepairClient;
use crate::actors::replication::Drain;
use crate::actors::runtime::task::join_all;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::sync::Backlog;
use crate::cluster::view::{PeerIx, View};
use crate::protocol::native::{Answer, Ask, frame};

/// How long a reply waits for the asker to acknowledge queued writes.
const DRAIN_MAX: Duration = Duration::from_millis(250);

/// Time for a cache in standby to hear from all replicas and decide what to resynchronise.
const REPAIR_DELAY: Duration = Duration::from_secs(1);

/// Asks which writes a peer has missed.
#[derive(Message)]
#[rtype(result = "Backlog")]
pub(crate) struct AskBacklog(pub(crate) PeerIx);

impl SyncActor {
    /// How long repair must still wait. A returning cache may evict hot keys, and an early repair would make the other
    /// replicas drop those keys too (see `storage::repair::horizon`).
    pub(super) fn repair_delay(&self) -> Option<Duration> {
        self.view.standby.current().filter(|_| self.is_cache())?;
        REPAIR_DELAY
            .checked_sub(self.standby_since.map_or(Duration::ZERO, |since| self.clock.uptime().saturating_sub(since)))
    }

    /// Polls the other replicas if this node is in standby.
    pub(super) fn catch_up(&mut self, ctx: &mut Context<Self>) {
        // A suspended machine sees no gap in its monotonic clock, only the correction that follows.
        if std::mem::replace(&mut self.clock_moved_ms, self.clock.moved_ms()) != self.clock_moved_ms {
            self.view.standby.begin();
        }

        let Some(standby) = self.view.standby.current() else {
            self.standby_since = None;
            return;
        };
        self.standby_since.get_or_insert(self.clock.uptime());

        for peer in self.planner.polls(&self.view, standby) {
            let client = RepairClient::new(peer, self.replication.clone(), self.counters.clone());
            let view = self.view.clone();
            let reply = async move { poll(&client, &view).await };
            ctx.spawn(reply.into_actor(self).map(move |backlog, sync, ctx| {
                let now = sync.clock.unix_ms();
                sync.planner.polled(standby, peer, backlog, now);
                if sync.is_cache() {
                    sync.planner.resynchronise_missed(&sync.view);
                    sync.run_planner(ctx);
                }
                sync.planner.update_standby(&sync.view, now);
            }));
        }

        // The ring actor starts a standby just before it publishes the view with the reconnected member, so a standby
        // without sources must last until the next tick.
        if self.last_standby.replace(standby) == Some(standby) {
            self.planner.update_standby(&self.view, self.clock.unix_ms());
        }
    }
}

async fn poll(client: &RepairClient, view: &View) -> Option<Backlog> {
    let payload = client.ask(&Ask::Backlog(view.peer(view.me)?.member.id.as_str())).await.ok()?;
    let Answer::Backlog { missed, drained, behind } = frame::decode_answer(&payload)? else { return None };
    Some(Backlog { missed: PartitionSet::from_bytes(missed.try_into().ok()?), drained, behind })
}

handlers!(
    fn handle(self: &mut SyncActor, AskBacklog(peer): AskBacklog) -> ResponseActFuture<Self, Backlog> {
        let drain = || Drain { peers: [peer].into(), timeout: self.clock.allow(DRAIN_MAX, 2) };
        let shards = join_all(self.local.replications.iter().map(|sender| sender.send(drain())));
        Box::pin(shards.into_actor(self).map(move |shards, sync, _| {
            let drained = shards.into_iter().all(|peers| peers.is_ok_and(|peers| peers.contains(&peer)));
            sync.planner.backlog_of(&sync.view, peer, drained)
        }))
    }
);
