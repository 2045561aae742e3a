//! Fills the watch log that `CLIENT TRACKING` reads: the changed keys of all databases, without values.
//!
//! A node logs every change to the partitions that it coordinates, and a gap when that set of partitions changes.

use std::sync::{Arc, Weak};

use super::StoreActor;
use crate::base::op::Op;
use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::cluster::view::View;
use crate::commands::generic;
use crate::storage::WatchLog;

#[derive(Default)]
pub(super) struct Invalidations {
    pub(super) log: WatchLog,
    /// The partitions that this store coordinates in `view`.
    coordinated: Vec<Partition>,
    view: Weak<View>,
    /// Set during local reads, which tracking clients never use.
    pub(super) is_local_read: bool,
}

fn coordinates(view: &View, partition: Partition) -> bool {
    let route = view.route(partition);
    // A node in standby is catching up on writes that it may have missed, and usually lets another replica serve.
    route.serving.first() == Some(&view.me) && !view.standby.yields(view.me, route)
}

impl StoreActor {
    /// Moves the store's changes to the log, and stops collecting them once nobody reads it.
    pub(super) fn log_invalidations(&mut self) {
        self.follow_coordinated();
        let view = self.view.load();
        let log = &mut self.watchers.invalidations.log;
        let changes = self.core.invalidated();

        let keys = changes.keys.drain(..).filter(|key| coordinates(&view, Partition::of(key)));
        for key in keys {
            log.push_key(&key);
        }
        if changes.flushed.drain(..).any(|partition| coordinates(&view, partition)) {
            log.record_flush();
        }

        log.tick(self.clock.unix_ms());
        changes.is_enabled = log.is_active();
    }

    /// Invalidates all keys if a new view has changed the partitions that this store coordinates.
    fn follow_coordinated(&mut self) {
        let view = self.view.load();
        let state = &mut self.watchers.invalidations;
        if state.view.as_ptr() == Arc::as_ptr(&view) {
            return;
        }
        state.view = Arc::downgrade(&view);

        let coordinated: Vec<_> = self.core.partitions().filter(|partition| coordinates(&view, *partition)).collect();
        if coordinated != state.coordinated {
            state.coordinated = coordinated;
            // Nothing was flushed. This reports a gap, which tells every reader that any key may have changed.
            state.log.record_flush();
        }
    }

    /// Invalidates the keys of an operation that this node executes in place of their coordinator. That includes reads,
    /// because later changes to this copy are not logged.
    #[cold]
    pub(super) fn invalidate_if_failed_over(&mut self, op: &Op) {
        if self.watchers.invalidations.is_local_read {
            return;
        }

        self.follow_coordinated();
        if !is_system(&op.key) && !coordinates(&self.view.load(), Partition::of(&op.key)) {
            for key in generic::stored_keys(op) {
                self.watchers.invalidations.log.push_key(&key);
            }
        }
    }
}
