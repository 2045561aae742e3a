//! The periodic work on the search indexes of a store, whether an actor or a Raft group has it.

use std::sync::LazyLock;
use std::thread;

use super::clock::Clock;
use crate::storage::Store;

/// Graphs may take half the cores.
static THREADS_MAX: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)));

/// Does a step of it, and starts a thread for the graphs of vectors if they need one. Returns true if more remains.
pub(crate) fn maintain(store: &mut Store, clock: Clock) -> bool {
    let has_work = store.maintain_indexes(clock.unix_ms());
    let linking = store.start_linking(*THREADS_MAX);
    #[cfg(any(test, feature = "sim"))]
    if clock.is_simulated() {
        store.verify_indexes();
        if let Some(linking) = linking {
            linking.run();
        }
        return has_work;
    }
    if let Some(linking) = linking
        && let Err(error) = thread::Builder::new().name("vector graphs".into()).spawn(|| linking.run())
    {
        tracing::debug!(%error, "cannot start a thread for vector graphs; queries scan until the next attempt");
    }
    has_work
}
