//! Describes a store's copy of one key without reading its value.

use serde::{Deserialize, Serialize};

use crate::base::hlc::{UnixMs, Version};
use crate::storage::store::Store;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum KeyState {
    Absent,
    Present(Version),
    /// Deleted or expired.
    Deleted(Version),
}

impl Store {
    pub(crate) fn inspect(&self, key: &[u8], now: UnixMs) -> KeyState {
        let (table, key) = self.find(key);
        let table = &self.data.tables[table];
        match table.peek(key).filter(|entry| entry.is_visible(now)) {
            Some(entry) => KeyState::Present(entry.version()),
            None => table.entry(key).map_or(KeyState::Absent, |entry| KeyState::Deleted(entry.version)),
        }
    }
}
