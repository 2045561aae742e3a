//! Holds the node in standby while its disk is stalled, full or failed.

use super::SyncActor;
use crate::actors::store::DiskStalled;
use crate::disk::Room;

impl SyncActor {
    /// Returns true if the disk stores the writes of other replicas.
    pub(super) fn can_persist(&self) -> bool {
        self.disk.as_ref().is_none_or(|disk| !disk.is_failed() && disk.space().room() < Room::Critical)
    }

    /// Runs on every tick.
    pub(super) fn watch_disk(&mut self) {
        let Some(disk) = &self.disk else { return };
        let is_stalled = self.watchdog.tick(disk);
        let is_full = disk.space().room() >= Room::Full;
        let is_held = is_stalled || is_full || disk.is_failed();
        self.view.standby.set_current(is_full && !is_stalled && self.can_persist());
        match (self.view.standby.set_held(is_held), is_held) {
            (true, true) => {
                let state = if is_stalled { "stalled" } else { "full or failed" };
                tracing::warn!("disk {state}; other replicas coordinate this node's keys where possible");
            }
            (true, false) => tracing::info!("disk recovered"),
            (false, _) => {}
        }
        if disk.is_stalled() {
            for store in &self.local.stores {
                store.do_send(DiskStalled);
            }
        }
    }
}
