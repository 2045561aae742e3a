//! Releases a group's events through the store actor on its arbiter, and announces its hook jobs to the scheduler.
//!
//! A group's *outbox* has the hook jobs that were committed with their writes, until the scheduler has taken them.

use std::collections::BTreeSet;
use std::sync::Arc;

use actix::{Addr, MailboxError};
use arc_swap::ArcSwap;

use super::state::{Group, Groups, HeldEvents};
use crate::actors::store::StoreActor;
use crate::actors::store::group_events::{GroupEvents, ShareListeners};
use crate::base::hlc::UnixMs;
use crate::protocol::keyspace::GroupId;
use crate::protocol::watch::Gap;
use crate::storage::strong::events::{BatchEvents, Listeners};

impl HeldEvents {
    pub(super) fn release(mut self) {
        self.store.do_send(GroupEvents(std::mem::take(&mut self.events)));
    }
}

impl Groups {
    fn event_store(&self, group: GroupId) -> &Addr<StoreActor> {
        &self.local.stores[group.spread(self.local.stores.len())]
    }

    pub(super) async fn listeners(&self, group: GroupId) -> Result<Arc<ArcSwap<Listeners>>, MailboxError> {
        self.event_store(group).send(ShareListeners).await
    }

    /// Waits for groups with new hook jobs. Safe to cancel.
    pub(crate) async fn filled_outboxes(&self) -> Arc<BTreeSet<GroupId>> {
        self.running.outbox_filled.notified().await;
        self.running.filled_outboxes.swap(Arc::default())
    }

    pub(crate) async fn leads_with_hook_jobs(&self, group: GroupId) -> bool {
        self.with(group, |group| group.replica.is_leader() && group.machine.has_hook_jobs()).await == Some(true)
    }
}

impl Group {
    pub(super) fn hold_events(&self, events: BatchEvents) -> Option<HeldEvents> {
        if events.is_empty() {
            None
        } else {
            Some(HeldEvents { events, store: self.groups.event_store(self.id).clone() })
        }
    }

    /// A new leader also announces the jobs that its predecessor may have left.
    pub(super) fn announce_hook_jobs(&mut self) {
        if !self.replica.is_serving() {
            return;
        }

        let term = self.replica.term();
        let is_new_leader = self.announced_term != term;
        self.announced_term = term;

        if !is_new_leader {
            let new_due = self.machine.store.system.take_new_due();
            let has_new_jobs = new_due != UnixMs::MAX;
            if !has_new_jobs {
                return;
            }
        }

        let running = &self.groups.running;
        running.filled_outboxes.rcu(|filled| filled.iter().copied().chain([self.id]).collect::<BTreeSet<_>>());
        running.outbox_filled.notify_one();
    }

    /// Reports that the keys are gone with their keyspace.
    pub(super) fn report_dropped(&self) {
        let events = BatchEvents { gap: Some(Gap::Flush), invalidates_all: true, ..BatchEvents::default() };
        self.groups.event_store(self.id).do_send(GroupEvents(events));
    }
}
