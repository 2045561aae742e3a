//! A node's one memory budget. Each store, each Raft replica and the blob chunks in memory have an [`Account`] with it.
//!
//! An account reports after a batch of work and learns what the others use, so the totals are at most one batch old.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::eviction::Eviction;
use super::limits::HUGE_VALUE_BYTES;

/// The limit divided by this is left for cached keys, so that sampling still finds them.
const CACHE_SHARE: usize = 16;
/// A store reports within a batch if its use has changed by this much.
const STEP_BYTES_MAX: usize = 64 << 10;

/// During a restore, the limit is higher by itself divided by this: restored keys may take more memory than they did.
const RESTORE_SHARE: usize = 8;
/// A node with a lower limit may use as much memory for its work as one with this limit.
const WORKING_LIMIT_MIN: usize = 128 << 20;
/// The allocator may hold the data's memory divided by this in partly used pages.
const ALLOCATOR_SHARE: usize = 4;
/// The program, its threads and its small buffers.
const PROCESS_BYTES: usize = 32 << 20;

// The copies of a huge value that may exist at once on one node, beside the request.
/// A request that is forwarded, or a result and its log record.
pub(crate) const PLAIN_COPIES: usize = 2;
/// A string that is replicated without Raft.
pub(crate) const REPLICATED_COPIES: usize = 3;
/// A collection that a command builds, what it builds it from, and its log record.
pub(crate) const RESULT_COPIES: usize = 3;
/// The arguments of a write to a collection.
pub(crate) const ARGUMENT_COPIES: usize = 5;
/// The same for hash fields that get an expiry time, which an index holds again.
pub(crate) const EXPIRING_COPIES: usize = 2 * ARGUMENT_COPIES;
/// A value that passes through a router from one partition to another, or through a transaction's draft.
pub(crate) const ROUTED_COPIES: usize = 7;

const LACKS_WORKING_MEMORY: &str = "OOM the command needs more memory to run than 'maxmemory' leaves, nothing was done";

/// The memory of one account or of several. Every field but `evictable_keys` is a part of `bytes`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryUse {
    pub(crate) bytes: usize,
    /// What neither eviction nor offloading can free. Raft logs are excluded, because they shrink.
    pub(crate) unevictable: usize,
    /// Jobs and the other system keys.
    pub(crate) system: usize,
    /// Strong data, Raft logs and blob chunks.
    pub(crate) outside_stores: usize,
    pub(crate) raft_logs: usize,
    pub(crate) tombstones: usize,
    pub(crate) evictable_keys: usize,
}

impl MemoryUse {
    /// Unevictable data outside the stores.
    pub(crate) fn fixed(bytes: usize) -> Self {
        Self { bytes, unevictable: bytes, outside_stores: bytes, ..Self::default() }
    }

    fn to_array(self) -> [usize; 7] {
        let Self { bytes, unevictable, system, outside_stores, raft_logs, tombstones, evictable_keys } = self;
        [bytes, unevictable, system, outside_stores, raft_logs, tombstones, evictable_keys]
    }

    fn from_array(values: [usize; 7]) -> Self {
        let [bytes, unevictable, system, outside_stores, raft_logs, tombstones, evictable_keys] = values;
        Self { bytes, unevictable, system, outside_stores, raft_logs, tombstones, evictable_keys }
    }
}

/// The most unevictable data that a node with this limit takes, if it can free its other data.
pub(crate) fn unevictable_bytes_max(limit: usize) -> usize {
    limit - limit / CACHE_SHARE
}

/// Fails if a command cannot have this many copies of a value in `spare_bytes`. Only huge values are refused.
pub(crate) fn check_copies(copies: usize, bytes: usize, spare_bytes: usize) -> Result<(), &'static str> {
    if bytes < HUGE_VALUE_BYTES || copies * bytes <= spare_bytes { Ok(()) } else { Err(LACKS_WORKING_MEMORY) }
}

/// The precision with which a node keeps to this limit.
pub(crate) fn step_bytes(limit: usize) -> usize {
    (limit / 256).min(STEP_BYTES_MAX)
}

#[derive(Default)]
pub(crate) struct NodeMemory {
    totals: [AtomicUsize; 7],
    peak_bytes: AtomicUsize,
    /// 0 for none.
    limit: AtomicUsize,
    is_restoring: AtomicBool,
    /// The policy evicts or offloads.
    can_free: AtomicBool,
    wake_stores: OnceLock<Box<dyn Fn() + Send + Sync>>,
    is_waking: AtomicBool,
}

impl std::fmt::Debug for NodeMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.total().fmt(f)
    }
}

impl NodeMemory {
    pub(crate) fn set_limit(&self, bytes: u64, eviction: Eviction) {
        self.limit.store(usize::try_from(bytes).unwrap_or(usize::MAX), Relaxed);
        self.can_free.store(eviction != Eviction::Refuse, Relaxed);
    }

    pub(crate) fn limit(&self) -> Option<usize> {
        let limit = self.limit.load(Relaxed);
        let margin = if self.is_restoring.load(Relaxed) { limit / RESTORE_SHARE } else { 0 };
        (limit > 0).then(|| limit.saturating_add(margin))
    }

    /// Raises the limit a little, or lowers it again.
    pub(crate) fn set_restoring(&self, is_restoring: bool) {
        self.is_restoring.store(is_restoring, Relaxed);
    }

    /// The bound for a kind of buffer: the limit divided by `divisor`, but at least `min` and at most `max`.
    pub(crate) fn share(&self, divisor: usize, min: usize, max: usize) -> usize {
        self.limit().map_or(max, |limit| (limit / divisor).max(min).min(max))
    }

    /// What one command may use while it runs, so that the process stays below twice the limit.
    pub(crate) fn spare_bytes(&self) -> usize {
        let limit = self.limit.load(Relaxed);
        let data = self.totals[0].load(Relaxed);
        if limit == 0 {
            return usize::MAX;
        }
        let resident_max = limit.saturating_add(limit.max(WORKING_LIMIT_MIN));
        resident_max.saturating_sub(data + data / ALLOCATOR_SHARE + PROCESS_BYTES)
    }

    pub(crate) fn total(&self) -> MemoryUse {
        MemoryUse::from_array(self.totals.each_ref().map(|total| total.load(Relaxed)))
    }

    /// Records the node's current use, and returns the highest so far.
    pub(crate) fn update_peak(&self, bytes: usize) -> usize {
        let peak = self.peak_bytes.load(Relaxed);
        if bytes > peak { self.peak_bytes.fetch_max(bytes, Relaxed).max(bytes) } else { peak }
    }

    /// Sets what to call when an account takes the node above its limit. Idle stores may have to evict for it.
    pub(crate) fn on_excess(&self, wake_stores: impl Fn() + Send + Sync + 'static) {
        self.wake_stores.get_or_init(|| Box::new(wake_stores));
    }

    /// Allows the next call of the function that was given to [`Self::on_excess`].
    pub(crate) fn acknowledge_excess(&self) {
        self.is_waking.store(false, Relaxed);
    }

    fn wake_if_above_limit(&self, bytes: usize) {
        if self.limit().is_some_and(|limit| bytes.saturating_sub(limit) > step_bytes(limit))
            && self.can_free.load(Relaxed)
            && let Some(wake) = self.wake_stores.get()
            && !self.is_waking.swap(true, Relaxed)
        {
            wake();
        }
    }
}

/// One user's part of the node's memory. Dropping it releases that part.
#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) node: Arc<NodeMemory>,
    own: MemoryUse,
}

impl Account {
    pub(crate) fn new(node: Arc<NodeMemory>) -> Self {
        Self { node, own: MemoryUse::default() }
    }

    /// What was last reported.
    pub(crate) fn own(&self) -> MemoryUse {
        self.own
    }

    /// Replaces this account's use, and returns that of all the others.
    pub(crate) fn report(&mut self, own: MemoryUse) -> MemoryUse {
        let old = std::mem::replace(&mut self.own, own);
        let before = old.to_array();
        let now = own.to_array();
        let others = MemoryUse::from_array(std::array::from_fn(|n| {
            let total = &self.node.totals[n];
            // Atomic addition wraps, so a wrapped difference subtracts.
            match now[n].wrapping_sub(before[n]) {
                0 => total.load(Relaxed) - before[n],
                growth => total.fetch_add(growth, Relaxed) - before[n],
            }
        }));
        if own.bytes > old.bytes {
            self.node.update_peak(own.bytes + others.bytes);
            self.node.wake_if_above_limit(own.bytes + others.bytes);
        }
        others
    }

    /// The most unevictable data that this account may hold, or `None` if the node has no limit.
    pub(crate) fn unevictable_max(&self) -> Option<usize> {
        let limit = self.node.limit()?;
        let limit = if self.node.can_free.load(Relaxed) { unevictable_bytes_max(limit) } else { limit };
        Some(limit.saturating_sub(self.node.total().unevictable - self.own.unevictable))
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.report(MemoryUse::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_share_one_limit_and_wake_the_stores_once() {
        let node = Arc::<NodeMemory>::default();
        let wakes = Arc::new(AtomicUsize::new(0));
        let counted = wakes.clone();
        node.on_excess(move || _ = counted.fetch_add(1, Relaxed));
        node.set_limit(1_600, Eviction::Lru);
        let mut cache = Account::new(node.clone());
        let mut strong = Account::new(node.clone());
        cache.report(MemoryUse { bytes: 1_000, unevictable: 100, ..MemoryUse::default() });
        assert_eq!((strong.report(MemoryUse::fixed(600)).bytes, strong.unevictable_max()), (1_000, Some(1_400)));
        assert_eq!(wakes.load(Relaxed), 0);
        for bytes in [700, 800] {
            strong.report(MemoryUse::fixed(bytes));
        }
        assert_eq!(wakes.load(Relaxed), 1);
        drop(strong);
        assert_eq!(node.total(), cache.own());
    }
}
