//! Finds a group's leader and sends it calls. A retry keeps its ID, so the call is applied once.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::Addr;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::state::{Groups, Input, Respond};
use crate::actors::replication::{LinkError, PeerError, Replication, call_peer};
use crate::actors::runtime::wait::Backoff;
use crate::base::error::{Applied, FROZEN, Kind, OwnedError, Reason, RequestError};
use crate::base::feature::Feature;
use crate::base::id::{NodeId, RequestId};
use crate::base::mutex::lock;
use crate::base::vec_map::VecMap;
use crate::cluster::raft::TICK;
use crate::cluster::raft::placement::wanted_nodes;
use crate::commands::eval::without_sources;
use crate::protocol::keyspace::GroupId;
use crate::protocol::native::{Answer, decode_payload, frame};
use crate::protocol::shared;
use crate::protocol::strong::call::{Call, EncodedReplies, GroupRequest, GroupResponse, Task};

/// The delay between attempts grows by one step each time.
const RETRY_STEP: Duration = Duration::from_millis(2);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(25);
/// No attempt starts this close to the deadline, where a timeout would leave its outcome unknown.
const ATTEMPT_MIN: Duration = Duration::from_millis(250);
/// One to the leader, and one from there to its followers.
const ATTEMPT_ROUND_TRIPS: u64 = 2;

impl Groups {
    /// Sends a request to this node's replica.
    pub(crate) async fn ask_local(&self, group: GroupId, request: Arc<GroupRequest>) -> GroupResponse {
        if matches!(*request, GroupRequest::Status) && self.lacks_replica(group) {
            return GroupResponse::NoReplica;
        }
        self.post_request(group, request, Input::Request).await
    }

    async fn post_request(
        &self,
        group: GroupId,
        request: Arc<GroupRequest>,
        input: fn(Arc<GroupRequest>, Respond) -> Input,
    ) -> GroupResponse {
        let (respond, response) = oneshot::channel();
        if !self.post(group, input(request, respond)) {
            return GroupResponse::Refused(None);
        }
        response.await.unwrap_or(GroupResponse::Unknown)
    }

    fn lacks_replica(&self, group: GroupId) -> bool {
        self.files.is_none()
            || self.running.has_started.load(Ordering::Acquire) && !self.running.mailboxes.load().contains_key(&group)
    }

    /// Sends a request to one node's replica. The caller sets the deadline.
    pub(crate) async fn ask(&self, node: &NodeId, group: GroupId, request: &Arc<GroupRequest>) -> GroupResponse {
        let links = &self.local.replications;
        self.ask_through(&links[group.spread(links.len())], node, group, request).await
    }

    pub(super) async fn ask_through(
        &self,
        links: &Addr<Replication>,
        node: &NodeId,
        group: GroupId,
        request: &Arc<GroupRequest>,
    ) -> GroupResponse {
        if *node == self.node {
            return self.ask_local(group, request.clone()).await;
        }

        let Some(peer) = self.view.load().find(node).map(|(peer, _)| peer) else { return GroupResponse::Refused(None) };
        // The leader recognizes an attempt that arrives after its retry, so the call may fail as soon as the link is
        // silent.
        let call = frame::Call::group(&(group, &**request), &request.large_values()).begun_before(Some(Duration::ZERO));

        let is_overloaded = |line: &str| RequestError::parse(line.as_bytes()).reason == Reason::Overloaded;
        match call_peer(links, peer, call).await {
            Ok(answer) => match frame::decode_answer(&answer) {
                Some(Answer::Reply(reply)) => {
                    shared::within(&answer, || decode_payload(reply).unwrap_or(GroupResponse::Unknown))
                }
                Some(Answer::Failed(line)) if is_overloaded(line) => GroupResponse::Refused(None),
                _ => GroupResponse::Unknown,
            },
            Err(PeerError::Link(LinkError::Unreachable | LinkError::Busy)) => GroupResponse::Refused(None),
            Err(_) => GroupResponse::Unknown,
        }
    }

    /// Starts a new group and waits until it has all its voters. Call it at most once per group, with a deadline.
    pub(crate) async fn bootstrap(&self, group: GroupId) {
        let wanted = || wanted_nodes(&self.view.load(), group);
        let mut first_voter = wanted().into_iter().next();
        let mut request = Arc::new(if first_voter.is_some() { GroupRequest::Bootstrap } else { GroupRequest::Status });

        loop {
            let nodes = match &first_voter {
                Some(first_voter) => vec![first_voter.clone()],
                None => wanted(),
            };
            for node in nodes {
                match self.ask(&node, group, &request).await {
                    GroupResponse::Status(status) if status.is_placed => return,
                    GroupResponse::Refused(_) => {}
                    _ => {
                        // The group may have started, so from now on only its status is requested.
                        first_voter = None;
                        request = Arc::new(GroupRequest::Status);
                    }
                }
            }
            sleep(TICK).await;
        }
    }
}

/// One router's session with all groups.
pub(crate) struct GroupClient {
    pub(crate) groups: Arc<Groups>,
    links: Addr<Replication>,
    router: u64,
    sequence: Cell<u64>,
    unfinished: RefCell<BTreeSet<(GroupId, u64)>>,
    leaders: RefCell<VecMap<GroupId, NodeId>>,
}

pub(crate) enum CallError {
    Failed(OwnedError),
    /// Nothing was applied, and the rules no longer assign all operations to the group.
    Moved,
}

/// Marks a call as finished when it ends or is cancelled.
struct Unfinished<'a> {
    client: &'a GroupClient,
    group: GroupId,
    sequence: u64,
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        self.client.unfinished.borrow_mut().remove(&(self.group, self.sequence));
    }
}

impl GroupClient {
    /// `router` must be unique among all routers and incarnations.
    pub(crate) fn new(groups: Arc<Groups>, links: Addr<Replication>, router: u64) -> Self {
        Self {
            groups,
            links,
            router,
            sequence: Cell::new(0),
            unfinished: RefCell::default(),
            leaders: RefCell::default(),
        }
    }

    fn begin_call(&self, group: GroupId) -> (RequestId, Unfinished<'_>) {
        let sequence = self.sequence.replace(self.sequence.get() + 1);
        self.unfinished.borrow_mut().insert((group, sequence));
        (RequestId { router: self.router, sequence }, Unfinished { client: self, group, sequence })
    }

    /// Runs a read on this node's replica of the main shard. Returns `None` if it must go to the leader.
    pub(crate) async fn read_here(
        &self,
        group: GroupId,
        task: &Task,
        deadline: Instant,
    ) -> Option<Result<EncodedReplies, OwnedError>> {
        if !task.may_run_on_follower() || !self.groups.view.load().keyspaces.is_main_shard(group) {
            return None;
        }

        let (id, _unfinished) = self.begin_call(group);
        let request = Arc::new(GroupRequest::Call(Call::new(id, task.clone())));
        match self.groups.clock.timeout_at(deadline, self.groups.post_request(group, request, Input::Read)).await {
            Ok(GroupResponse::Replies(replies)) => Some(Ok(replies)),
            Ok(GroupResponse::Failed(line)) => Some(Err(OwnedError::decode(line.into()))),
            _ => None,
        }
    }

    /// Runs a task on the group's leader. The error says whether the task was applied.
    pub(crate) async fn call(
        &self,
        group: GroupId,
        task: Task,
        deadline: Instant,
    ) -> Result<EncodedReplies, OwnedError> {
        self.try_call(group, task, deadline).await.map_err(|error| match error {
            CallError::Failed(error) => error,
            CallError::Moved => Kind::Timeout.not_applied("a keyspace was created or dropped").into(),
        })
    }

    /// Like [`Self::call`], but says if the operations must be routed again.
    pub(crate) async fn try_call(
        &self,
        group: GroupId,
        task: Task,
        deadline: Instant,
    ) -> Result<EncodedReplies, CallError> {
        let (id, _unfinished) = self.begin_call(group);
        let writes = task.writes();
        // This router retries no call below its oldest unfinished one, so the group may free their replies.
        let finished_below =
            self.unfinished.borrow().range((group, 0)..).next().map_or(id.sequence, |(_, first)| *first);
        // A leader in this process leaves the replies here instead of in its log. A retry then gets empty ones.
        let local_replies = (writes && matches!(task, Task::Ops { .. })).then(Arc::<Mutex<EncodedReplies>>::default);
        let call = Call { finished_below, kept_replies: local_replies.clone(), ..Call::new(id, task) };
        let mut request = Arc::new(GroupRequest::Call(call));

        let mut applied = Applied::No;
        let mut next = self.leaders.borrow().get(&group).cloned();
        let mut untried = Vec::new();
        // Scripts are sent as hashes until a member asks for their source code.
        let mut omits_sources = true;
        let mut backoff = Backoff::until_deadline(|retries| RETRY_DELAY_MAX.min(RETRY_STEP * retries));
        for attempt in 0.. {
            if attempt > 0 && self.has_moved(group, &request) {
                return Err(CallError::Moved);
            }
            self.check_may_attempt(group, &request, deadline, applied)?;

            if next.is_none() && untried.is_empty() {
                untried = self.candidates(group);
            }
            let Some(node) = next.take().or_else(|| untried.pop()) else { break };

            let shortened = if omits_sources { self.without_sources(&node, &request) } else { None };
            let response = self.groups.ask_through(&self.links, &node, group, shortened.as_ref().unwrap_or(&request));
            match self.groups.clock.timeout_at(deadline, response).await {
                Ok(GroupResponse::Replies(replies)) => {
                    self.leaders.borrow_mut().insert(group, node);
                    return Ok(match local_replies {
                        Some(local_replies) if replies.is_empty() => lock(&local_replies).clone(),
                        _ => replies,
                    });
                }
                Ok(GroupResponse::Failed(line)) => return Err(CallError::Failed(OwnedError::decode(line.into()))),
                Ok(GroupResponse::Refused(leader)) => next = leader.filter(|leader| *leader != node),
                Ok(GroupResponse::NeedsSources) => {
                    next = Some(node);
                    omits_sources = false;
                }
                // The response was lost or has timed out, so the write may have been applied.
                _ if writes => {
                    applied = Applied::Unknown;
                    if let GroupRequest::Call(call) = Arc::make_mut(&mut request) {
                        call.is_retry = true;
                    }
                }
                _ => {}
            }

            let is_near_deadline =
                self.groups.clock.is_due_within(deadline, self.groups.clock.allow(ATTEMPT_MIN, ATTEMPT_ROUND_TRIPS));
            if is_near_deadline || !backoff.wait().await {
                break;
            }
        }

        let reason = if self.groups.view.load().keyspaces.is_main_shard(group) {
            "the cluster has no leader that can reach a majority"
        } else {
            "no leader of the strong keyspace can reach a majority"
        };
        Err(CallError::Failed(Kind::NoQuorum.error(reason).with_outcome(applied).into()))
    }

    /// Returns true if a key no longer belongs to the group, and no attempt can have been applied.
    fn has_moved(&self, group: GroupId, request: &GroupRequest) -> bool {
        let GroupRequest::Call(Call { task: Task::Ops { ops, .. }, is_retry: false, .. }) = request else {
            return false;
        };
        ops.iter().any(|op| self.groups.view.load().keyspaces.group_of(&op.key) != Some(group))
    }

    /// Fails if the keyspace is gone, or this node was frozen during the request. `applied` is the outcome so far.
    fn check_may_attempt(
        &self,
        group: GroupId,
        request: &GroupRequest,
        deadline: Instant,
        applied: Applied,
    ) -> Result<(), CallError> {
        if self.groups.view.load().keyspaces.is_dropped(group.keyspace) {
            let error = Kind::NoQuorum.error("the keyspace was dropped").with_outcome(applied);
            return Err(CallError::Failed(error.into()));
        }

        if matches!(request, GroupRequest::Call(Call { task: Task::Ops { .. }, .. }))
            && self.groups.clock.was_frozen_during(deadline, self.groups.clock.monotonic())
            && self.groups.view.load().is_replicated()
        {
            return Err(CallError::Failed(FROZEN.with_outcome(applied).into()));
        }
        Ok(())
    }

    /// The request with only the hashes of its scripts, if it has any and goes to a member that keeps their sources.
    fn without_sources(&self, node: &NodeId, request: &GroupRequest) -> Option<Arc<GroupRequest>> {
        let GroupRequest::Call(call @ Call { task: Task::Ops { ops, is_transaction, wire }, .. }) = request else {
            return None;
        };
        if *node == self.groups.node || !self.groups.view.load().supports(Feature::StrongMode) {
            return None;
        }

        let ops = without_sources(ops)?;
        let task = Task::Ops { ops, is_transaction: *is_transaction, wire: *wire };
        Some(Arc::new(GroupRequest::Call(Call { task, kept_replies: None, ..*call })))
    }

    /// The nodes to ask, most likely last. The group may still be on nodes that the ring no longer chooses; those that
    /// it chooses soon learn the leader, so one other node per round is enough.
    fn candidates(&self, group: GroupId) -> Vec<NodeId> {
        let view = self.groups.view.load();
        let is_alive = |node: &NodeId| view.find(node).is_some_and(|(peer, _)| view.is_alive(peer));
        let (mut nodes, mut down): (Vec<_>, Vec<_>) = wanted_nodes(&view, group).into_iter().partition(is_alive);
        nodes.append(&mut down);

        let others: Vec<_> =
            view.peers().filter(|(ix, peer)| view.may_answer(*ix) && !nodes.contains(&peer.member.id)).collect();
        let round = self.sequence.replace(self.sequence.get() + 1) as usize;
        if let Some((_, peer)) = others.get(round % others.len().max(1)) {
            nodes.push(peer.member.id.clone());
        }

        nodes.reverse();
        nodes
    }
}
