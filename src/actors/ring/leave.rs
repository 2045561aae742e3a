//! Maintains this node's member record: rejoining, changing weight or zone, and leaving. `cluster::leave` decides
//! whether the node may leave, and `cluster::sync` when its data has moved.
//!
//! A departure is announced to `PULLS_MAX` members at a time, within `ANNOUNCE_TIMEOUT`.

use std::cell::Cell;
use std::time::Duration;

use actix::prelude::*;
use futures_util::StreamExt;

use super::{PULLS_MAX, RingActor, exchange};
use crate::actors::runtime::blob_state::BlobState;
use crate::actors::runtime::task::spawn;
use crate::cluster::leave::{has_successor, may_give_up_share, may_leave};
use crate::cluster::membership::{Member, MemberState};
use crate::cluster::plan::Share;
use crate::cluster::rules::RuleTable;
use crate::config::{ConfigError, TOKENS_PER_MEMBER_MAX};
use crate::protocol::native::encode_payload;

/// Timeout for announcing the departure. Members that miss it learn of it from the others.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Round trips by which `ANNOUNCE_TIMEOUT` grows between distant sites.
const ANNOUNCE_ROUND_TRIPS: u64 = 8;
/// Retry delay if the announcement reached no member. The cluster would otherwise wait for this node.
const ANNOUNCE_RETRY: Duration = Duration::from_millis(500);

/// Transfers this node's data and then leaves the cluster.
#[derive(Message, Debug)]
#[rtype(result = "Result<(), String>")]
pub struct Leave;

/// Cancels a leave in progress.
#[derive(Message, Debug)]
#[rtype(result = "Result<(), String>")]
pub struct Stay;

/// Completes a leave after all data has been transferred.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct Depart;

/// The number of members that received the departure announcement.
#[derive(Message, Debug)]
#[rtype(result = "()")]
struct DepartureAnnounced(usize);

/// Changes this node's weight or zone until the process exits.
#[derive(Message, Debug, Clone)]
#[rtype(result = "Result<(), String>")]
pub struct Reshare(pub Share);

/// Makes a leave wait until this node has handed over its blob chunks.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct SetBlobState(pub(crate) std::sync::Arc<BlobState>);

handlers!(
    fn handle(self: &mut RingActor, SetBlobState(state): SetBlobState) {
        self.blobs = Some(state);
    }
);

/// The progress of a leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaveState {
    /// No leave is requested.
    Stay,
    /// Data is being transferred.
    Leave,
    /// The node has left and must not rejoin.
    Gone,
}

impl RingActor {
    /// Restores this node's joined or leaving state if a merge overwrote it.
    pub(super) fn restore_own_record(&mut self) {
        if self.leave_state == LeaveState::Leave && !has_successor(&self.membership, &self.config.me.id) {
            self.leave_state = LeaveState::Stay;
            tracing::warn!("leave cancelled: no other member can take over this node's data");
        }

        let state = match self.leave_state {
            LeaveState::Stay => MemberState::Joined,
            LeaveState::Leave => MemberState::Leaving,
            LeaveState::Gone => return,
        };
        let own_record = self.membership.member(&self.config.me.id);
        let is_intact =
            own_record.is_some_and(|record| record.state == state && record.incarnation == self.config.me.incarnation);
        if is_intact {
            return;
        }

        let was_forgotten = own_record.is_some_and(Member::is_tombstone);
        if was_forgotten {
            self.times_forgotten += 1;
        }

        match self.membership.join(self.config.me.clone()) {
            Ok(true) => tracing::info!("joined the ring again"),
            Ok(false) => {}
            Err(error) => {
                tracing::error!(%error, "cannot rejoin the ring");
                return;
            }
        }
        if self.leave_state == LeaveState::Leave {
            // Joining reset the state, so mark the node as leaving again.
            let _ = self.membership.leave(&self.config.me.id);
        }
    }

    /// Tells every other member that this node is gone.
    fn announce_departure(&mut self, ctx: &mut Context<Self>) {
        let others: Vec<_> = self.view.load().others().filter_map(|(_, peer)| peer.address).collect();
        let timeout = self.config.clock.allow(ANNOUNCE_TIMEOUT, ANNOUNCE_ROUND_TRIPS);
        let dialer = self.dialer.clone();
        let ours = encode_payload(&self.membership);
        let ring = ctx.address();
        let features = self.features.clone();

        spawn(async move {
            // Counted outside the stream, so that the count survives a timeout.
            let notified = Cell::new(0);
            let announcements = others.into_iter().map(async |to| {
                if exchange::exchange(&dialer, to, &ours, &features, &RuleTable::default()).await.is_ok() {
                    notified.update(|notified| notified + 1);
                }
            });

            let announcements = futures_util::stream::iter(announcements).buffer_unordered(PULLS_MAX).collect::<()>();
            let _ = tokio::time::timeout(timeout, announcements).await;
            ring.do_send(DepartureAnnounced(notified.get()));
        });
    }
}

handlers!(
    fn handle(self: &mut RingActor, _: Leave) -> Result<(), String> {
        if self.leave_state != LeaveState::Stay {
            return Ok(());
        }

        let id = &self.config.me.id;
        may_leave(&self.view.load(), &self.membership, id).map_err(|reason| reason.to_string())?;
        self.check_replicas_can_move()?;

        self.membership.leave(id).map_err(|refused| refused.to_string())?;
        self.leave_state = LeaveState::Leave;
        tracing::info!("leaving: transferring data to other members");
        self.rebuild_ring();
        self.publish();
        Ok(())
    }

    fn handle(self: &mut RingActor, _: Stay) -> Result<(), String> {
        match self.leave_state {
            LeaveState::Stay => return Ok(()),
            LeaveState::Leave => self.leave_state = LeaveState::Stay,
            LeaveState::Gone => return Err("the node has left".into()),
        }

        tracing::info!("leave cancelled on request");
        self.restore_own_record();
        self.rebuild_ring();
        self.publish();
        Ok(())
    }

    fn handle(self: &mut RingActor, Reshare(share): Reshare) -> Result<(), String> {
        if self.leave_state != LeaveState::Stay {
            return Err("the node is leaving".into());
        }

        let mut me = self.config.me.clone();
        share.apply(&mut me);
        if u64::from(me.vnodes) * u64::from(me.weight) > TOKENS_PER_MEMBER_MAX {
            return Err(ConfigError::TooManyTokens { vnodes: me.vnodes, weight: me.weight }.to_string());
        }
        if me.weight == 0 && self.config.me.weight > 0 {
            may_give_up_share(&self.view.load(), &self.membership, &me.id).map_err(|reason| reason.to_string())?;
            self.check_replicas_can_move()?;
        }

        let changed = self.membership.join(me.clone()).map_err(|refused| refused.to_string())?;
        self.config.me = me;
        if changed {
            let Member { weight, zone, .. } = &self.config.me;
            tracing::info!(weight, zone, "weight or zone changed");
            self.rebuild_ring();
            self.publish();
        }
        Ok(())
    }

    fn handle(self: &mut RingActor, _: Depart, ctx: &mut Context<Self>) {
        let id = &self.config.me.id;
        let has_partitions = self.membership.member(id).is_some_and(|me| !me.held_now().is_empty());
        let has_chunks = self.blobs.as_ref().is_some_and(|blobs| !blobs.chunks.is_empty());
        if self.leave_state != LeaveState::Leave || has_partitions || has_chunks || self.hosts_replicas() {
            // The leave was cancelled, or the node still has data.
            return;
        }

        if let Err(error) = self.membership.left(id) {
            tracing::error!(%error, "cannot leave");
            return;
        }
        self.leave_state = LeaveState::Gone;
        self.rebuild_ring();
        self.publish();
        self.announce_departure(ctx);
    }

    fn handle(self: &mut RingActor, DepartureAnnounced(notified): DepartureAnnounced, ctx: &mut Context<Self>) {
        if notified == 0 && self.view.load().others().next().is_some() {
            ctx.run_later(ANNOUNCE_RETRY, Self::announce_departure);
            return;
        }

        tracing::info!(told = notified, "left");
        self.config.departed.notify_one();
    }
);
