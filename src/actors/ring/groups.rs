//! Keeps membership changes from harming the Raft groups of strong keyspaces.

use std::sync::Arc;

use actix::{ActorFutureExt, AsyncContext, Context, Message, WrapFuture};
use futures_util::future::LocalBoxFuture;

use super::RingActor;
use crate::base::id::NodeId;
use crate::cluster::membership::{Member, MemberState};

/// What the ring needs to know about the groups.
pub(crate) trait GroupChecks: Send + Sync {
    fn hosts_replicas(&self) -> bool;
    /// Whether every group of the cluster has a majority, and as many voters without this member.
    fn can_forget(self: Arc<Self>, node: NodeId) -> LocalBoxFuture<'static, bool>;
}

#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct SetGroupChecks(pub(crate) Arc<dyn GroupChecks>);

handlers!(
    fn handle(self: &mut RingActor, SetGroupChecks(checks): SetGroupChecks) {
        self.groups = Some(checks);
    }
);

impl RingActor {
    pub(super) fn hosts_replicas(&self) -> bool {
        self.groups.as_ref().is_some_and(|groups| groups.hosts_replicas())
    }

    /// Fails if no other member could take over this node's replicas.
    pub(super) fn check_replicas_can_move(&self) -> Result<(), String> {
        let can_host = |member: &Member| member.durable && member.weight > 0 && member.state == MemberState::Joined;
        if self.hosts_replicas() && !self.view.load().others().any(|(_, peer)| can_host(&peer.member)) {
            return Err("no other member with --data-dir can take over this node's strong keyspaces".into());
        }
        Ok(())
    }

    /// Forgets a member that has been down too long, unless a group may need its vote.
    pub(super) fn forget_unless_needed(&mut self, member: &Member, ctx: &mut Context<Self>) {
        let has_groups = self.view.load().keyspaces.groups().next().is_some();
        let may_be_voter = has_groups && member.durable;
        if may_be_voter && let Some(groups) = self.groups.clone() {
            let id = member.id.clone();
            let incarnation = member.incarnation;
            let check = groups.can_forget(id.clone()).into_actor(self);
            ctx.spawn(check.map(move |is_safe, ring, _| ring.finish_group_check(&id, incarnation, is_safe)));
        } else {
            self.forget_absent(&member.id);
        }
    }

    fn finish_group_check(&mut self, id: &NodeId, incarnation: u64, is_safe: bool) {
        // The member may have returned or restarted during the check.
        let view = self.view.load_full();
        let is_still_down =
            view.find(id).is_some_and(|(index, peer)| !view.is_alive(index) && peer.member.incarnation == incarnation);
        if !is_still_down {
            return;
        }

        if is_safe {
            self.forget_absent(id);
            return;
        }

        let is_first_warning = self.warned_not_forgotten.insert((id.clone(), incarnation));
        if is_first_warning {
            tracing::warn!(node = %id, "not forgotten: a Raft group has no majority, or no node to replace this voter");
        }
    }

    fn forget_absent(&mut self, id: &NodeId) {
        tracing::warn!(node = %id, "member forgotten: down for too long");
        if self.membership.forget(id).is_err() {
            tracing::error!(node = %id, "failed to forget member");
        }

        self.absences.forget(id);
        self.warned_not_forgotten.retain(|(known, _)| known != id);
        self.rebuild_ring();
        self.publish();
    }
}
