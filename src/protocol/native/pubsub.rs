//! Pub/sub messages between members. The logic is in `cluster::pubsub`.

use serde::{Deserialize, Serialize};

use super::Key;
use crate::base::channel::Kind;
use crate::base::notify::Classes;

/// An update to a member's advertised subscriptions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionUpdate<'a> {
    /// The member.
    pub node: &'a str,
    /// The member's incarnation.
    pub incarnation: u64,
    /// The version that this update applies to, or 0 to replace all state.
    pub base: u64,
    /// The resulting version.
    pub version: u64,
    /// Whether the member wants every published message.
    pub everything: bool,
    /// The requested keyspace event classes.
    pub classes: Classes,
    /// New subscriptions.
    #[serde(borrow)]
    pub added: Vec<(Kind, Key<'a>)>,
    /// Removed subscriptions.
    #[serde(borrow)]
    pub removed: Vec<(Kind, Key<'a>)>,
}

/// A message for subscribers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published<'a> {
    /// The channel kind.
    pub kind: Kind,
    /// The channel name.
    #[serde(borrow)]
    pub channel: Key<'a>,
    /// The message body.
    #[serde(borrow)]
    pub payload: Key<'a>,
}
