//! Commands that read, write and watch keys.

mod basic;
mod causal;
pub(crate) mod changes;
pub(crate) mod history;
pub(crate) mod signing;
pub(crate) mod watch;
