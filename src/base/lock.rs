//! Lock modes, slot sets, and a node's record of recent write locks.

use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use super::slot::{SLOTS, Slot};

/// Why slots are locked. Variants are encoded by position, so only append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LockMode {
    /// Excludes writes.
    Read,
    /// Excludes everything.
    Write,
    /// Excludes other transactions but no single command, because a flush can take long.
    Flush,
}

/// A sorted set of hash slots, the unit of locking.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Slot>")]
pub(crate) struct SlotSet(Vec<Slot>);

impl SlotSet {
    pub(crate) fn all() -> Self {
        Self((0..SLOTS).map(Slot).collect())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn is_all(&self) -> bool {
        self.len() == usize::from(SLOTS)
    }

    pub(crate) fn contains(&self, slot: Slot) -> bool {
        self.0.binary_search(&slot).is_ok()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Slot> {
        self.0.iter().copied()
    }

    /// Adds the slots of `other`.
    pub(crate) fn add(&mut self, other: &Self) {
        if self.is_empty() {
            return self.0.clone_from(&other.0);
        }
        self.0.extend(other.iter());
        // The stable sort merges two sorted runs in linear time.
        self.0.sort();
        self.0.dedup();
    }
}

impl From<Vec<Slot>> for SlotSet {
    fn from(mut slots: Vec<Slot>) -> Self {
        slots.retain(|slot| slot.0 < SLOTS);
        slots.sort_unstable();
        slots.dedup();
        Self(slots)
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        Vec::from_iter(slots).into()
    }
}

/// When each slot was last locked for writing on this node, in Unix microseconds. The stores write it, and any thread
/// reads it to learn whether a transaction may have committed during a read of several keys.
#[derive(Debug)]
pub(crate) struct LockActivity(Box<[AtomicU64]>);

impl Default for LockActivity {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl LockActivity {
    /// The time of a slot that is still locked.
    pub(crate) const LOCKED: u64 = u64::MAX;

    pub(crate) fn set(&self, slots: &SlotSet, until_us: u64) {
        for slot in slots.iter() {
            self.0[usize::from(slot.0)].store(until_us, Ordering::Release);
        }
    }

    pub(crate) fn locked_until_us(&self, slot: Slot) -> u64 {
        self.0[usize::from(slot.0)].load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_sets_are_sorted_and_valid() {
        let mut slots = SlotSet::from([9, 2, 9, SLOTS].map(Slot).to_vec());
        slots.add(&[5, 2].map(Slot).into_iter().collect());
        assert_eq!(Vec::from_iter(slots.iter()), [2, 5, 9].map(Slot));
    }
}
