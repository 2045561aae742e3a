//! Registers and wakes the clients that are blocked on a group's keys. The rules are in
//! `storage::concurrency::waiters`.
//!
//! Waits bypass Raft, so they leave an idle group idle. A wake-up need not wait for a commit, because the client's next
//! attempt does.

use super::state::{Group, Groups, Input};
use crate::actors::store::{UpdateWaits, WakeWaits};
use crate::base::hlc::UnixMs;
use crate::cluster::view::PeerIx;
use crate::protocol::keyspace::GroupId;
use crate::storage::strong::StateMachine;

impl Groups {
    pub(crate) fn update_waits(&self, group: GroupId, UpdateWaits { node, event, waits, waker }: UpdateWaits) {
        let now = self.clock.unix_ms();
        let update = move |group: &mut Group| {
            for wait in waits {
                group.machine.blocked.update(node.0, event, wait, now);
            }
            group.blocked_waker = Some(waker);
        };
        self.post(group, Input::Visit(Box::new(update)));
    }
}

impl Group {
    pub(super) fn wake_blocked(&mut self) {
        let StateMachine { blocked, store, .. } = &mut *self.machine;
        let Some(waker) = &self.blocked_waker else { return };
        if blocked.is_empty() {
            return;
        }

        let ready = blocked.take_ready(self.groups.clock.unix_ms(), |key| store.describe_collection(key));
        for (node, waits) in ready {
            waker.do_send(WakeWaits(PeerIx(node), waits));
        }
    }

    /// Followers wake clients only here, which covers a leader that has failed or does not know the waits.
    pub(super) fn sweep_blocked(&mut self, now: UnixMs) {
        self.machine.blocked.sweep(now);
        self.wake_blocked();
    }
}
