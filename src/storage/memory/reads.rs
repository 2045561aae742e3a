//! Shares the eviction order between replicas: a log of the keys read here, and the ages of entries for a replica that
//! joins or restarts. Tested in `tests/integration/storage/eviction.rs`.

use crate::base::hlc::Version;
use crate::base::slot::Partition;
use crate::storage::state::AGE_MAX;
use crate::storage::store::Store;
use crate::storage::table::{Access, At, Stamp, stable_hash};

/// A read is logged only if it moves the entry's stamp into another period of this many ticks, so a hot key is logged
/// about 16 times per cache turnover with `lru` and twice with `lfu`, however often it is read.
const PERIOD_TICKS: u16 = 8;
/// Keys, and bytes of keys, logged between two calls of [`Store::open_read_log`]. Further reads are not shared.
const LOGGED_KEYS_MAX: usize = 8_192;
const LOGGED_BYTES_MAX: usize = 256 * 1024;
/// An age is sent in these bits of the key's hash.
const AGE_MASK: u64 = Stamp::COUNT as u64 - 1;

impl Store {
    /// Renews the allowance of the read log, or stops logging.
    pub(crate) fn open_read_log(&mut self, enabled: bool) {
        self.reads.is_open = enabled && self.policy.is_cache();
        self.reads.keys_left = LOGGED_KEYS_MAX;
        self.reads.bytes_left = LOGGED_BYTES_MAX;
    }

    /// Logs a read of an entry whose stamp has not been updated yet.
    pub(in crate::storage) fn log_read(&mut self, table: usize, at: At, key: &[u8]) {
        let (segment, slot) = at;
        let Some(slot) = self.data.tables[table].segments()[segment].live().slot(slot) else { return };

        let period = |stamp| Stamp::default().age(stamp) / PERIOD_TICKS;
        let new_stamp = self.data.uses.repeat_access().repeat_access(slot.stamp());
        if period(slot.stamp()) != period(new_stamp) {
            self.reads.push(key, self.data.uses.youngest());
        }
    }

    /// Returns true if the cache turns over so fast that the logged reads cannot wait for the next tick.
    pub(crate) fn reads_are_due(&self) -> bool {
        !self.reads.ends.is_empty()
            && self.node_bytes() > self.policy.budget() / 2
            && self.reads.since.age(self.data.uses.youngest()) >= PERIOD_TICKS
    }

    /// Counts a read on another replica as a use. Returns true if the value is missing here and may be fetched.
    pub(crate) fn apply_read(&mut self, key: &[u8]) -> bool {
        let (table, hashed) = self.find(key);
        let Some(at) = self.data.tables[table].locate(hashed) else {
            return self.policy.is_cache() && !self.supersedes(key, Version::ZERO);
        };
        self.touch(table, at);
        false
    }

    /// Stops or resumes the use clock. Copying a partition must not age the entries that were copied before it.
    pub(crate) fn pause_use_clock(&mut self, paused: bool) {
        self.data.uses.is_paused = paused;
    }

    /// The key hash and age of each value in one segment of a partition. Empty past the last segment that has values.
    pub(crate) fn ages(&self, partition: Partition, page: usize) -> Vec<u64> {
        let segment = self.table(partition).segments().iter().filter(|segment| segment.len() > 0).nth(page);
        let slots = segment.into_iter().flat_map(|segment| segment.live().slots());
        let now = self.data.uses.youngest();

        let reports = slots.filter_map(|slot| {
            let hash = stable_hash(slot.get()?.key()) & !AGE_MASK;
            Some(hash | u64::from(slot.stamp().age(now)))
        });
        reports.collect()
    }

    /// Gives entries the ages that another replica reported with [`Store::ages`].
    pub(crate) fn set_ages(&mut self, partition: Partition, mut ages: Vec<u64>) {
        ages.sort_unstable();
        let (Some(first), Some(last)) = (ages.first(), ages.last()) else { return };
        let index = self.index(partition);
        let now = self.data.uses.youngest();
        let table = &self.data.tables[index];
        let segments = table.segments_from(*first).take_while(|(_, start, _)| start <= last);

        let mut matched = Vec::new();
        for entry in segments.flat_map(|(segment, ..)| segment.iter()) {
            let hash = stable_hash(entry.key()) & !AGE_MASK;
            if let Ok(position) = ages.binary_search_by_key(&hash, |report| report & !AGE_MASK)
                && let Some(at) = table.locate(self.hash.of(entry.key()))
            {
                matched.push((at, (ages[position] & AGE_MASK) as u16));
            }
        }

        for (at, age) in matched {
            // Stamps wrap around, so this subtracts the age.
            let stamp = now.after(Stamp::COUNT - age.min(AGE_MAX));
            self.data.tables.touch(index, at, Access::at(stamp));
        }
    }
}
