//! Keyspaces and their policies, causal and immutable keys, and blobs.

mod blobs;
mod causal;
mod definitions;
mod immutable;
pub(crate) mod policy;
