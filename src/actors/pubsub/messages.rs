//! Messages accepted by the pub/sub broker, and their results.

use std::sync::Arc;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::inbox::Inbox;
use crate::base::channel::Kind;
use crate::base::counters::Counters;
use crate::base::id::NodeId;
use crate::base::notify::Classes;
use crate::cluster::pubsub::{Change, QueuedMessage};

/// The node's subscription limit was reached. No subscription was added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ERR node subscription limit reached, nothing was added")]
pub struct Full;

/// Adds new subscriptions for a client. Completes once all reachable members know about them, or after a timeout.
#[derive(Message)]
#[rtype(result = "Result<(), Full>")]
pub struct Subscribe {
    /// The client ID.
    pub id: u64,
    /// The client's message queue.
    pub inbox: Arc<Inbox>,
    /// The subscription kind.
    pub kind: Kind,
    /// Channel names or patterns, without duplicates.
    pub names: Vec<Bytes>,
}

/// Like [`Subscribe`], but completes as soon as this node has the subscriptions. The receiver reports the confirmation.
#[derive(Message)]
#[rtype(result = "Result<oneshot::Receiver<()>, Full>")]
pub(crate) struct Register(pub(crate) Subscribe);

/// Removes a client's subscriptions. After completion, no more messages for them are added to its inbox.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Unsubscribe {
    /// The client ID.
    pub id: u64,
    /// The names to remove, indexed by subscription kind.
    pub names: [Vec<Bytes>; 3],
}

/// Publishes a message. Returns the number of subscribers that it was sent to.
#[derive(Message)]
#[rtype(result = "u64")]
pub struct Publish {
    /// The channel kind.
    pub kind: Kind,
    /// The channel name.
    pub channel: Bytes,
    /// The message body.
    pub payload: Bytes,
}

/// Like [`Publish`], but also reaches subscriptions that other nodes have not advertised yet.
#[derive(Message)]
#[rtype(result = "u64")]
pub(crate) struct Broadcast(pub(crate) Publish);

/// Delivers messages published on a peer. Returns the number of local recipients of each.
#[derive(Message)]
#[rtype(result = "Vec<u64>")]
pub struct Deliver(pub Vec<QueuedMessage>);

/// Updates a peer's subscriptions. Returns false if the update is rejected and the peer must resend its full state.
#[derive(Message)]
#[rtype(result = "bool")]
pub struct UpdateInterest {
    /// The member.
    pub node: NodeId,
    /// The member's incarnation.
    pub incarnation: u64,
    /// The subscription changes.
    pub change: Change,
}

/// Sets the keyspace event classes for this node's subscribers. Completes like [`Subscribe`].
#[derive(Message)]
#[rtype(result = "()")]
pub struct SetClasses(pub Classes);

/// Requests the locally subscribed names that match a glob pattern.
#[derive(Message, Clone)]
#[rtype(result = "Vec<Bytes>")]
pub struct Names(pub Kind, pub Bytes);

/// Requests the number of local subscribers for each name.
#[derive(Message, Clone)]
#[rtype(result = "Vec<u64>")]
pub struct Counts(pub Kind, pub Vec<Bytes>);

/// Requests the broker's statistics.
#[derive(Message)]
#[rtype(result = "BrokerStats")]
pub struct AskStats;

/// The answer to [`AskStats`].
#[derive(Debug, Default, Clone)]
pub struct BrokerStats {
    /// Event counters.
    pub counters: Counters,
    /// Subscriptions of all clients.
    pub subscriptions: usize,
    /// Channels subscribed to.
    pub channels: usize,
    /// Patterns subscribed to.
    pub patterns: usize,
    /// Shard channels (`SSUBSCRIBE`) with subscribers.
    pub shard_channels: usize,
}
