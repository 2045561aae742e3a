//! Collects the keys that change while their range is being converted.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::base::vec_map::VecMap;
use crate::protocol::key_range::KeyRange;
use crate::storage::table::{WalkCursor, flushed_by};

/// The keys that must be copied next.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct KeysToCopy {
    pub(crate) keys: Vec<Bytes>,
    /// The round has no further page.
    pub(crate) is_last: bool,
}

/// Lists the keys of a range in rounds. Round 0 has all keys, and a later one those that changed during the previous.
#[derive(Debug)]
pub(in crate::storage) struct Tracker {
    pub(crate) range: KeyRange,
    pub(crate) round: u32,
    pub(crate) walk: Option<WalkCursor>,
    pub(crate) queue: Vec<Bytes>,
    pub(crate) changed: BTreeSet<Bytes>,
    /// The number and content of the last page, in case its reply was lost.
    pub(crate) last_page: Option<(u64, KeysToCopy)>,
}

/// The conversions in progress, by the ID of their rule.
#[derive(Debug, Default)]
pub(in crate::storage) struct Trackers(pub(crate) VecMap<u64, Tracker>);

impl Trackers {
    #[inline]
    pub(crate) fn note_change(&mut self, key: &[u8]) {
        if !self.0.is_empty() {
            self.record(key);
        }
    }

    #[cold]
    fn record(&mut self, key: &[u8]) {
        if let Some((database, _)) = flushed_by(key) {
            return self.0.retain(|_, tracker| !tracker.range.has_database(database));
        }
        for tracker in
            self.0.values_mut().filter(|tracker| tracker.range.contains(key) && !tracker.changed.contains(key))
        {
            tracker.changed.insert(Bytes::copy_from_slice(key));
        }
    }

    /// Makes all conversions fail, because keys were removed without being named.
    pub(crate) fn note_flush(&mut self) {
        self.0.clear();
    }
}
