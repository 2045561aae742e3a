//! Statistics, health, admin pages and membership changes, for both HTTP and the native protocol.
//!
//! Connections call this module only through `Handles::report` and `Handles::admin`.

pub(crate) mod jobs;
mod membership;
pub mod pages;
mod plan;
pub mod report;
pub(crate) mod watch;
