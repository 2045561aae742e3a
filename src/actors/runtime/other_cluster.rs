//! A cluster of the same name that this node has met, and cannot merge with.

use std::time::Duration;

#[derive(Debug)]
pub(crate) struct OtherCluster {
    pub(crate) id: (u64, Option<u64>),
    /// This node's uptime at the last contact.
    pub(crate) met_at: Duration,
    pub(crate) problem: String,
}
