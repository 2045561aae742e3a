//! Collects the events of a batch on the leader, which holds them back until the batch commits.

use std::sync::Arc;

use bytes::Bytes;

use super::StateMachine;
use crate::base::hlc::UnixMs;
use crate::base::notify::Classes;
use crate::commands::session::subscriptions::PubSubCommand;
use crate::protocol::hook::HookTable;
use crate::protocol::watch::{Change, Gap};
use crate::storage::KeyspaceEvent;

/// Which events are wanted from this node.
#[derive(Default)]
pub(crate) struct Listeners {
    pub(crate) classes: Classes,
    pub(crate) watched: Vec<Bytes>,
    pub(crate) is_tracking: bool,
    pub(crate) hooks: HookTable,
}

#[derive(Default)]
pub(crate) struct BatchEvents {
    pub(crate) notifications: Vec<KeyspaceEvent>,
    pub(crate) messages: Vec<PubSubCommand>,
    /// For watch streams.
    pub(crate) changes: Vec<Change>,
    /// Tells watch streams that events may be missing after `changes`, and why.
    pub(crate) gap: Option<Gap>,
    /// For `CLIENT TRACKING`.
    pub(crate) invalidated: Vec<Bytes>,
    pub(crate) invalidates_all: bool,
}

impl BatchEvents {
    pub(crate) fn is_empty(&self) -> bool {
        self.notifications.is_empty()
            && self.messages.is_empty()
            && self.changes.is_empty()
            && self.invalidated.is_empty()
            && self.gap.is_none()
            && !self.invalidates_all
    }

    /// What to report instead if it is unknown whether the batch commits.
    pub(crate) fn in_doubt(self) -> Self {
        Self {
            gap: (self.gap.is_some() || !self.changes.is_empty()).then_some(Gap::LeaderChanged),
            invalidates_all: self.invalidates_all || !self.invalidated.is_empty(),
            ..Self::default()
        }
    }
}

impl StateMachine {
    /// Starts collecting the events of a batch.
    pub(crate) fn begin_events(&mut self, listeners: &Arc<Listeners>, now: UnixMs) {
        if !Arc::ptr_eq(&self.listeners, listeners)
            && let Some(keyspace) = self.store.policy.keyspaces().get(self.group.keyspace).cloned()
        {
            // Two prefixes overlap if the longer one starts with the shorter one.
            let overlaps =
                |prefix: &&Bytes| keyspace.has_database(0) && prefix.iter().zip(&keyspace.prefix).all(|(a, b)| a == b);
            self.store.watch_log().set_prefixes(listeners.watched.iter().filter(overlaps));
            self.store.set_event_classes(listeners.classes);
            self.store_hooks(&listeners.hooks, now);
            self.collect_changes();
            self.listeners = listeners.clone();
        }

        // Watch streams need the flushes among the invalidations.
        self.store.invalidated().is_enabled = listeners.is_tracking || self.store.watch_log().is_active();
    }

    /// Returns the events of reads on a follower.
    pub(crate) fn take_read_events(&mut self) -> BatchEvents {
        let messages = std::mem::take(&mut self.store.scripts.messages);
        BatchEvents { notifications: self.store.take_events(), messages, ..BatchEvents::default() }
    }

    /// Returns the events of the batch. Call it before [`Self::take_effects`], because it may add hook jobs.
    pub(crate) fn take_events(&mut self, now: UnixMs) -> BatchEvents {
        // Reporting an expiry may store hook jobs, which must be part of this batch's log entry.
        if self.store.has_expiries(now) {
            self.store.report_new_expiries(now);
            self.collect_changes();
        }

        let invalidated = std::mem::take(self.store.invalidated());
        let log = self.store.watch_log();
        let (changes, overflow) = log.take_changes();
        let has_flushed = !invalidated.flushed.is_empty();
        let flush_gap = (has_flushed && log.is_active()).then_some(Gap::Flush);

        BatchEvents {
            changes,
            gap: overflow.or(flush_gap),
            notifications: self.store.take_events(),
            messages: std::mem::take(&mut self.store.scripts.messages),
            invalidated: if self.listeners.is_tracking { invalidated.keys } else { Vec::new() },
            invalidates_all: has_flushed,
        }
    }
}
