//! Admission control: limits the requests in flight on one arbiter, because actor mailboxes are unbounded. The
//! state belongs to one thread and needs no atomics.

use std::cell::Cell;
use std::rc::Rc;

use crate::base::limits::READ_CHUNK_BYTES;

/// Limits the number and total size of operations in flight.
#[derive(Debug)]
pub struct Admission {
    ops: Cell<usize>,
    bytes: Cell<usize>,
    ops_max: usize,
    bytes_max: usize,
}

/// Capacity reserved for one batch, released on drop.
#[derive(Debug)]
pub struct Permit {
    admission: Rc<Admission>,
    ops: usize,
    bytes: usize,
}

impl Admission {
    /// Creates a limit of `ops_max` operations and `bytes_max` bytes in total.
    pub fn new(ops_max: usize, bytes_max: usize) -> Self {
        Self { ops: Cell::new(0), bytes: Cell::new(0), ops_max, bytes_max }
    }

    /// Admits a batch if it fits. To avoid starvation, any batch is admitted when nothing is in flight, and a large
    /// batch may exceed the byte limit while half of it is free.
    pub fn admit(self: &Rc<Self>, ops: usize, bytes: usize) -> Option<Permit> {
        let in_flight = self.ops.get();
        let in_flight_bytes = self.bytes.get();
        let half = self.bytes_max / 2;
        let fits_bytes = in_flight_bytes + bytes <= self.bytes_max || bytes > half && in_flight_bytes <= half;
        let fits = in_flight + ops <= self.ops_max && fits_bytes;
        if !fits && in_flight > 0 {
            return None;
        }
        self.ops.set(in_flight + ops);
        self.bytes.set(in_flight_bytes + bytes);
        Some(Permit { admission: self.clone(), ops, bytes })
    }

    /// Operations in flight.
    pub fn ops(&self) -> usize {
        self.ops.get()
    }

    /// Bytes in flight.
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }
}

/// Bytes that the connections of one arbiter hold of unfinished commands, queued transactions and subscriptions.
/// Connections that hold little are not counted. Unread replies have a node-wide budget of their own.
#[derive(Debug)]
pub struct Budget {
    used: Cell<usize>,
    max: usize,
}

impl Budget {
    /// Creates a budget of `max` bytes.
    pub fn new(max: usize) -> Self {
        Self { used: Cell::new(0), max }
    }

    /// Returns true if connections that already use the budget must not grow.
    pub fn is_used_up(&self) -> bool {
        self.used.get() >= self.max
    }

    /// Returns true if usage is at least twice the budget, so no connection may grow.
    pub fn is_overdrawn(&self) -> bool {
        self.used.get() >= self.max.saturating_mul(2)
    }
}

/// One connection's part of a [`Budget`], released on drop.
#[derive(Debug)]
pub struct Share {
    budget: Rc<Budget>,
    held: Cell<usize>,
}

impl Share {
    /// Bytes per connection that are not counted, so that small commands proceed when the budget is exhausted.
    pub const FREE_BYTES: usize = READ_CHUNK_BYTES;

    /// Creates an empty share.
    pub fn of(budget: Rc<Budget>) -> Self {
        Self { budget, held: Cell::new(0) }
    }

    /// Returns true if the connection holds more than [`Self::FREE_BYTES`].
    pub fn is_counted(&self) -> bool {
        self.held.get() > 0
    }

    /// Records the connection's current usage. Callers must check [`Budget::is_used_up`] before they grow.
    pub fn hold(&self, bytes: usize) {
        let bytes = bytes.saturating_sub(Self::FREE_BYTES);
        self.budget.used.set(self.budget.used.get() + bytes - self.held.replace(bytes));
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.hold(0);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.admission.ops.set(self.admission.ops.get() - self.ops);
        self.admission.bytes.set(self.admission.bytes.get() - self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_permit_releases_capacity() {
        let admission = Rc::new(Admission::new(10, 100));
        let first = admission.admit(8, 10);
        assert!(first.is_some() && admission.admit(3, 1).is_none());
        let second = admission.admit(1, 50);
        assert!(second.is_some() && admission.admit(1, 41).is_none());
        drop(second);
        drop(first);
        assert!(admission.admit(3, 100).is_some());
        assert_eq!((admission.ops(), admission.bytes()), (0, 0));
    }

    #[test]
    fn share_counts_excess_bytes_until_dropped() {
        let budget = Rc::new(Budget::new(100));
        let one = Share::of(budget.clone());
        let other = Share::of(budget.clone());
        one.hold(Share::FREE_BYTES);
        other.hold(Share::FREE_BYTES + 99);
        assert!(!budget.is_used_up());
        one.hold(Share::FREE_BYTES + 1);
        assert!(budget.is_used_up());
        one.hold(3);
        assert!(!budget.is_used_up());
        one.hold(usize::MAX / 2);
        drop((one, other));
        assert_eq!(budget.used.get(), 0);
    }

    #[test]
    fn large_batch_is_admitted_while_half_is_free() {
        let admission = Rc::new(Admission::new(10, 100));
        let half = admission.admit(1, 50);
        assert!(half.is_some() && admission.admit(1, 500).is_some() && admission.admit(1, 51).is_some());
        let more = admission.admit(1, 1);
        assert!(more.is_some() && admission.admit(1, 51).is_none() && admission.admit(1, 49).is_some());
    }

    #[test]
    fn oversized_batch_is_admitted_alone() {
        let admission = Rc::new(Admission::new(10, 100));
        let large = admission.admit(1, 1_000);
        assert!(large.is_some() && admission.admit(1, 1).is_none());
    }
}
