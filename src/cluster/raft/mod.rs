//! One replica of a Raft group. The `raft` crate provides the consensus algorithm; this module connects it to the ring,
//! the disk and the peer links, without doing I/O itself. See ADR 0030.
//!
//! The leader runs commands before it logs their effects, so its data can be ahead of the commit index:
//!
//! - An entry is *executed* once its effects are in the data. Until it commits, it may be undone (`rewind.rs`).
//! - An entry is *applied* once it has committed, and its effects are in the data or queued as an [`Update`].
//! - An *epoch* begins with each forced recovery of the group. A replica of an earlier one is *fenced*: it neither
//!   serves nor votes (`recovery.rs`).

mod comparison;
mod election;
mod lineage;
mod log;
mod members;
pub(crate) mod placement;
mod reads;
mod receive;
mod recovery;
mod rewind;
pub(crate) mod survey;
#[cfg(test)]
mod tests;
mod timer;
mod trust;
mod writes;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};
use raft::{Config, RawNode, StateRole};

use self::comparison::Comparisons;
use self::election::Election;
pub(crate) use self::log::Log;
use self::log::Position;
use self::placement::Placement;
use self::reads::Leases;
pub(crate) use self::receive::SnapshotOffer;
use self::trust::Trust;
pub(crate) use self::trust::{Doubt, SetAsideCause};
use self::writes::Writes;
use crate::base::id::NodeId;
use crate::base::vec_map::VecMap;
use crate::protocol::keyspace::{Epoch, ReplicaId};
use crate::protocol::strong::call::{MemberStatus, ReplicaStatus};
use crate::protocol::strong::log::{Checkpoint, HardState, LogEntry, Members};
use crate::protocol::strong::message::{Body, Envelope, RaftMessage};

pub(crate) const TICK: Duration = Duration::from_millis(50);
/// A leader that hears from no majority for this long steps down. Elections start slightly later.
const ELECTION_TICKS: u64 = 10;
const HEARTBEAT_TICKS: usize = 2;
/// The bytes of entries in one message, and the unacknowledged messages per follower.
const MESSAGE_BYTES_TARGET: u64 = 1 << 20;
const INFLIGHT_MESSAGES_MAX: usize = 32;

/// Why a replica cannot continue with its state in memory.
#[derive(Debug)]
pub(crate) enum Reset {
    /// Its data has changes that it cannot undo, and must be reloaded from disk.
    Reload,
    /// It must replace its files with the downloaded snapshot. With a cause, it keeps the old ones.
    Install(HardState, Option<SetAsideCause>),
    /// It is no longer a member. With a cause, it sets its files aside.
    Removed(Option<SetAsideCause>),
    /// The group was recovered from another replica.
    Superseded,
}

/// A change that brings the data up to date with the log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Update {
    /// Apply committed effects that this replica did not execute.
    Apply(Bytes),
    /// Undo the executed entries after this index.
    UndoAfter(u64),
    /// Pass the digest of the data, which is now at this index, to [`Replica::report_digest`].
    Digest(u64),
}

impl Update {
    pub(crate) fn bytes(&self) -> usize {
        if let Self::Apply(effects) = self { effects.len() } else { 0 }
    }
}

/// What the node's memory and disk allow a replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The memory for applied entries, and for entries that wait for the disk.
    pub(crate) log_bytes_max: usize,
    /// The same while a follower catches up. The log must outlast the transfer of a snapshot, or it needs another.
    pub(crate) catch_up_bytes_max: usize,
    /// Another voter should lead.
    pub(crate) is_disk_full: bool,
    /// A follower takes no entries.
    pub(crate) is_disk_exhausted: bool,
}

/// What a replica must allow for when it has been loaded from disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Start {
    /// A random number if the process has just started, so that the disk may have been replaced with an older copy.
    pub(crate) restart_draw: Option<u64>,
    pub(crate) was_repaired: bool,
}

/// The latest message from a node.
struct Contact {
    id: ReplicaId,
    may_lead: bool,
    /// The tick of the last message.
    heard_at: u64,
    /// The tick of the first message after a silence, or after one that declined the leadership.
    eligible_since: u64,
}

/// What must happen before the replies to a batch may be sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Barrier {
    term: u64,
    /// The entry that must be committed.
    index: u64,
    /// The number of the read request that a majority must confirm, or 0 for none.
    read: u64,
}

/// Whether the replies behind a [`Barrier`] may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BarrierState {
    Pending,
    Passed,
    /// Another leader may commit the batch or replace it, so its outcome is unknown.
    LeadershipLost,
}

/// One member of a Raft group. Fields whose names end in `_at` hold a value of `ticks`.
pub(crate) struct Replica {
    node: RawNode<Log>,
    epoch: Epoch,
    /// The highest epoch in the keyspace rule or in any message.
    latest_epoch: Epoch,
    me: NodeId,
    placement: Placement,
    contacts: VecMap<NodeId, Contact>,
    writes: Writes,
    election: Election,
    leases: Leases,
    trust: Trust,
    comparisons: Comparisons,
    limits: Limits,
    /// The messages to send, with their receivers.
    pub(crate) outbox: Vec<(NodeId, Envelope)>,

    /// The last entry that this replica executed as leader.
    executed: Position,
    /// Updates that the state machine has yet to apply, in order. Other methods treat them as applied.
    updates: VecDeque<Update>,
    update_bytes: usize,
    /// The last entry that was undone but is still in the log.
    rewound: Position,
    /// The last tick at which an entry committed, or none waited.
    committed_at: u64,
    /// A call is running on another thread, and would be lost with the leadership.
    pub(crate) is_executing: bool,

    /// The numbers of the latest request to confirm the leadership, and of the latest that a majority has answered.
    reads_started: u64,
    reads_confirmed: u64,
    /// The first voters to respond in this tick, until they make a majority with this replica.
    fastest: Vec<ReplicaId>,
    /// The last log index and `reads_started` when the tick began.
    last_index_at_tick: u64,
    reads_started_at_tick: u64,

    /// Every member has the log up to this index.
    replicated: u64,
    /// The index of the last membership change that was applied, or the index at which the replica was loaded.
    members_index: u64,
    commit_at_tick: u64,
    /// The commit index at the start of the previous half of an election timeout, and of this one.
    earlier_commits: [u64; 2],

    ticks: u64,
    active_at: u64,
    transferred_at: u64,
    is_idle: bool,
    is_stopping: bool,
}

impl Replica {
    pub(crate) fn new(me: NodeId, log: Log, placement: Placement, start: Start) -> raft::Result<Self> {
        // The replica chooses its own election timeouts. `max_election_tick` allows one that never ends.
        let config = Config {
            id: log.state.replica,
            applied: log.applied.index,
            election_tick: ELECTION_TICKS as usize,
            max_election_tick: usize::MAX,
            heartbeat_tick: HEARTBEAT_TICKS,
            max_size_per_msg: MESSAGE_BYTES_TARGET,
            max_inflight_msgs: INFLIGHT_MESSAGES_MAX,
            check_quorum: true,
            pre_vote: true,
            skip_bcast_commit: true,
            ..Config::default()
        };

        let mut replica = Self {
            epoch: log.applied.members.epoch,
            latest_epoch: log.applied.members.epoch.max(placement.epoch),
            node: RawNode::new(&config, log, &slog::Logger::root(slog::Discard, slog::o!()))?,
            me,
            placement,
            contacts: VecMap::new(),
            writes: Writes::new(config.applied),
            election: Election::new(start.restart_draw),
            leases: Leases::default(),
            trust: Trust::new(start.was_repaired),
            comparisons: Comparisons::default(),
            limits: Limits {
                log_bytes_max: usize::MAX,
                catch_up_bytes_max: usize::MAX,
                is_disk_full: false,
                is_disk_exhausted: false,
            },
            outbox: Vec::new(),
            executed: Position::default(),
            updates: VecDeque::new(),
            update_bytes: 0,
            rewound: Position::default(),
            committed_at: 0,
            is_executing: false,
            reads_started: 0,
            reads_confirmed: 0,
            fastest: Vec::new(),
            last_index_at_tick: 0,
            reads_started_at_tick: 0,
            replicated: 0,
            members_index: config.applied,
            commit_at_tick: config.applied,
            earlier_commits: [config.applied; 2],
            ticks: 0,
            active_at: 0,
            transferred_at: 0,
            is_idle: false,
            is_stopping: false,
        };

        replica.lead_if_only_voter();
        replica.broadcast(&Body::Hello);
        Ok(replica)
    }

    pub(crate) fn id(&self) -> ReplicaId {
        self.node.raft.id
    }

    pub(crate) fn term(&self) -> u64 {
        self.node.raft.term
    }

    pub(crate) fn applied(&self) -> &Checkpoint {
        &self.node.store().applied
    }

    /// The last entry whose effects are in the data. It may be uncommitted.
    pub(crate) fn executed(&self) -> u64 {
        self.executed.index.max(self.applied().index)
    }

    pub(crate) fn members(&self) -> &Members {
        &self.applied().members
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader && !self.is_fenced()
    }

    pub(crate) fn leader(&self) -> Option<&NodeId> {
        self.node_of(self.node.raft.leader_id).filter(|_| !self.is_fenced())
    }

    /// Returns true if the replica leads and its data reflects its whole log, so that it may execute calls.
    pub(crate) fn is_serving(&self) -> bool {
        self.is_leader() && self.applied().term == self.term() && self.node.raft.lead_transferee.is_none()
    }

    pub(crate) fn set_placement(&mut self, placement: Placement) {
        if self.placement != placement {
            self.contacts.retain(|node, _| placement.alive.contains_key(node));
            self.latest_epoch = self.latest_epoch.max(placement.epoch);
            self.placement = placement;
            self.is_idle = false;
            self.active_at = self.ticks;
            // A member that has returned may not know this replica.
            self.broadcast(&Body::Hello);
        }
    }

    pub(crate) fn set_limits(&mut self, limits: Limits) {
        let was_disk_full = self.limits.is_disk_full;
        self.limits = limits;
        if was_disk_full != limits.is_disk_full {
            self.wake();
        }

        if self.node.store().bytes > limits.log_bytes_max {
            let bytes_max = if self.feeds_slowest_member() { limits.catch_up_bytes_max } else { limits.log_bytes_max };
            self.node.mut_store().trim(0, bytes_max);
        }
    }

    /// Returns true if this replica leads, and the member that is furthest behind is up and has a working disk.
    fn feeds_slowest_member(&self) -> bool {
        if !self.is_leader() {
            return false;
        }

        let slowest = self.node.raft.prs().iter().min_by_key(|(id, progress)| (progress.matched, **id));
        let Some(node) = slowest.and_then(|(id, _)| self.members().nodes.get(id)) else { return false };
        self.placement.is_alive(node) && self.contacts.get(node).is_none_or(|contact| contact.may_lead)
    }

    /// The memory of the entries that the replica holds.
    pub(crate) fn log_bytes(&self) -> usize {
        self.node.store().bytes.max(self.writes.waiting_bytes())
    }

    /// Hands leadership over, and declines it from now on.
    pub(crate) fn begin_stop(&mut self) {
        self.is_stopping = true;
        self.wake();
        self.follow_placement();
    }

    /// Proposes the effects of an executed batch. For a batch without effects, confirms leadership instead, unless
    /// `is_confirmed` is set.
    pub(crate) fn propose(&mut self, effects: Option<Vec<u8>>, is_confirmed: bool) -> Result<Barrier, Reset> {
        debug_assert!(self.is_serving(), "only a serving leader proposes");
        debug_assert!(!self.is_rewound(), "a batch ran on data that lacks proposed entries");
        self.wake();

        let mut read = 0;
        if let Some(effects) = effects {
            self.node.propose(Vec::new(), effects).map_err(|_| Reset::Reload)?;
            let index = self.node.raft.raft_log.last_index();
            debug_assert!(index > self.executed(), "a proposal must follow every executed entry");
            self.executed = Position { index, term: self.term() };
        } else if !is_confirmed {
            self.reads_started += 1;
            read = self.reads_started;
            self.node.read_index(read.to_le_bytes().into());
        }

        Ok(Barrier { term: self.term(), index: self.executed.index, read })
    }

    /// Returns true if a batch was proposed in this term, and the data has its effects.
    pub(crate) fn has_executed(&self, barrier: Barrier) -> bool {
        barrier.term == self.term() && barrier.index <= self.executed()
    }

    pub(crate) fn barrier_state(&self, barrier: Barrier) -> BarrierState {
        if !self.is_leader() || barrier.term != self.term() {
            BarrierState::LeadershipLost
        } else if barrier.index <= self.node.raft.raft_log.committed && barrier.read <= self.reads_confirmed {
            BarrierState::Passed
        } else {
            BarrierState::Pending
        }
    }

    /// Takes the changes that the data needs.
    pub(crate) fn take_updates(&mut self) -> VecDeque<Update> {
        debug_assert_eq!(
            self.update_bytes,
            self.updates.iter().map(Update::bytes).sum::<usize>(),
            "miscounted updates"
        );
        self.update_bytes = 0;
        std::mem::take(&mut self.updates)
    }

    /// Collects the library's output.
    pub(crate) fn advance(&mut self) -> Result<(), Reset> {
        self.undo_replaced_entries();
        self.report_if_elected();

        while self.node.has_ready() {
            let mut ready = self.node.ready();
            self.queue_write(&mut ready);

            for read in ready.take_read_states() {
                let number = read.request_ctx.try_into().map_or(0, u64::from_le_bytes);
                debug_assert!(number <= self.reads_started, "a read was confirmed before it started");
                self.reads_confirmed = self.reads_confirmed.max(number);
            }

            let committed = ready.take_committed_entries();
            self.node.advance_append_async(ready);
            for entry in committed.into_iter().map(LogEntry::from) {
                self.apply_committed(entry)?;
            }
            self.node.advance_apply();
            self.finish_empty_write();
        }
        Ok(())
    }

    /// Applies a membership change, or queues the entry's effects unless this replica has executed them as leader.
    fn apply_committed(&mut self, entry: LogEntry) -> Result<(), Reset> {
        debug_assert!(entry.index <= self.node.raft.raft_log.committed, "only committed entries are applied");

        if let Some(changes) = self.node.mut_store().mark_applied(&entry) {
            self.node.apply_conf_change(&members::conf_change(&changes)).map_err(|_| Reset::Reload)?;
            self.members_index = entry.index;
            if self.is_leader() && !self.node.raft.promotable() {
                // It was elected during its own removal. The library would keep it leading, and then panic.
                self.node.raft.become_follower(self.term(), raft::INVALID_ID);
            }
            // A removed voter will delete its data. If this replica forgot the commit in a power failure, it would
            // restart with the old voters, and could wait for a vote that never comes.
            self.request_sync();
        } else if entry.index > self.executed.index {
            self.update_bytes += entry.data.len();
            self.updates.push_back(Update::Apply(entry.data));
        }

        self.digest_if_requested();
        Ok(())
    }

    pub(crate) fn status(&self) -> ReplicaStatus {
        let log = &self.node.raft.raft_log;
        let members = self.members();
        let member = |(id, node): (&ReplicaId, &NodeId)| {
            let progress = self.node.raft.prs().get(*id).filter(|_| self.is_leader());
            let lag = progress.map(|progress| log.last_index().saturating_sub(progress.matched));
            MemberStatus { replica: *id, node: node.clone(), is_voter: members.is_voter(*id), lag }
        };

        ReplicaStatus {
            replica: self.id(),
            epoch: self.epoch,
            is_fenced: self.is_fenced() || self.abstains(),
            voters: members.voters.clone(),
            outgoing: members.outgoing.clone(),
            leader: self.leader().cloned(),
            term: self.term(),
            // A recovery continues from the log with the highest last term, so 0 makes it prefer every other log.
            last_term: if self.has_wrong_data() { 0 } else { log.last_term() },
            last_index: log.last_index(),
            commit_index: log.committed,
            applied_index: log.applied,
            members: members.nodes.iter().map(member).collect(),
            is_placed: self.is_placed(),
            is_idle: self.is_idle,
        }
    }

    /// Returns true if this replica serves, the members are exactly the wanted voters, and the live ones know that.
    fn is_placed(&self) -> bool {
        let members = self.members();
        let wanted = &self.placement.wanted;
        self.is_serving()
            && members.outgoing.is_empty()
            && members.nodes.len() == wanted.len()
            && wanted.iter().all(|node| self.has_voter_on(node))
            && self.all_committed(self.members_index)
    }

    fn node_of(&self, id: ReplicaId) -> Option<&NodeId> {
        let contact = || self.contacts.iter().find(|(_, contact)| contact.id == id).map(|(node, _)| node);
        self.members().nodes.get(&id).or_else(contact)
    }

    fn send(&mut self, to: NodeId, body: Body) {
        if to != self.me {
            let envelope =
                Envelope { node: self.me.clone(), from: self.id(), epoch: self.epoch, may_lead: self.may_lead(), body };
            self.outbox.push((to, envelope));
        }
    }

    fn broadcast(&mut self, body: &Body) {
        let nodes: BTreeSet<_> = self.members().nodes.values().chain(&self.placement.wanted).cloned().collect();
        for node in nodes {
            self.send(node, body.clone());
        }
    }

    fn send_raft(&mut self, mut message: Message) {
        if self.writes.awaits_sync() && message.msg_type == MessageType::MsgHeartbeatResponse {
            // The leader takes the commit index as proof that a membership change is on disk.
            message.commit = 0;
        }
        if let Some(node) = self.node_of(message.to).cloned() {
            self.send(node, Body::Raft(Box::new(RaftMessage::new(message, self.replicated))));
        }
    }
}
