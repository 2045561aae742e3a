//! The actors of a node. Each passes messages to an I/O-free core, performs the resulting effects and sets timers. Only
//! this layer uses actix.
//!
//! Each module imports only those before it: [`runtime`], [`ring`], [`gossip`], [`replication`], [`store`], `strong`,
//! [`router`],  [`repair`], [`pubsub`], [`connection`], `scheduler`, `blobs`, [`control`], [`node`].

#[doc(hidden)]
pub mod blobs;
pub mod connection;
pub mod control;
pub mod gossip;
pub mod node;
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
#[deprecated(note = "moved to `actors::connection::handles`")]
pub use self::connection::handles;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::connection::topology`")]
pub use self::connection::topology;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::control::pages`")]
pub use self::control::pages as views;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::control::report`")]
pub use self::control::report;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::repair`")]
pub use self::repair as sync;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::runtime::admission`")]
pub use self::runtime::admission;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::runtime::auth`")]
pub use self::runtime::auth as guard;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::runtime::clock`")]
pub use self::runtime::clock;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::runtime::identity`")]
pub use self::runtime::identity;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::runtime::latency`")]
pub use self::runtime::latency;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::runtime::lazy_free`")]
pub use self::runtime::lazy_free as release;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::runtime::process`")]
pub use self::runtime::process;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::runtime::settings`")]
pub use self::runtime::settings as live;
#[doc(hidden)]
#[deprecated(note = "moved to `actors::store::shards`")]
pub use self::store::shards as local;
