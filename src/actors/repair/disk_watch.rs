//! Holds the node in standby while its disk is stalled.

use super::SyncActor;
use crate::actors::store::DiskStalled;

impl SyncActor {
    /// Runs on every tick.
    pub(super) fn watch_disk(&mut self) {
        let Some(disk) = &self.disk else { return };
        let unreliable = self.watchdog.tick(disk);
        match (self.view.standby.set_held(unreliable), unreliable) {
            (true, true) => tracing::warn!("disk stalled; other replicas coordinate this node's keys where possible"),
            (true, false) => tracing::info!("disk recovered"),
            (false, _) => {}
        }
        if disk.is_stalled() {
            self.local.stores.iter().for_each(|store| store.do_send(DiskStalled));
        }
    }
}
