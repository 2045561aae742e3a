//! The actors of a node. Each passes messages to an I/O-free core, performs the resulting effects and sets timers. Only
//! this layer uses actix.

pub mod admission;
mod changes;
pub mod clock;
pub mod connection;
pub mod gossip;
pub mod guard;
pub mod handles;
pub mod identity;
pub mod latency;
pub mod live;
pub mod local;
pub mod node;
mod plan;
pub mod process;
pub mod pubsub;
pub mod release;
pub mod replication;
pub mod report;
pub mod ring;
pub mod router;
pub mod store;
pub mod sync;
pub mod topology;
pub mod views;

/// Mailbox size at which senders are parked. It does not bound memory (see ADR 1); admission control does.
const MAILBOX: usize = 1024;
