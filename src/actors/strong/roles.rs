//! Lets the leader of the main shard tell the cluster who leads and who votes, and notices when there is none.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::state::{Group, Groups, Input};
use crate::protocol::keyspace::{GroupId, Roles};

impl Groups {
    /// Waits until this node becomes the leader, or changes the voters. Safe to cancel.
    pub(crate) async fn next_roles(&self) -> (GroupId, Roles) {
        loop {
            if let Some(next) = self.running.unannounced_roles.swap(None) {
                return Arc::unwrap_or_clone(next);
            }
            self.running.roles_changed.notified().await;
        }
    }

    /// Returns true if this node votes in the main shard, and has known no leader of it for the failure timeout.
    pub(crate) fn lacks_leader(&self) -> bool {
        let since = Duration::from_millis(self.running.leaderless_since_ms.load(Relaxed));
        !since.is_zero() && self.clock.uptime() >= since + self.settings.failure_timeout
    }

    /// Makes an idle group check that its leader is alive.
    pub(crate) fn wake(&self, group: GroupId) {
        self.post(group, Input::Visit(Box::new(|group| group.replica.wake())));
    }
}

impl Group {
    pub(super) fn note_if_leaderless(&self, uptime: Duration) {
        if self.replica.leader().is_some() || !self.replica.members().is_voter(self.replica.id()) {
            self.set_leaderless_since(None);
        } else if self.groups.running.leaderless_since_ms.load(Relaxed) == 0 {
            self.set_leaderless_since(Some(uptime.as_millis() as u64));
        }
    }

    pub(super) fn set_leaderless_since(&self, uptime_ms: Option<u64>) {
        if self.is_main_shard {
            self.groups.running.leaderless_since_ms.store(uptime_ms.unwrap_or(0), Relaxed);
        }
    }

    pub(super) fn announce_roles(&mut self) {
        let version = self.replica.roles_version();
        if self.is_main_shard && self.replica.is_serving() && self.announced_roles != version {
            self.announced_roles = version;
            self.groups.running.unannounced_roles.store(Some(Arc::new((self.id, self.replica.roles()))));
            self.groups.running.roles_changed.notify_one();
        }
    }
}
