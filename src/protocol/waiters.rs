//! The messages between a node with blocked clients and the replicas of the keys that they wait for.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Identifies a blocked command on its node, and orders it among those of all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ticket {
    pub(crate) arrived_us: u64,
    pub(crate) sequence: u64,
}

/// What a client waits for. Clients that wait for the same thing compete for it, and are woken one at a time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Wanted {
    ListElement,
    SortedSetMember,
    /// A stream entry for the named consumer group.
    GroupEntry(Bytes),
    /// A stream entry, which every reader receives.
    StreamEntry(Ticket),
}

/// One command's wait for one key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Wait {
    pub(crate) key: Bytes,
    pub(crate) wanted: Wanted,
    pub(crate) ticket: Ticket,
}

/// What has happened to a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WaitEvent {
    /// It has begun or still lasts.
    Waiting,
    /// The woken client found nothing and keeps waiting.
    FoundNothing,
    Ended,
    /// A replica tells the client to try its command.
    Woken,
}

/// The payload of `Ask::Waiters`.
#[derive(Serialize, Deserialize)]
pub(crate) struct WaitMessage {
    pub(crate) sender: String,
    pub(crate) event: WaitEvent,
    pub(crate) waits: Vec<Wait>,
}
