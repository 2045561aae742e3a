//! The stored form of write hooks, and the key events that hooks and watches deliver.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::base64;
use crate::base::encoding::CollectionType;
use crate::base::hlc::{UnixMs, Version};

/// Longest value that an event carries.
const VALUE_BYTES_MAX: usize = 1 << 20;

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
    pub(crate) fn carried_value(&self) -> Option<&[u8]> {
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
