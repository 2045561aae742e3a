//! Lets the leader of the main shard tell the cluster who leads and who votes.

use std::sync::Arc;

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

    /// Makes an idle group check that its leader is alive.
    pub(crate) fn wake(&self, group: GroupId) {
        self.post(group, Input::Visit(Box::new(|group| group.replica.wake())));
    }
}

impl Group {
    pub(super) fn announce_roles(&mut self) {
        let version = self.replica.roles_version();
        if self.is_main_shard
            && self.replica.is_serving()
            && std::mem::replace(&mut self.announced_roles, version) != version
        {
            self.groups.running.unannounced_roles.store(Some(Arc::new((self.id, self.replica.roles()))));
            self.groups.running.roles_changed.notify_one();
        }
    }
}
