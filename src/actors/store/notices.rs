//! Sends keyspace events from `storage::notice` to the pub/sub broker. Only a key's coordinator reports its expiry or
//! eviction.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use actix::prelude::*;

use super::StoreActor;
use crate::base::counters::Counter;
use crate::base::limits::NOTICES_MAX;
use crate::base::notify::Classes;
use crate::base::slot::Partition;
use crate::storage::Notice;

/// Keyspace events, in order.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Noticed(pub Vec<Notice>);

/// The destination of keyspace events, shared by all stores.
#[derive(Clone)]
pub struct Audience {
    /// The recipient.
    pub to: Recipient<Noticed>,
    /// The number of events sent and not yet processed.
    pub under_way: Arc<AtomicUsize>,
}

/// Sets the enabled event classes and their destination.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Notify(pub Classes, pub Audience);

impl StoreActor {
    /// Sends the pending keyspace events.
    pub(super) fn notify(&mut self) {
        let Some(audience) = &self.audience else { return };
        let mut notices = self.core.take_notices();
        if notices.is_empty() {
            return;
        }
        let view = self.view.load();
        let coordinates = |key: &[u8]| view.route(Partition::of(key)).serving.first() == Some(&view.me);
        // Events caused by a command are reported by the node that executed it.
        let by_itself = Classes::EXPIRED | Classes::EVICTED;
        notices.retain(|notice| !notice.class.meets(by_itself) || coordinates(&notice.key));
        if audience.under_way.load(Ordering::Relaxed) + notices.len() > NOTICES_MAX {
            self.counters.add(Counter::NoticesDropped, notices.len() as u64);
        } else if !notices.is_empty() {
            audience.under_way.fetch_add(notices.len(), Ordering::Relaxed);
            audience.to.do_send(Noticed(notices));
        }
    }
}

impl Handler<Notify> for StoreActor {
    type Result = ();

    fn handle(&mut self, Notify(classes, audience): Notify, _: &mut Self::Context) {
        self.notify();
        self.core.set_noticed(classes);
        self.audience = (classes != Classes::NONE).then_some(audience);
    }
}
