//! Collects Redis keyspace events for the caller to publish. Commands emit their own events; this module adds `keymiss`
//! and `new`, and derives the events of item operations and transaction steps.

use bytes::Bytes;
use smallvec::SmallVec;

use super::ahead::Aim;
use super::entries::Key;
use super::execute::Hand;
use super::store::Store;
use crate::base::entry::EntryRef;
use crate::base::hlc::{UnixMs, Version};
use crate::base::item::{ItemAct, ItemTerms, Mode};
use crate::base::notify::Classes;
use crate::base::op::{Act, Aspect, Expiry, Op, Renaming, SetAnswer};
use crate::base::reply::ReplySink;

/// A keyspace event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The event's class in `notify-keyspace-events`.
    pub class: Classes,
    /// The Redis event name, such as `set`.
    pub event: &'static str,
    /// The affected key.
    pub key: Bytes,
}

/// The enabled classes and the queued events. The work of one batch or background tick bounds the queue.
#[derive(Debug, Default)]
pub(super) struct Notices {
    wanted: Classes,
    told: Vec<Notice>,
    /// The key that is being renamed.
    moving: Bytes,
    /// Events emitted by the running command.
    emitted: Events,
}

impl Notices {
    /// Returns true if any event class is enabled.
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.wanted != Classes::NONE
    }

    /// Records an event of the running command.
    pub(super) fn emit(&mut self, class: Classes, event: &'static str) {
        if self.is_on() {
            self.emitted.push((class, event));
        }
    }

    /// Queues an event that no command emitted, such as an expiry or eviction.
    pub(super) fn note(&mut self, class: Classes, event: &'static str, key: &[u8]) {
        if self.wanted.meets(class) {
            self.told.push(Notice { class, event, key: Bytes::copy_from_slice(key) });
        }
    }
}

/// The state of a key from which events are derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Standing {
    version: Version,
    deadline: Option<UnixMs>,
}

type Events = SmallVec<[(Classes, &'static str); 4]>;

impl Store {
    /// Enables these event classes and discards queued events.
    pub fn set_noticed(&mut self, wanted: Classes) {
        self.notices = Notices { wanted, ..Notices::default() };
    }

    /// Takes the queued events, oldest first.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices.told)
    }

    /// Executes an operation and queues its events.
    pub(super) fn execute_noticed(
        &mut self,
        aim: Aim,
        op: &Op,
        now: UnixMs,
        sink: &mut impl ReplySink,
        mutated: &mut impl FnMut(&[u8], EntryRef<'_>),
    ) {
        let (table, key) = (aim.table as usize, Key { bytes: &op.key, hash: aim.hash });
        let before = self.standing(table, key, now);
        let folded = matches!(self.hand, Hand::Folded(_));
        self.execute_unnoticed(aim, op, now, sink, mutated);
        let after = self.standing(table, key, now);
        let emitted = std::mem::take(&mut self.notices.emitted);
        match op.act {
            Act::Renaming(Renaming::Load { .. }) => {
                self.notices.moving = Bytes::copy_from_slice(&op.key);
            }
            Act::Renaming(Renaming::Unload { .. }) if after != before => {
                let from = std::mem::take(&mut self.notices.moving);
                self.tell([(Classes::NEW, "new")], &op.key);
                self.tell([(Classes::GENERIC, "rename_from")], &from);
                self.tell([(Classes::GENERIC, "rename_to")], &op.key);
            }
            _ => self.tell(events(op, folded, (before, after), emitted), &op.key),
        }
    }

    fn tell(&mut self, events: impl IntoIterator<Item = (Classes, &'static str)>, key: &Bytes) {
        let Notices { wanted, told, .. } = &mut self.notices;
        let asked = events.into_iter().filter(|(class, _)| wanted.meets(*class));
        // Copy the key, so that a slow subscriber does not retain the whole receive buffer.
        told.extend(asked.map(|(class, event)| Notice { class, event, key: Bytes::copy_from_slice(key) }));
    }

    /// Returns the key's state. Removes an expired value first, which emits its own event.
    fn standing(&mut self, table: usize, key: Key<'_>, now: UnixMs) -> Option<Standing> {
        let live = self.read(table, key, now, false)?;
        Some(Standing { version: live.version(), deadline: live.deadline() })
    }
}

/// Returns all events of an operation, in order. `folded` means that the register held a `BITOP` result.
fn events(op: &Op, folded: bool, (before, after): (Option<Standing>, Option<Standing>), emitted: Events) -> Events {
    let mut events = Events::new();
    let changed = before.map(|found| found.version) != after.map(|left| left.version);
    let gone = before.is_some() && after.is_none();
    let is_new = before.is_none() && after.is_some();
    if before.is_none() && misses(op) {
        events.push((Classes::MISS, "keymiss"));
    }
    let new = (Classes::NEW, "new");
    match op.act {
        Act::Unload { .. } if folded && gone => events.push((Classes::GENERIC, "del")),
        Act::Unload { .. } if folded && changed => {
            events.extend(is_new.then_some(new));
            events.push((Classes::STRING, "set"));
        }
        // Redis deletes the destination first, so it is always new.
        Act::Unload { .. } if changed => events.extend([new, (Classes::GENERIC, "copy_to")]),
        Act::Item(act) => item(act, &op.value, (before, after), &mut events),
        _ => {
            events.extend((is_new && !emitted.contains(&new)).then_some(new));
            events.extend(emitted);
        }
    }
    events
}

/// The event name for a change of expiry time.
fn deadline_event(after: Option<Standing>) -> &'static str {
    match after {
        None => "del",
        Some(Standing { deadline: None, .. }) => "persist",
        Some(_) => "expire",
    }
}

/// Returns true if the operation emits `keymiss` when the key is absent.
fn misses(op: &Op) -> bool {
    match op.act {
        Act::Set { answer, .. } | Act::SetIf { answer, .. } => answer == SetAnswer::Old,
        Act::GetDel | Act::GetEx { .. } | Act::Load { .. } | Act::Fold(_) => true,
        Act::Describe { aspect } => aspect == Aspect::Dump,
        Act::Look | Act::Unchanged { .. } | Act::Absent { .. } | Act::Whole | Act::Renaming(_) => false,
        Act::Item(ItemAct::Read | ItemAct::Peek | ItemAct::Fetch) => true,
        act => !act.writes(),
    }
}

/// Maps an item operation to Redis events.
fn item(act: ItemAct, value: &Bytes, (before, after): (Option<Standing>, Option<Standing>), events: &mut Events) {
    if before.map(|found| found.version) == after.map(|left| left.version) {
        return;
    }
    let Some((_, terms)) = ItemTerms::split(value) else { return };
    events.extend((before.is_none() && after.is_some()).then_some((Classes::NEW, "new")));
    let was = before.map(|found| found.deadline);
    let is = after.map(|left| left.deadline);
    let event = match act {
        ItemAct::Read | ItemAct::Peek => return,
        _ if after.is_none() => (Classes::GENERIC, "del"),
        // Granting a recache token is invisible to Redis clients.
        ItemAct::Fetch | ItemAct::Touch if before.is_some() && was == is && terms.expiry == Expiry::Keep => return,
        ItemAct::Fetch | ItemAct::Touch if before.is_some() => (Classes::GENERIC, deadline_event(after)),
        ItemAct::Store if before.is_some() && matches!(terms.mode, Mode::Append | Mode::Prepend) => {
            (Classes::STRING, "append")
        }
        ItemAct::Count if before.is_some() => (Classes::STRING, "incrby"),
        ItemAct::Fetch | ItemAct::Touch | ItemAct::Put | ItemAct::Store | ItemAct::Remove | ItemAct::Count => {
            (Classes::STRING, "set")
        }
    };
    events.push(event);
    if event.1 == "set" && is.flatten().is_some() {
        events.push((Classes::GENERIC, "expire"));
    }
}
