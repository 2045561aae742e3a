//! Combines the small transactions of one router that would otherwise wait for the same lock one by one. They share
//! their locks and their commit, so a hot key costs one round of messages per group.

use std::cell::RefCell;
use std::collections::BTreeMap;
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

/// The latest unfinished group that has each slot.
#[derive(Default)]
pub(super) struct Groups(RefCell<BTreeMap<Slot, Rc<Group>>>);

struct Group {
    options: RequestOptions,
    /// `None` once the group has started.
    open: RefCell<Option<(Units, SlotSet)>>,
    replies: SetOnce<ReplyBuf>,
}

impl Group {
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
        let latest = &self.0;
        let slots = slots_of(&router.view.load().keyspaces, &units.requests);
        let has_conditions = units.requests.first().and_then(as_condition).is_some();
        if slots.len() > SLOTS_MAX || has_conditions || units.mode() != LockMode::Write {
            return driver.run(units, slots, options).await;
        }
        let busy: Vec<Rc<Group>> = slots.iter().filter_map(|slot| latest.borrow().get(&slot).cloned()).collect();
        let joined = busy.iter().find(|group| group.accepts(&options)).cloned();
        let is_leader = joined.is_none();
        let group = joined.unwrap_or_else(|| {
            Rc::new(Group { options, open: RefCell::new(Some(Default::default())), replies: SetOnce::new() })
        });
        latest.borrow_mut().extend(slots.iter().map(|slot| (slot, group.clone())));
        let own = {
            let mut open = group.open.borrow_mut();
            let (all, all_slots) = open.as_mut().expect("the group has not started");
            let start = all.requests.len();
            all.append(units);
            all_slots.add(&slots);
            start..all.requests.len()
        };
        if is_leader {
            if let Some(previous) = busy.first() {
                let _ = router.clock.timeout_at(options.deadline, previous.replies.wait()).await;
            }
            drop(busy);
            let (units, slots) = group.open.take().expect("only the leader starts the group");
            let replies = driver.run(units, slots.clone(), options).await;
            let is_own = |slot: &Slot| latest.borrow().get(slot).is_some_and(|latest| Rc::ptr_eq(latest, &group));
            for slot in slots.iter().filter(is_own) {
                latest.borrow_mut().remove(&slot);
            }
            if Rc::strong_count(&group) == 1 {
                return replies;
            }
            let _ = group.replies.set(replies);
        }
        let mut out = ReplyBuf::new(options.wire);
        out.append(group.replies.wait().await, own);
        out
    }
}
