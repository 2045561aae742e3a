//! Authentication of users and cluster members, and login throttling. Takes time and randomness as arguments and does
//! no I/O.

pub mod budget;
pub mod greeting;
pub mod keys;
pub mod seal;
pub mod throttle;
pub mod users;
