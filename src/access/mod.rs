//! Authentication of users and cluster members, and login throttling. Takes time and randomness as arguments and does
//! no I/O.

pub mod budget;
pub(crate) mod denial_log;
mod deprecated;
pub mod handshake;
pub mod keys;
pub(crate) mod runtime_users;
pub mod seal;
pub mod throttle;
pub mod users;

#[doc(hidden)]
pub use self::deprecated::root::*;
