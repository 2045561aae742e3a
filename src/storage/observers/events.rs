//! Queues Redis keyspace events for the store's owner to publish.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::base::notify::Classes;

pub(in crate::storage) type Events = SmallVec<[(Classes, &'static str); 4]>;

/// A keyspace event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceEvent {
    /// The event's class in `notify-keyspace-events`.
    pub class: Classes,
    /// The Redis event name, such as `set`.
    pub event: &'static str,
    /// The affected key.
    pub key: Bytes,
}

/// The enabled classes and the queued events. The work of one batch or background tick bounds the queue.
#[derive(Debug, Default)]
pub(in crate::storage) struct EventQueue {
    pub(crate) enabled: Classes,
    pub(crate) queued: Vec<KeyspaceEvent>,
    /// The key that is being renamed.
    pub(crate) rename_source: Bytes,
    /// Events emitted by the running command.
    pub(crate) emitted: Events,
}

impl EventQueue {
    pub(crate) fn position(&self) -> usize {
        self.queued.len()
    }

    /// Discards the events since `position`, except expiries, which are not undone.
    pub(crate) fn roll_back(&mut self, position: usize) {
        self.queued.extract_if(position.., |event| event.class != Classes::EXPIRED).for_each(drop);
    }

    /// Returns true if any event class is enabled.
    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.enabled != Classes::NONE
    }

    /// Records an event of the running command.
    pub(crate) fn emit(&mut self, class: Classes, event: &'static str) {
        if self.is_enabled() {
            self.emitted.push((class, event));
        }
    }

    /// Queues an event that no command emitted, such as an expiry or eviction.
    pub(crate) fn record(&mut self, class: Classes, event: &'static str, key: &[u8]) {
        if self.enabled.intersects(class) {
            self.queued.push(KeyspaceEvent { class, event, key: Bytes::copy_from_slice(key) });
        }
    }
}
