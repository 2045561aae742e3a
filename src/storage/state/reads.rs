//! Collects the keys that were read, so that the other replicas can count them as used.

use bytes::Bytes;

use crate::storage::table::Stamp;

/// Keys that were read and have not been reported to the other replicas.
#[derive(Debug, Default)]
pub(crate) struct ReadLog {
    pub(in crate::storage) is_open: bool,
    /// The running operation is that of a client with `CLIENT NO-TOUCH`.
    pub(in crate::storage) is_untouched: bool,
    /// The running operation is a read on a Raft follower, which does not count for eviction.
    pub(in crate::storage) is_on_follower: bool,
    pub(in crate::storage) expired: ExpiredKeys,
    bytes: Vec<u8>,
    pub(in crate::storage) ends: Vec<usize>,
    /// The use clock when the first key was logged.
    pub(in crate::storage) since: Stamp,
    pub(in crate::storage) keys_left: usize,
    pub(in crate::storage) bytes_left: usize,
}

/// What the running operation does with the expired keys that it finds. It never returns them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::storage) enum ExpiredKeys {
    #[default]
    Remove,
    Keep,
    /// Like `Keep`, once it has found one.
    Kept,
}

impl ReadLog {
    pub(in crate::storage) fn set_on_follower(&mut self, is_on_follower: bool) {
        self.is_on_follower = is_on_follower;
        self.is_untouched = is_on_follower;
        self.expired = if is_on_follower { ExpiredKeys::Keep } else { ExpiredKeys::Remove };
    }

    /// Empties the log.
    pub(crate) fn take(&mut self) -> Vec<Bytes> {
        let bytes = Bytes::from(std::mem::take(&mut self.bytes));
        let mut start = 0;
        self.ends.drain(..).map(|end| bytes.slice(std::mem::replace(&mut start, end)..end)).collect()
    }

    pub(in crate::storage) fn push(&mut self, key: &[u8], clock: Stamp) {
        if self.ends.is_empty() {
            self.since = clock;
        }
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len());
        self.keys_left -= 1;
        self.bytes_left = self.bytes_left.saturating_sub(key.len());
        self.is_open = self.keys_left > 0 && self.bytes_left > 0;
    }
}
