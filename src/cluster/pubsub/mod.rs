//! Cluster-wide pub/sub state: local subscriptions, the subscriptions exchanged with peers, and publish queues. See ADR
//! 0014.

mod advertised;
mod interest;
mod publish_queue;
mod subscriptions;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use crate::base::channel::Kind;
use crate::base::notify::Classes;

pub use advertised::AdvertisedSubscriptions;
pub use interest::Interest;
pub use publish_queue::{Publications, PublishQueue, QueuedMessage};
pub use subscriptions::SubscriptionTable;

/// Maximum names advertised individually. Above this a node asks for every message.
pub const INTEREST_NAMES_MAX: usize = 16 * 1024;
/// Maximum total size of the advertised names.
pub const INTEREST_BYTES_MAX: usize = 1024 * 1024;

/// A name that is subscribed to.
pub type Name = (Kind, Bytes);

/// An update to a node's advertised subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The version that this applies to; 0 replaces the whole state.
    pub base: u64,
    /// The resulting version.
    pub version: u64,
    /// Whether the node wants every message.
    pub everything: bool,
    /// The keyspace event classes that the node wants.
    pub classes: Classes,
    /// Newly subscribed names.
    pub added: Vec<Name>,
    /// Names that are no longer subscribed.
    pub removed: Vec<Name>,
}

#[doc(hidden)]
pub use super::deprecated::pubsub::*;
