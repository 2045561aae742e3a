//! Combines the small transactions of one router that would otherwise wait for the same lock one by one. They share
//! their locks and their commit, so a hot key costs one round of messages per group.
//!
//! These groups of transactions are not Raft groups.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use tokio::sync::SetOnce;

use super::attempts::Driver;
use crate::actors::router::ops::RequestOptions;
use crate::base::limits::BATCH_OPS_MAX;
use crate::base::lock::{LockMode, SlotSet};
use crate::base::slot::Slot;
use crate::commands::plan::{Units, as_condition, slots_of};
use crate::protocol::resp::encode::ReplyBuf;

/// A transaction with more slots runs alone.
const SLOTS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Groups {
    /// The latest unfinished group that has each slot.
    latest: RefCell<BTreeMap<Slot, Rc<Group>>>,
}

struct Group {
    options: RequestOptions,
    /// `None` once the group has started.
    open: RefCell<Option<(Units, SlotSet)>>,
    replies: SetOnce<ReplyBuf>,
}

impl Group {
    fn new(options: RequestOptions) -> Self {
        Self { options, open: RefCell::new(Some(Default::default())), replies: SetOnce::new() }
    }

    /// Adds a transaction. Returns the range of its replies among those of the group.
    fn add(&self, units: Units, slots: &SlotSet) -> Range<usize> {
        let mut open = self.open.borrow_mut();
        let (group_units, group_slots) = open.as_mut().expect("the group has not started");
        let start = group_units.requests.len();
        group_units.append(units);
        group_slots.add(slots);
        start..group_units.requests.len()
    }

    fn accepts(&self, options: &RequestOptions) -> bool {
        let settings = |options: &RequestOptions| (options.wire, options.level, options.names_level);
        settings(&self.options) == settings(options)
            && self.open.borrow().as_ref().is_some_and(|(units, _)| units.requests.len() < BATCH_OPS_MAX)
    }
}

impl Groups {
    /// Executes the units, together with others if one of their slots is busy.
    pub(super) async fn run(&self, driver: &Driver, units: Units, options: RequestOptions) -> ReplyBuf {
        let router = &driver.router;
        let slots = slots_of(&router.view.load().keyspaces, &units.requests);
        // Conditions check the keys of `WATCH`. A failed one would skip the whole group.
        let has_conditions = units.requests.first().and_then(as_condition).is_some();
        if slots.len() > SLOTS_MAX || has_conditions || units.mode() != LockMode::Write {
            return driver.run(units, slots, options).await;
        }

        // Join an open group that has one of the slots, or lead a new one.
        let busy: Vec<Rc<Group>> = slots.iter().filter_map(|slot| self.latest.borrow().get(&slot).cloned()).collect();
        let joined = busy.iter().find(|group| group.accepts(&options)).cloned();
        let is_leader = joined.is_none();
        let group = joined.unwrap_or_else(|| Rc::new(Group::new(options)));
        self.latest.borrow_mut().extend(slots.iter().map(|slot| (slot, group.clone())));
        let reply_range = group.add(units, &slots);

        if is_leader {
            // Other transactions join the group during this wait.
            if let Some(previous) = busy.first() {
                let _ = router.clock.timeout_at(options.deadline, previous.replies.wait()).await;
            }
            drop(busy);

            let (units, slots) = group.open.take().expect("only the leader starts the group");
            let replies = driver.run(units, slots.clone(), options).await;
            self.remove(&group, &slots);

            let is_alone = Rc::strong_count(&group) == 1;
            if is_alone {
                return replies;
            }
            let _ = group.replies.set(replies);
        }

        let mut out = ReplyBuf::new(options.wire);
        out.append(group.replies.wait().await, reply_range);
        out
    }

    /// Removes a finished group from those of its slots that no later group has.
    fn remove(&self, group: &Rc<Group>, slots: &SlotSet) {
        let mut latest = self.latest.borrow_mut();
        for slot in slots.iter() {
            if latest.get(&slot).is_some_and(|other| Rc::ptr_eq(other, group)) {
                latest.remove(&slot);
            }
        }
    }
}
