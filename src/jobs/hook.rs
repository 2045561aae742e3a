//! Turns key events into the jobs of write hooks.
//!
//! Every partition stores a copy of the hook table, so a node that may coordinate a write always knows the hooks. An
//! event is a job in its key's partition.

use bytes::Bytes;
use serde_json::Value;

use super::job::{self, Job};
use crate::base::hlc::UnixMs;
use crate::base::slot::{Partition, SLOTS, Slot};
use crate::base::system_key::{self, Kind};
use crate::base::wall::WallOffset;
use crate::protocol::base64;
use crate::protocol::hook::{EventKind, Hook, HookTable, KeyEvent};

/// The job collection that holds undelivered and dead events.
pub(crate) const COLLECTION: &str = "_hooks";
/// Maximum number of hooks. Each write is compared with all of them.
pub(crate) const HOOKS_MAX: usize = 64;
/// The partition whose hook table is changed first and then copied to the others.
pub(crate) const PRIMARY: Partition = Partition(0);

/// The system key of a partition's hook table.
pub(crate) fn table_key(partition: Partition) -> Bytes {
    system_key::new(Kind::Hooks, partition.first_slot(), b"")
}

/// The slot at the start of an event's job ID.
pub(super) fn event_slot(id: &str) -> Option<Slot> {
    id.split_once('.')?.0.parse().ok().filter(|slot| *slot < SLOTS).map(Slot)
}

impl HookTable {
    /// The hooks that deliver this kind of event for `key`.
    pub(crate) fn matching<'a>(
        &'a self,
        key: &'a [u8],
        kind: EventKind,
    ) -> impl Iterator<Item = (&'a String, &'a Hook)> {
        self.hooks
            .iter()
            .filter(move |(_, hook)| key.starts_with(hook.prefix.as_bytes()) && hook.events.contains(&kind))
    }

    /// The jobs that deliver an event, with their keys. Every replica derives the same ones.
    pub(crate) fn jobs_for(&self, event: &KeyEvent<'_>, now: UnixMs, wall: WallOffset) -> Vec<(Bytes, Job)> {
        let applies =
            |(_, hook): &(&String, &Hook)| event.kind != EventKind::Expired || hook.created_ms <= event.time_ms;
        let time_ms = wall.to_wall(event.time_ms);
        let expires_ms = event.expires_ms.map(|at| wall.to_wall(at));
        let job = |(id, hook): (&String, &Hook)| {
            let mut payload = KeyEvent { time_ms, expires_ms, ..*event }.to_json();
            payload["hook"] = id.as_str().into();
            let mut job = Job::new(hook.route.clone(), payload.to_string().into(), time_ms, None);
            job.created = event.version;
            job.due_ms = now;
            // Deleting a value that the event omits would lose it.
            if hook.transient && event.carried_value().is_some() {
                job.transient = Some((Bytes::copy_from_slice(event.key), event.version));
            }
            let id = format!("{}.{}.{}.{id}", Slot::of(event.key).0, event.version.to_text(), event.kind.name());
            (job::key(COLLECTION, &id), job)
        };
        self.matching(event.key, event.kind).filter(applies).map(job).collect()
    }
}

/// The value in the payload of a `set` event.
pub(crate) fn event_value(payload: &[u8]) -> Option<Bytes> {
    let body: Value = serde_json::from_slice(payload).ok()?;
    match body["value"].as_str() {
        Some(text) => Some(text.to_owned().into()),
        None => base64::decode(body["value_base64"].as_str()?.as_bytes()).map(Bytes::from),
    }
}
