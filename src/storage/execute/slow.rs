//! Predicts which operations take long, so that a Raft group can run them on another thread.

use crate::base::op::{Op, OpKind, RenameStep};
use crate::base::slot::Partition;
use crate::commands::request::ClusterOp;
use crate::commands::{dispatch, generic};
use crate::protocol::key_query::{Action, KeyQuery};
use crate::storage::store::Store;

/// Combining or copying values of this size takes tens of milliseconds.
const SLOW_BYTES: usize = 2 << 20;
/// So does listing or flushing this many keys. A swap takes ten times as long.
pub(in crate::storage) const SCANNED_KEYS_MAX: usize = 100_000;

impl Store {
    /// Returns true if a command on whole databases visits many keys.
    pub(in crate::storage) fn is_slow_on_databases(&self, op: &ClusterOp) -> bool {
        let ClusterOp::Keys { pattern } = op else { return false };
        match KeyQuery::decode(pattern).action {
            Action::Count | Action::RandomKey => false,
            Action::List | Action::ListType(_) | Action::Flush => self.len() > SCANNED_KEYS_MAX,
            Action::Swap(..) => self.len() > SCANNED_KEYS_MAX / 10 || self.live_bytes() > SLOW_BYTES,
        }
    }

    /// Returns true if the operation processes the whole of large values.
    #[inline]
    pub(in crate::storage) fn is_slow(&self, op: &Op) -> bool {
        let reads_all = match op.act {
            OpKind::Fold(_) | OpKind::Load { .. } | OpKind::Renaming(RenameStep::Load { .. }) | OpKind::Whole => true,
            OpKind::Command { .. } => generic::name(op).is_some_and(dispatch::combines_keys),
            _ => false,
        };
        let own_keys = || generic::stored_keys(op).filter(|key| self.has_partition(Partition::of(key)));
        reads_all && own_keys().map(|key| self.stored_bytes(&key)).sum::<usize>() >= SLOW_BYTES
    }
}
