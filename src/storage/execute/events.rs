//! Completes the keyspace events of an operation. Commands emit their own; this module adds `keymiss` and `new`, and
//! derives the events of item operations and transaction steps.

use bytes::Bytes;

use crate::base::database;
use crate::base::hlc::{UnixMs, Version};
use crate::base::item::{ItemOpKind, ItemOptions, Mode};
use crate::base::notify::Classes;
use crate::base::op::{Aspect, Expiry, Op, OpKind, RenameStep, SetReply};
use crate::base::reply::ReplySink;
use crate::storage::observers::{EventQueue, Events, KeyspaceEvent};
use crate::storage::store::{Store, Target};
use crate::storage::write::Mutated;

/// The state of a key from which events are derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct KeyState {
    version: Version,
    deadline: Option<UnixMs>,
}

impl Store {
    /// Enables these event classes and discards queued events.
    pub fn set_event_classes(&mut self, enabled: Classes) {
        self.data.events = EventQueue { enabled, ..EventQueue::default() };
    }

    pub(crate) fn event_classes(&self) -> Classes {
        self.data.events.enabled
    }

    /// Takes the queued events, oldest first.
    pub fn take_events(&mut self) -> Vec<KeyspaceEvent> {
        std::mem::take(&mut self.data.events.queued)
    }

    /// Executes an operation and queues its events.
    pub(super) fn execute_with_events(
        &mut self,
        to: Target<'_>,
        op: &Op,
        sink: &mut impl ReplySink,
        mut mutated: Mutated<'_>,
    ) {
        let before = self.key_state(to);
        let folded = self.execution.has_bitop_result();
        self.execute_quietly(to, op, sink, &mut mutated);
        let after = self.key_state(to);
        let emitted = std::mem::take(&mut self.data.events.emitted);

        match op.act {
            OpKind::Renaming(RenameStep::Load { .. }) => {
                self.data.events.rename_source = Bytes::copy_from_slice(&op.key);
            }
            OpKind::Renaming(RenameStep::Unload { .. }) if after != before => {
                let from = std::mem::take(&mut self.data.events.rename_source);
                self.queue_events([(Classes::NEW, "new")], &op.key);
                let is_move = database::split(&from).0 != database::split(&op.key).0;
                let (left, arrived) = if is_move { ("move_from", "move_to") } else { ("rename_from", "rename_to") };
                self.queue_events([(Classes::GENERIC, left)], &from);
                self.queue_events([(Classes::GENERIC, arrived)], &op.key);
            }
            _ => self.queue_events(events(op, folded, before, after, emitted), &op.key),
        }
    }

    fn queue_events(&mut self, events: impl IntoIterator<Item = (Classes, &'static str)>, key: &Bytes) {
        let EventQueue { enabled, queued, .. } = &mut self.data.events;
        let selected = events.into_iter().filter(|(class, _)| enabled.intersects(*class));
        // Copy the key, so that a slow subscriber does not retain the whole receive buffer.
        queued.extend(selected.map(|(class, event)| KeyspaceEvent { class, event, key: Bytes::copy_from_slice(key) }));
    }

    /// Returns the key's state. Removes an expired value first, which emits its own event.
    fn key_state(&mut self, target: Target<'_>) -> Option<KeyState> {
        let live = self.peek_value(target)?;
        Some(KeyState { version: live.version(), deadline: live.deadline() })
    }
}

/// Returns all events of an operation, in order. `folded` means that the register held a `BITOP` result.
fn events(op: &Op, folded: bool, before: Option<KeyState>, after: Option<KeyState>, emitted: Events) -> Events {
    let mut events = Events::new();
    let changed = before.map(|found| found.version) != after.map(|left| left.version);
    let gone = before.is_some() && after.is_none();
    let is_new = before.is_none() && after.is_some();

    if before.is_none() && emits_keymiss(op) {
        events.push((Classes::MISS, "keymiss"));
    }

    let new = (Classes::NEW, "new");
    match op.act {
        OpKind::Unload { .. } if folded && gone => events.push((Classes::GENERIC, "del")),
        OpKind::Unload { .. } if folded && changed => {
            if is_new {
                events.push(new);
            }
            events.push((Classes::STRING, "set"));
        }
        // Redis deletes the destination first, so it is always new.
        OpKind::Unload { .. } if changed => events.extend([new, (Classes::GENERIC, "copy_to")]),
        OpKind::Item(kind) => item(kind, &op.value, before, after, &mut events),
        _ => {
            if is_new && !emitted.contains(&new) {
                events.push(new);
            }
            events.extend(emitted);
        }
    }
    events
}

/// The event name for a change of expiry time.
fn expiry_event(after: Option<KeyState>) -> &'static str {
    match after {
        None => "del",
        Some(KeyState { deadline: None, .. }) => "persist",
        Some(_) => "expire",
    }
}

/// Returns true if the operation emits `keymiss` when the key is absent.
fn emits_keymiss(op: &Op) -> bool {
    match op.act {
        OpKind::Set { answer, .. } | OpKind::SetIf { answer, .. } => answer == SetReply::Old,
        OpKind::GetDel | OpKind::GetEx { .. } | OpKind::Load { .. } | OpKind::Fold(_) => true,
        OpKind::Describe { aspect } => aspect == Aspect::Dump,
        OpKind::Look | OpKind::Unchanged { .. } | OpKind::Absent { .. } | OpKind::Whole | OpKind::Renaming(_) => false,
        OpKind::Item(ItemOpKind::Read | ItemOpKind::Peek | ItemOpKind::Fetch) => true,
        kind => !kind.writes(),
    }
}

/// Maps an item operation to Redis events.
fn item(kind: ItemOpKind, value: &Bytes, before: Option<KeyState>, after: Option<KeyState>, events: &mut Events) {
    if before.map(|found| found.version) == after.map(|left| left.version) {
        return;
    }
    let Some((_, options)) = ItemOptions::split(value) else { return };
    if before.is_none() && after.is_some() {
        events.push((Classes::NEW, "new"));
    }

    let old_expiry = before.map(|found| found.deadline);
    let new_expiry = after.map(|left| left.deadline);
    let event = match kind {
        ItemOpKind::Read | ItemOpKind::Peek => return,
        _ if after.is_none() => (Classes::GENERIC, "del"),
        // Granting a recache token is invisible to Redis clients.
        ItemOpKind::Fetch | ItemOpKind::Touch
            if before.is_some() && old_expiry == new_expiry && options.expiry == Expiry::Keep =>
        {
            return;
        }
        ItemOpKind::Fetch | ItemOpKind::Touch if before.is_some() => (Classes::GENERIC, expiry_event(after)),
        ItemOpKind::Store if before.is_some() && matches!(options.mode, Mode::Append | Mode::Prepend) => {
            (Classes::STRING, "append")
        }
        ItemOpKind::Count if before.is_some() => (Classes::STRING, "incrby"),
        ItemOpKind::Fetch
        | ItemOpKind::Touch
        | ItemOpKind::Put
        | ItemOpKind::Store
        | ItemOpKind::Remove
        | ItemOpKind::Count => (Classes::STRING, "set"),
    };

    events.push(event);
    if event.1 == "set" && new_expiry.flatten().is_some() {
        events.push((Classes::GENERIC, "expire"));
    }
}
