//! Decides when clients are served: pauses, draining, freezes and pipeline order.

pub(in crate::actors) mod drain;
pub(super) mod freeze;
pub(super) mod order;
pub(super) mod pause;
