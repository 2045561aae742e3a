//! The state of `CLIENT TRACKING` that a node's threads share.

use std::sync::{Mutex, MutexGuard, Weak};

use tokio::task::AbortHandle;

use super::tracking_table::Table;
use crate::base::mutex::lock;

/// The tracking state of a node.
#[derive(Debug, Default)]
pub(in crate::actors::connection) struct Tracking {
    table: Mutex<Table>,
    pub(in crate::actors::connection) poller: tokio::sync::Mutex<Weak<Poller>>,
}

impl Tracking {
    pub(in crate::actors::connection) fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }
}

/// The task that reads the members' changed keys. Dropping this stops it.
#[derive(Debug)]
pub(in crate::actors::connection) struct Poller(pub(in crate::actors::connection) AbortHandle);

impl Drop for Poller {
    fn drop(&mut self) {
        self.0.abort();
    }
}
