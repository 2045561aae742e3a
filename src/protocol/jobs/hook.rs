//! Write hooks and the key events that they deliver.
//!
//! Every partition stores a copy of the hook table, so a node that may coordinate a write always knows the hooks. An
//! event is a job in its key's partition.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::job::{self, Job};
use crate::base::encoding::CollectionType;
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::{Partition, SLOTS, Slot};
use crate::base::system_key::{self, Kind};
use crate::protocol::base64;

/// The job collection that holds undelivered and dead events.
pub(crate) const COLLECTION: &str = "_hooks";
/// Maximum number of hooks. Each write is compared with all of them.
pub(crate) const HOOKS_MAX: usize = 64;
/// Longest value that an event carries.
const VALUE_BYTES_MAX: usize = 1 << 20;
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EventKind {
    Set,
    Del,
    Expired,
}

impl EventKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Del => "del",
            Self::Expired => "expired",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hook {
    pub(crate) prefix: String,
    pub(crate) events: Vec<EventKind>,
    pub(crate) route: String,
    /// Deletes a key once the `set` event of its current version is delivered.
    pub(crate) transient: bool,
    /// Keys that expired earlier cause no event.
    pub(crate) created_ms: UnixMs,
}

/// All hooks by ID. The copy with the highest revision is current.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HookTable {
    pub(crate) revision: Version,
    pub(crate) hooks: BTreeMap<String, Hook>,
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
    pub(crate) fn jobs_for(&self, event: &KeyEvent<'_>, now: UnixMs) -> Vec<(Bytes, Job)> {
        let applies =
            |(_, hook): &(&String, &Hook)| event.kind != EventKind::Expired || hook.created_ms <= event.time_ms;
        let job = |(id, hook): (&String, &Hook)| {
            let mut payload = event.to_json();
            payload["hook"] = id.as_str().into();
            let mut job = Job::new(hook.route.clone(), payload.to_string().into(), event.time_ms, None);
            (job.created, job.due_ms) = (event.version, now);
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

/// A change of a user's key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyEvent<'a> {
    pub(crate) kind: EventKind,
    pub(crate) key: &'a [u8],
    /// The version that was written, or that expired.
    pub(crate) version: Version,
    pub(crate) time_ms: UnixMs,
    /// The new value of a `set` event.
    pub(crate) value: Option<&'a [u8]>,
    /// Set if the new value is a collection, which events do not carry.
    pub(crate) collection: Option<CollectionType>,
    pub(crate) expires_ms: Option<UnixMs>,
}

impl KeyEvent<'_> {
    fn carried_value(&self) -> Option<&[u8]> {
        self.value.filter(|value| value.len() <= VALUE_BYTES_MAX)
    }

    /// A key or value that is not UTF-8 goes in `key_base64` or `value_base64`.
    pub(crate) fn to_json(self) -> Value {
        let mut body = json!({ "event": self.kind, "version": self.version.to_text(), "time_ms": self.time_ms });
        for (field, bytes) in [("key", self.key)].into_iter().chain(self.carried_value().map(|value| ("value", value)))
        {
            match std::str::from_utf8(bytes) {
                Ok(text) => body[field] = text.into(),
                Err(_) => body[format!("{field}_base64")] = base64::encode(bytes).into(),
            }
        }
        if self.kind == EventKind::Set && self.carried_value().is_none() {
            body["value_omitted"] = true.into();
        }
        if self.kind == EventKind::Set {
            body["type"] = self.collection.map_or("string", CollectionType::name).into();
        }
        if let Some(expires_ms) = self.expires_ms {
            body["expires_ms"] = expires_ms.into();
        }
        body
    }
}
