//! The Rust client, Sentinel, memcached, tracking, the watch stream and the dashboard.

mod dashboard;
mod memcached;
mod memcached_binary;
pub(crate) mod rust;
mod sentinel;
mod stock;
pub(crate) mod tracking;
pub(crate) mod watch;
