//! The events of the watch stream, the messages that fetch them from a member, and the cursor that resumes a stream.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::hook::{EventKind, KeyEvent};
use super::record::{decode, encode};
use crate::base::encoding::CollectionType;
use crate::base::hlc::{UnixMs, Version};

/// Longest prefix that can be watched.
pub(crate) const PREFIX_BYTES_MAX: usize = 1024;
/// As the prefix of a [`Poll`], selects the log for `CLIENT TRACKING`. No user's key starts with it.
pub(crate) const INVALIDATIONS: &[u8] = b"\xff\xf5TRL\0\xc0d\0";
/// Longest value that an event carries. Longer ones would quickly displace other events from the log.
const VALUE_BYTES_MAX: usize = 64 * 1024;

/// An owned [`KeyEvent`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) kind: EventKind,
    pub(crate) key: Bytes,
    pub(crate) version: Version,
    pub(crate) time_ms: UnixMs,
    pub(crate) value: Option<Bytes>,
    pub(crate) collection: Option<CollectionType>,
    pub(crate) expires_ms: Option<UnixMs>,
}

impl Change {
    pub(crate) fn new(&KeyEvent { kind, key, version, time_ms, value, collection, expires_ms }: &KeyEvent<'_>) -> Self {
        let value = value.filter(|value| value.len() <= VALUE_BYTES_MAX).map(Bytes::copy_from_slice);
        Self { kind, key: Bytes::copy_from_slice(key), version, time_ms, value, collection, expires_ms }
    }

    /// Approximate memory use.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// The reason why events may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Gap {
    Overflow,
    CursorExpired,
    Flush,
    MemberRestarted,
    MemberJoined,
    MemberLeft,
    MemberUnreachable,
    LeaderChanged,
}

impl Gap {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Overflow => "overflow",
            Self::CursorExpired => "cursor_expired",
            Self::Flush => "flush",
            Self::MemberRestarted => "member_restarted",
            Self::MemberJoined => "member_joined",
            Self::MemberLeft => "member_left",
            Self::MemberUnreachable => "member_unreachable",
            Self::LeaderChanged => "leader_changed",
        }
    }
}

/// An element of the stream.
#[derive(Debug)]
pub(crate) enum Event {
    Change(Change),
    Gap(Gap),
    /// Only reports the cursor.
    Progress,
}

impl Event {
    /// The event's name and JSON form, if it has any.
    pub(crate) fn to_json(&self) -> Option<(&'static str, Value)> {
        match *self {
            Self::Change(Change { kind, ref key, version, time_ms, ref value, collection, expires_ms }) => {
                let event = KeyEvent { kind, key, version, time_ms, value: value.as_deref(), collection, expires_ms };
                Some((kind.name(), event.to_json()))
            }
            Self::Gap(gap) => Some(("gap", json!({ "event": "gap", "reason": gap.name() }))),
            Self::Progress => None,
        }
    }
}

/// A position in the logs of one member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The version origin of the member's first store, which changes with each restart.
    pub(crate) origin: u32,
    /// The next sequence number to read, by store.
    pub(crate) next: Vec<u64>,
}

/// The payload of `Ask::Watch`. It starts or prolongs the logging of `prefix`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Poll {
    pub(crate) prefix: Bytes,
    /// `None` starts at the end of the logs.
    pub(crate) from: Option<Position>,
    /// The member may delay an empty answer.
    pub(crate) waits: bool,
}

/// The matching changes with sequence numbers in `start..end` of one store. A poll is answered with a page per store.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) origin: u32,
    /// Set if the page does not begin at the requested position.
    pub(crate) gap: Option<Gap>,
    pub(crate) start: u64,
    pub(crate) changes: Vec<(u64, Change)>,
    pub(crate) end: u64,
}

impl Page {
    pub(crate) fn is_empty(&self) -> bool {
        self.gap.is_none() && self.changes.is_empty()
    }
}

/// A stream's state for one member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct MemberCursor {
    pub(crate) position: Option<Position>,
    /// The last poll failed, and the gap has been reported.
    pub(crate) is_unreachable: bool,
}

/// The whole state of a stream, keyed by a hash of each member's ID.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Cursor(pub(crate) BTreeMap<u32, MemberCursor>);

impl Cursor {
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        decode(&URL_SAFE_NO_PAD.decode(text).ok()?)
    }

    pub(crate) fn to_text(&self) -> String {
        URL_SAFE_NO_PAD.encode(encode(self))
    }

    /// Moves the position in one log, if the member has a position.
    pub(crate) fn advance(&mut self, member: u32, shard: usize, next: u64) {
        if let Some(MemberCursor { position: Some(position), .. }) = self.0.get_mut(&member) {
            position.next[shard] = next;
        }
    }
}
