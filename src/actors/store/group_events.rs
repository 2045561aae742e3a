//! Tells the Raft groups on this arbiter which events are wanted, and adds theirs to this store's logs and sinks.

use std::sync::Arc;

use actix::prelude::*;
use arc_swap::ArcSwap;

use super::StoreActor;
use crate::storage::strong::events::{BatchEvents, Listeners};

#[derive(Message)]
#[rtype(result = "Arc<ArcSwap<Listeners>>")]
pub(crate) struct ShareListeners;

#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct GroupEvents(pub(crate) BatchEvents);

impl StoreActor {
    /// Must run before a new listener is confirmed, so that the groups collect its events from their next batch on.
    pub(super) fn update_listeners(&mut self) {
        let Some(shared) = &self.watchers.listeners else { return };
        let classes = self.core.event_classes();
        let is_tracking = self.watchers.invalidations.log.is_active();

        let old = shared.load();
        let prefixes_changed = std::mem::take(&mut self.core.watch_log().prefixes_changed);
        let is_outdated = prefixes_changed
            || classes != old.classes
            || is_tracking != old.is_tracking
            || self.core.hooks().revision != old.hooks.revision;
        if is_outdated {
            let watched = self.core.watch_log().prefixes();
            let hooks = self.core.hooks().clone();
            shared.store(Arc::new(Listeners { classes, watched, is_tracking, hooks }));
        }
    }
}

handlers!(
    fn handle(self: &mut StoreActor, _: ShareListeners) -> MessageResult<ShareListeners> {
        let shared = self.watchers.listeners.get_or_insert_default().clone();
        self.update_listeners();
        MessageResult(shared)
    }

    fn handle(self: &mut StoreActor, GroupEvents(events): GroupEvents) {
        let watching = self.core.watch_log();
        for change in events.changes {
            watching.push_change(change);
        }
        if let Some(gap) = events.gap {
            watching.record_gap(gap);
        }

        let tracking = &mut self.watchers.invalidations.log;
        for key in &events.invalidated {
            tracking.push_key(key);
        }
        if events.invalidates_all {
            tracking.record_flush();
        }

        self.wake_watchers();
        self.send_events(events.notifications);
        self.core.scripts.messages.extend(events.messages);
        self.publish_script_messages();
    }
);
