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
    /// The running operation hides expired keys without removing them, and whether it has found one.
    pub(in crate::storage) keeps_expired: bool,
    pub(in crate::storage) has_kept_expired: bool,
    bytes: Vec<u8>,
    pub(in crate::storage) ends: Vec<usize>,
    /// The use clock when the first key was logged.
    pub(in crate::storage) since: Stamp,
    pub(in crate::storage) keys_left: usize,
    pub(in crate::storage) bytes_left: usize,
}

impl ReadLog {
    pub(in crate::storage) fn set_on_follower(&mut self, is_on_follower: bool) {
        [self.is_on_follower, self.is_untouched, self.keeps_expired] = [is_on_follower; 3];
    }

    /// Empties the log.
    pub(crate) fn take(&mut self) -> Vec<Bytes> {
        let (bytes, mut start) = (Bytes::from(std::mem::take(&mut self.bytes)), 0);
        self.ends.drain(..).map(|end| bytes.slice(std::mem::replace(&mut start, end)..end)).collect()
    }

    pub(in crate::storage) fn push(&mut self, key: &[u8], clock: Stamp) {
        if self.ends.is_empty() {
            self.since = clock;
        }
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len());
        (self.keys_left, self.bytes_left) = (self.keys_left - 1, self.bytes_left.saturating_sub(key.len()));
        self.is_open = self.keys_left > 0 && self.bytes_left > 0;
    }
}
