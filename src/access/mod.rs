//! Authentication of users and cluster members, and login throttling. Takes time and randomness as arguments and does
//! no I/O.

pub mod budget;
pub mod handshake;
pub mod keys;
pub mod seal;
pub mod throttle;
pub mod users;

// Aliases for names of release 0.1.0.
#[doc(hidden)]
#[deprecated(note = "renamed")]
pub use self::handshake as greeting;
