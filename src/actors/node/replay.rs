//! Replays a data directory into one store, moving values to and from the cold store as needed.

use std::io;

use crate::base::hlc::{UnixMs, Version};
use crate::disk::ColdStore;
use crate::protocol::journal::Change;
use crate::storage::Store;

/// After a value is loaded, memory may grow by this much before values are offloaded. Otherwise a large value could be written
/// and read again for each of its deltas.
const SLACK_BYTES: usize = 32 * 1024 * 1024;

pub(super) struct Replay<'a> {
    store: &'a mut Store,
    cold: Option<&'a ColdStore>,
    /// Offloading pauses until the store uses this much memory.
    offload_at: Option<usize>,
    error: Option<io::Error>,
}

impl<'a> Replay<'a> {
    pub(super) fn begin(store: &'a mut Store, cold: Option<&'a ColdStore>) -> Self {
        store.begin_replay();
        Self { store, cold, offload_at: None, error: None }
    }

    pub(super) fn apply(&mut self, change: &Change<'_>, now: UnixMs) {
        let Some(cold) = self.cold else { return self.store.replay(change, now) };
        if let Some((key, version)) = self.store.cold_base(change) {
            self.load(cold, key, version);
        }
        self.store.replay(change, now);
        if self.offload_at.is_none_or(|bytes| self.store.memory_bytes() >= bytes) {
            self.offload(cold);
        }
    }

    /// Fails if the cold store could not be read.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.error.take().map_or(Ok(()), Err)?;
        if let Some(cold) = self.cold {
            self.offload(cold);
        }
        if let keys @ 1.. = self.store.lost_keys() {
            tracing::error!(
                keys,
                "cannot rebuild some values from disk; they are lost unless another replica has them"
            );
        }
        self.store.enable_journal();
        Ok(())
    }

    fn load(&mut self, cold: &ColdStore, key: &[u8], version: Version) {
        match cold.read(key, version) {
            Ok(Some(value)) => _ = self.store.load_value(key, version, &value),
            Ok(None) => {}
            Err(error) => self.error = Some(error),
        }
        self.offload_at.get_or_insert(self.store.memory_bytes() + SLACK_BYTES);
    }

    fn offload(&mut self, cold: &ColdStore) {
        self.offload_at = None;
        loop {
            let batch = self.store.offload(!cold.is_failed());
            if batch.is_empty() {
                return;
            }
            cold.insert(batch.into_iter().map(|offloaded| (offloaded.key, offloaded.version, offloaded.value)));
            cold.catch_up();
        }
    }
}
