//! Answers reads under a lease on the task of their connection, if the leader runs on the same thread. Any read that
//! this declines joins a batch instead. See ADR 0051.
//!
//! A *lease* is a short time for which a majority has promised to elect no other leader (`cluster/raft/reads.rs`).

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use super::state::{Group, Groups};
use crate::base::feature::Feature;
use crate::base::op::Op;
use crate::base::reply::Wire;
use crate::config::StrongReads;
use crate::protocol::keyspace::GroupId;
use crate::protocol::resp::encode::ReplyBuf;

/// A replica on this thread. The simulator runs several nodes on one thread.
struct Registered {
    node: *const Groups,
    id: GroupId,
    group: Weak<RefCell<Group>>,
}

thread_local! {
    static REPLICAS: RefCell<Vec<Registered>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn register(shared: &Rc<RefCell<Group>>) {
    let group = shared.borrow();
    REPLICAS.with_borrow_mut(|replicas| {
        replicas.retain(|replica| replica.group.strong_count() > 0);
        replicas.push(Registered { node: Arc::as_ptr(&group.groups), id: group.id, group: Rc::downgrade(shared) });
    });
}

impl Groups {
    /// Returns `None` unless the operations are reads that can be answered at once. Their keys may count as used.
    pub(crate) fn read_leased(&self, id: GroupId, ops: &[Op], wire: Wire) -> Option<ReplyBuf> {
        if self.settings.services.strong_reads != StrongReads::Lease {
            return None;
        }

        let is_wanted = |replica: &&Registered| replica.id == id && std::ptr::eq(replica.node, self);
        let group = REPLICAS.with_borrow(|replicas| replicas.iter().find(is_wanted)?.group.upgrade())?;
        group.try_borrow_mut().ok()?.read_leased(ops, wire)
    }
}

impl Group {
    fn read_leased(&mut self, ops: &[Op], wire: Wire) -> Option<ReplyBuf> {
        // An idle replica must be woken through its inbox, so that its event loop resets the timer. Uncommitted changes
        // may still be undone, so a read that could see them must wait for their commit in a batch.
        if self.machine.is_busy() || self.is_stopped || self.replica.is_idle() || !self.replica.has_only_committed() {
            return None;
        }

        let now = self.groups.clock.unix_ms();
        // Nothing can change the data between this check and the reads, so they take effect here.
        let has_lease = self.machine.may_read_committed(ops) && self.use_lease();
        // `use_lease` may have queued a renewal, and no step of the event loop follows this read.
        self.send_messages();
        if !has_lease {
            return None;
        }

        debug_assert!(self.calls.executing.is_empty(), "a leased read must not see an open batch");
        // The replica is already awake. This counts the read as activity, which keeps it from becoming idle.
        self.replica.wake();
        self.prepare_reads();
        let replies = self.machine.read_committed(ops, wire, now);
        self.release_read_events();
        replies
    }

    /// Returns true if no other replica can have become the leader. Renews the lease when that is due.
    pub(super) fn use_lease(&mut self) -> bool {
        let uses_leases = self.groups.settings.services.strong_reads == StrongReads::Lease
            && self.groups.view.load().supports(Feature::StrongReads);
        if !uses_leases {
            return false;
        }
        self.replica.use_lease(self.groups.clock.lease_us())
    }
}
