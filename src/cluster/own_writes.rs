//! Tracks the partitions in which the local replica may lack a connection's writes.
//!
//! A router checks in numbered rounds that its node has received all writes. A round covers the writes that were
//! answered before it began.

use super::partition_set::PartitionSet;

/// The partitions that one connection must read from their coordinators.
#[derive(Debug, Default)]
pub(crate) struct OwnWrites {
    /// The partitions of the batch in flight, or of the next batch.
    pub(crate) in_flight: PartitionSet,
    /// Two sets of answered writes, each with the last round that does not cover it. Only the newer set grows, so the
    /// older one is confirmed even if the connection keeps writing.
    older: Option<(PartitionSet, u64)>,
    newer: Option<(PartitionSet, u64)>,
}

impl OwnWrites {
    /// Records that the batch in flight was answered. `begun` is the latest round that has begun.
    pub(crate) fn finish_batch(&mut self, begun: u64) {
        if !self.in_flight.is_empty() {
            let (written, _) = self.newer.unwrap_or_default();
            self.newer = Some((written.union(&std::mem::take(&mut self.in_flight)), begun));
        }
    }

    /// Returns the partitions that the connection may read locally, given those that `round` has confirmed.
    pub(crate) fn readable(&mut self, confirmed: &PartitionSet, round: u64) -> PartitionSet {
        let mut readable = confirmed.difference(&self.in_flight);
        for writes in [&mut self.older, &mut self.newer] {
            match writes {
                Some((written, begun)) if round <= *begun => readable = readable.difference(written),
                _ => *writes = None,
            }
        }
        if self.older.is_none() {
            self.older = self.newer.take();
        }
        readable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::slot::Partition;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_partition_is_readable_soon_after_its_write_is_confirmed_and_never_before(
            steps in prop::collection::vec((0u16..16, any::<bool>()), 1..200),
        ) {
            let mut own = OwnWrites::default();
            let mut round = 0u64;
            let mut written = std::collections::BTreeMap::new();
            for (partition, round_ends) in steps {
                own.in_flight.insert(Partition(partition));
                written.insert(partition, round + 1);
                let readable = own.readable(&PartitionSet::FULL, round);
                for (&partition, &begun) in &written {
                    let is_readable = readable.contains(Partition(partition));
                    let is_allowed = if is_readable { round > begun } else { round <= begun + 4 };
                    prop_assert!(is_allowed);
                }
                own.finish_batch(round + 1);
                round += u64::from(round_ends);
            }
        }
    }
}
