//! The bounded queue of invalidations and `MONITOR` lines for one connection.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::task::Waker;

use bytes::Bytes;

use crate::base::mutex::lock;

/// Beyond this size, queued keys are replaced by an invalidation of all keys.
const KEY_BYTES_MAX: usize = 256 << 10;
/// The approximate memory that a key needs in a set, apart from its text.
pub(super) const KEY_OVERHEAD: usize = 80;

/// Keys that a client must remove from its cache.
#[derive(Debug, Default)]
pub(in crate::actors::connection) struct StaleKeys {
    pub(in crate::actors::connection) all: bool,
    pub(in crate::actors::connection) keys: BTreeSet<Bytes>,
    bytes: usize,
}

impl StaleKeys {
    pub(in crate::actors::connection) fn add(&mut self, key: &[u8]) {
        if self.bytes > KEY_BYTES_MAX {
            self.add_all();
        } else if !self.all && self.keys.insert(Bytes::copy_from_slice(key)) {
            self.bytes += key.len() + KEY_OVERHEAD;
        }
    }

    pub(in crate::actors::connection) fn add_all(&mut self) {
        *self = Self { all: true, ..Self::default() };
    }

    pub(in crate::actors::connection) fn merge(&mut self, other: &Self) {
        if other.all {
            self.add_all();
        }
        for key in &other.keys {
            self.add(key);
        }
    }

    pub(in crate::actors::connection) fn is_empty(&self) -> bool {
        !self.all && self.keys.is_empty()
    }
}

#[derive(Debug, Default)]
pub(in crate::actors::connection) struct Mail {
    pub(in crate::actors::connection) own: StaleKeys,
    /// From connections that redirect to this one.
    pub(in crate::actors::connection) redirected: StaleKeys,
    /// Encoded `MONITOR` lines.
    pub(in crate::actors::connection) lines: Vec<u8>,
}

#[derive(Debug)]
pub(in crate::actors::connection) struct Mailbox {
    pub(in crate::actors::connection) mail: Mutex<Mail>,
    connection: Waker,
}

impl Mailbox {
    pub(in crate::actors::connection) fn new(connection: Waker) -> Self {
        Self { mail: Mutex::default(), connection }
    }

    /// Changes the queue and wakes the connection.
    pub(in crate::actors::connection) fn post(&self, change: impl FnOnce(&mut Mail)) {
        change(&mut lock(&self.mail));
        self.connection.wake_by_ref();
    }
}
