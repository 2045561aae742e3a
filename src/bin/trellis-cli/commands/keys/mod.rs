//! Commands that read, write and watch keys.

pub(crate) mod basic;
pub(crate) mod causal;
pub(crate) mod changes;
pub(crate) mod history;
pub(crate) mod signing;
pub(crate) mod watch;
