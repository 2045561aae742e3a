//! The Rust client, Sentinel, memcached, pub/sub, tracking, the watch stream and the dashboard.

mod dashboard;
mod memcached;
mod memcached_binary;
mod pubsub;
pub(crate) mod rust;
mod sentinel;
mod stock;
pub(crate) mod tracking;
pub(crate) mod watch;
