//! The messages with which a transaction's driver locks slots on their replicas. See "Transactions" in
//! `docs/internals/PROTOCOL.md`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::base::hlc::Version;
use crate::base::id::RequestId;
use crate::base::lock::{LockMode, SlotSet};

/// A request to one node. Append only.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum LockRequest {
    /// Answered by an `Option<Grant>`. After `None`, the holder may have lost its other locks on that node.
    Acquire(Acquire),
    /// Renews the holder's locks and queued requests. Answered by a `bool`: whether it has all these slots.
    Renew(RequestId, SlotSet),
    /// Releases the holder's locks and cancels its queued requests. It has no answer.
    Release(RequestId, SlotSet),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Acquire {
    /// Identifies the transaction.
    pub(crate) holder: RequestId,
    pub(crate) mode: LockMode,
    pub(crate) slots: SlotSet,
    /// The keys to describe once the slots are locked.
    pub(crate) keys: Vec<Bytes>,
    /// Whether to wait for other holders instead of failing.
    pub(crate) waits: bool,
}

/// A node's state under the locks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// One for each key of the request.
    pub(crate) keys: Vec<KeyState>,
    /// One for each store of the node; `None` if it has none of the slots.
    pub(crate) capacities: Vec<Option<Capacity>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeyState {
    /// The version of the value or tombstone, or zero.
    pub(crate) latest: Version,
    pub(crate) is_live: bool,
    /// Blocked clients are entitled to all its elements.
    pub(crate) is_reserved: bool,
    /// The key has a hook, and there is no memory for its event.
    pub(crate) lacks_event_memory: bool,
    /// The value is on disk and may expire. The coordinator can keep it for the commit only after a read.
    pub(crate) must_be_read: bool,
}

impl KeyState {
    /// The version of the value, if there is one.
    pub(crate) fn version(&self) -> Option<Version> {
        self.is_live.then_some(self.latest)
    }
}

/// The writes that a node can take, as one of its stores sees it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Capacity {
    /// The bytes by which ordinary keys may grow.
    pub(crate) bytes: u64,
    /// The same for keys that are never evicted.
    pub(crate) protected_bytes: u64,
    /// Ordinary keys make room for each other, so `bytes` applies to each write.
    pub(crate) evicts: bool,
    pub(crate) has_failed_disk: bool,
    /// The disk, not the memory limit, is what allows no growth.
    pub(crate) has_full_disk: bool,
}

/// The bytes by which a transaction's writes grow their keys.
#[derive(Clone, Copy, Default)]
pub(crate) struct Growth {
    total: i64,
    largest: i64,
    protected: i64,
}

impl Growth {
    pub(crate) fn with(self, bytes: i64, is_protected: bool) -> Self {
        let protected = self.protected + if is_protected { bytes } else { 0 };
        Self { total: self.total + bytes, largest: self.largest.max(bytes), protected }
    }
}

impl Capacity {
    pub(crate) fn fits(&self, growth: Growth) -> bool {
        let bytes = if self.evicts { growth.largest } else { growth.total };
        bytes.max(0) as u64 <= self.bytes && growth.protected.max(0) as u64 <= self.protected_bytes
    }
}
