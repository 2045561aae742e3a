//! Keeps replicas equal: comparison, transfer of large values, and the collection of tombstones.

pub(super) mod compare;
pub(crate) mod demote;
mod horizon;
pub(crate) mod key_state;
pub(super) mod ranges;
pub(super) mod transfer;
pub(super) mod walk;
mod watermark;
