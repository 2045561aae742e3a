//! The parts of a `Store` beside its data: policies, and the state of unfinished work. None refers to `Store`.

pub(super) mod eviction;
pub(super) mod execution;
pub(super) mod frequencies;
pub(super) mod memory;
pub(super) mod policy;
pub(super) mod progress;
pub(super) mod reads;
pub(super) mod scripts;
