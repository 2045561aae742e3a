//! Collects the keys that change for any reason, including replication, expiry and eviction, for `CLIENT TRACKING`.

use bytes::Bytes;

use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::storage::table::flushed_by;

/// The changes since the caller last took them. The work between two ticks bounds them.
#[derive(Debug, Default)]
pub(crate) struct Invalidated {
    pub(crate) is_enabled: bool,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) flushed: Vec<Partition>,
}

impl Invalidated {
    #[inline]
    pub(in crate::storage) fn key(&mut self, key: &[u8]) {
        if self.is_enabled {
            self.record(key);
        }
    }

    #[cold]
    fn record(&mut self, key: &[u8]) {
        if is_system(key) {
            self.flushed.extend(flushed_by(key).map(|(_, partition)| partition));
        } else {
            self.keys.push(Bytes::copy_from_slice(key));
        }
    }

    pub(in crate::storage) fn partition(&mut self, partition: Partition) {
        if self.is_enabled {
            self.flushed.push(partition);
        }
    }
}
