//! Sends keyspace events from `storage::events` to the pub/sub broker. Only a key's coordinator reports its expiry or
//! eviction.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use actix::prelude::*;

use super::{StoreActor, is_first_serving};
use crate::base::counters::Counter;
use crate::base::limits::KEYSPACE_EVENTS_MAX;
use crate::base::notify::Classes;
use crate::base::slot::Partition;
use crate::storage::KeyspaceEvent;

/// Keyspace events, in order.
#[derive(Message)]
#[rtype(result = "()")]
pub struct KeyspaceEvents(pub Vec<KeyspaceEvent>);

/// The destination of keyspace events, shared by all stores.
#[derive(Clone)]
pub struct EventSink {
    /// The recipient.
    pub to: Recipient<KeyspaceEvents>,
    /// The number of events sent and not yet processed.
    pub under_way: Arc<AtomicUsize>,
}

/// Sets the enabled event classes and their destination.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Notify(pub Classes, pub EventSink);

impl StoreActor {
    /// Sends the pending keyspace events.
    pub(super) fn send_pending_events(&mut self) {
        if self.event_sink.is_none() {
            return;
        }
        let mut events = self.core.take_events();
        if events.is_empty() {
            return;
        }

        let view = self.view.load();
        let coordinates = |key: &[u8]| is_first_serving(&view, Partition::of(key));
        // Events caused by a command are reported by the node that executed it.
        let background = Classes::EXPIRED | Classes::EVICTED;
        events.retain(|event| !event.class.intersects(background) || coordinates(&event.key));
        self.send_events(events);
    }

    pub(super) fn send_events(&mut self, events: Vec<KeyspaceEvent>) {
        let Some(sink) = &self.event_sink else { return };
        if sink.under_way.load(Ordering::Relaxed) + events.len() > KEYSPACE_EVENTS_MAX {
            self.counters.add(Counter::NoticesDropped, events.len() as u64);
        } else if !events.is_empty() {
            sink.under_way.fetch_add(events.len(), Ordering::Relaxed);
            sink.to.do_send(KeyspaceEvents(events));
        }
    }
}

handlers!(
    fn handle(self: &mut StoreActor, Notify(classes, sink): Notify) {
        self.send_pending_events();
        self.core.set_event_classes(classes);
        self.event_sink = (classes != Classes::NONE).then_some(sink);
        self.update_listeners();
    }
);
