//! The actors of a node. Each passes messages to an I/O-free core, performs the resulting effects and sets timers. Only
//! this layer uses actix.
//!
//! Each module imports only those before it: [`runtime`], `paths`, [`ring`], [`gossip`], [`replication`], [`store`],
//! `strong`, [`router`], [`repair`], [`pubsub`], [`connection`], `scheduler`, `blobs`, `catalog`, [`control`],
//! [`node`].

#[doc(hidden)]
pub mod blobs;
mod catalog;
pub mod connection;
pub mod control;
mod deprecated;
pub mod gossip;
pub mod node;
pub(crate) mod paths;
pub mod pubsub;
pub mod repair;
pub mod replication;
pub mod ring;
pub mod router;
pub mod runtime;
pub(crate) mod scheduler;
pub mod store;
pub(crate) mod strong;

/// Mailbox size at which senders are parked. It does not bound memory (see ADR 1); admission control does.
const MAILBOX: usize = 1024;

#[doc(hidden)]
pub use self::deprecated::root::*;
