//! Predicts which operations take long, so that a Raft group can run them on another thread.

use crate::base::op::{Op, OpKind, RenameStep};
use crate::base::slot::Partition;
use crate::commands::generic;
use crate::storage::store::Store;

/// Combining or copying values of this size takes tens of milliseconds.
const SLOW_BYTES: usize = 2 << 20;

impl Store {
    /// Returns true if the operation processes the whole of large values.
    #[inline]
    pub(in crate::storage) fn is_slow(&self, op: &Op) -> bool {
        let reads_all = match op.act {
            OpKind::Fold(_) | OpKind::Load { .. } | OpKind::Renaming(RenameStep::Load { .. }) | OpKind::Whole => true,
            OpKind::Command { .. } => generic::name(op).is_some_and(generic::combines_keys),
            _ => false,
        };
        let own_keys = || generic::stored_keys(op).filter(|key| self.has_partition(Partition::of(key)));
        reads_all && own_keys().map(|key| self.stored_bytes(&key)).sum::<usize>() >= SLOW_BYTES
    }
}
