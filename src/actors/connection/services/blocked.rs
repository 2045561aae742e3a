//! The commands of this node's clients that are blocked on a key, such as `BLPOP`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::task::Waker;

use bytes::Bytes;

use crate::base::mutex::lock;
use crate::cluster::blocked::ClientQueues;
use crate::protocol::waiters::{Ticket, Wait};

/// The blocked commands of all arbiters. Events are sent under the lock, which keeps them in order.
#[derive(Debug, Default)]
pub(in crate::actors::connection) struct BlockedClients(Mutex<State>);

#[derive(Debug, Default)]
pub(in crate::actors::connection) struct State {
    pub(in crate::actors::connection) commands: BTreeMap<Ticket, Blocked>,
    pub(in crate::actors::connection) queues: ClientQueues,
}

#[derive(Debug)]
pub(in crate::actors::connection) struct Blocked {
    pub(in crate::actors::connection) client: u64,
    pub(in crate::actors::connection) ready: BTreeSet<Bytes>,
    /// Set by `CLIENT UNBLOCK`: whether the command ends with an error.
    pub(in crate::actors::connection) unblocked: Option<bool>,
    pub(in crate::actors::connection) waker: Waker,
}

impl State {
    pub(in crate::actors::connection) fn signal(&mut self, client: Ticket, key: &Bytes) {
        if let Some(blocked) = self.commands.get_mut(&client) {
            blocked.ready.insert(key.clone());
            blocked.waker.wake_by_ref();
        }
    }
}

impl BlockedClients {
    pub(in crate::actors::connection) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    pub(in crate::actors::connection) fn count(&self) -> usize {
        lock(&self.0).commands.len()
    }

    /// Ends a client's wait. Returns false if it is not blocked.
    pub(in crate::actors::connection) fn unblock(&self, client: u64, with_error: bool) -> bool {
        let mut state = lock(&self.0);
        let Some(blocked) = state.commands.values_mut().find(|blocked| blocked.client == client) else { return false };
        blocked.waker.wake_by_ref();
        blocked.unblocked.replace(with_error).is_none()
    }

    /// See [`ClientQueues::keys_to_try`].
    pub(in crate::actors::connection) fn keys_to_try(&self, waits: &[Wait]) -> Option<Vec<usize>> {
        lock(&self.0).queues.keys_to_try(waits)
    }
}
