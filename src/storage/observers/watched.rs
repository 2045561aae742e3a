//! Tracks writes to keys that were absent when watched. Without tombstones, or after a flush, `WATCH` would otherwise
//! miss a key that was created and deleted. Losing a record is harmless, since the key is absent again.

use foldhash::fast::FixedState;
use lru::LruCache;

use crate::base::hlc::{UnixMs, Version};

/// Maximum keys per store. The least recently watched is dropped first.
const KEYS_MAX: usize = 16 * 1024;
/// Retention after the last `WATCH`, longer than a typical transaction.
const RETENTION_MS: u64 = 60_000;

/// The latest writes to watched absent keys.
pub(in crate::storage) struct Watched {
    /// Indexed by key hash. A collision only makes a client retry.
    held: LruCache<u64, (Version, UnixMs), FixedState>,
}

impl Default for Watched {
    fn default() -> Self {
        Self { held: LruCache::unbounded_with_hasher(FixedState::default()) }
    }
}

impl Watched {
    /// Starts tracking an absent key and returns the version to compare against later.
    pub(crate) fn watch(&mut self, hash: u64, version: Version, now: UnixMs) -> Version {
        let seen = self.newest(hash, version);
        self.held.put(hash, (seen, now));
        if self.held.len() > KEYS_MAX {
            self.held.pop_lru();
        }
        seen
    }

    /// The greater of `version` and the key's last recorded write.
    pub(crate) fn newest(&self, hash: u64, version: Version) -> Version {
        if self.held.is_empty() {
            return version;
        }
        self.held.peek(&hash).map_or(version, |(written, _)| version.max(*written))
    }

    /// Records a write if the key is tracked.
    pub(crate) fn written(&mut self, hash: u64, version: Version) {
        if !self.held.is_empty()
            && let Some((written, _)) = self.held.peek_mut(&hash)
        {
            *written = version;
        }
    }

    /// Drops expired records.
    pub(crate) fn tick(&mut self, now: UnixMs) {
        while self.held.peek_lru().is_some_and(|(_, (_, at))| now.saturating_sub(*at) >= RETENTION_MS) {
            self.held.pop_lru();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(time: u64) -> Version {
        Version { time, origin: 1 }
    }

    #[test]
    fn a_write_to_a_key_that_was_absent_is_remembered_for_a_while() {
        let mut watched = Watched::default();
        watched.written(1, version(5));
        assert_eq!(watched.watch(1, Version::ZERO, 0), Version::ZERO);
        watched.written(1, version(6));
        watched.written(2, version(7));
        assert_eq!([1, 2].map(|hash| watched.newest(hash, Version::ZERO)), [version(6), Version::ZERO]);
        assert_eq!(watched.watch(1, Version::ZERO, 10), version(6));
        assert_eq!(watched.watch(1, version(9), 10), version(9));
        watched.tick(10 + RETENTION_MS - 1);
        assert_eq!(watched.held.len(), 1);
        watched.tick(10 + RETENTION_MS);
        assert!(watched.held.is_empty());
    }

    #[test]
    fn the_number_of_keys_is_bounded() {
        let mut watched = Watched::default();
        for hash in 0..KEYS_MAX as u64 + 10 {
            watched.watch(hash, Version::ZERO, 0);
        }
        assert_eq!(watched.held.len(), KEYS_MAX);
    }
}
