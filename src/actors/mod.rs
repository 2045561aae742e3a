//! The actors of a node. Each passes messages to an I/O-free core, performs the resulting effects and sets timers. Only
//! this layer uses actix.
//!
//! Each module imports only those before it: [`runtime`], `paths`, [`ring`], [`gossip`], [`replication`], [`store`],
//! `strong`, [`router`], [`repair`], [`pubsub`], [`connection`], `scheduler`, `blobs`, `catalog`, [`control`],
//! `offline`, [`node`].

/// Implements `Handler` for each function, from the types of its actor, message and result. The context is optional.
macro_rules! handlers {
    (@result) => { () };
    (@result $result:ty) => { $result };
    (@context) => { _ };
    (@context $ctx:ident) => { $ctx };
    ($($(#[$doc:meta])* fn handle(
        $this:ident: &mut $actor:ty,
        $first:tt $($name:ident)? $(($($tuple:tt)*))? $({$($fields:tt)*})?: $message:ty
        $(, $ctx:ident: &mut Context<Self>)? $(,)?
    ) $(-> $result:ty)? $body:block)*) => {$(
        impl actix::Handler<$message> for $actor {
            type Result = handlers!(@result $($result)?);

            $(#[$doc])*
            fn handle(
                &mut $this,
                $first $($name)? $(($($tuple)*))? $({$($fields)*})?: $message,
                handlers!(@context $($ctx)?): &mut Self::Context,
            ) -> Self::Result $body
        }
    )*};
}

#[doc(hidden)]
pub mod blobs;
mod catalog;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod connection;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod control;
mod deprecated;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod gossip;
pub mod node;
#[doc(hidden)]
pub mod offline;
pub(crate) mod paths;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod pubsub;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod repair;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod replication;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod ring;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod router;
pub mod runtime;
pub(crate) mod scheduler;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod store;
pub(crate) mod strong;

/// Mailbox size at which senders are parked. It does not bound memory (see ADR 1); admission control does.
const MAILBOX: usize = 1024;

#[doc(hidden, no_inline)]
pub use self::deprecated::root::*;
