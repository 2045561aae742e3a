//! A map from the keys of one batch, in insertion order.

use std::collections::HashMap; // the map is looked up, never walked

use bytes::Bytes;
use foldhash::fast::FixedState;

/// The position of each key.
pub(super) type KeyIndex = HashMap<Bytes, usize, FixedState>;

#[derive(Debug, Default)]
pub(super) struct KeyMap<V> {
    pub(super) entries: Vec<(Bytes, V)>,
    pub(super) index: KeyIndex,
}

impl<V: Default> KeyMap<V> {
    pub(super) fn reserve(&mut self, keys: usize) {
        self.entries.reserve(keys);
        self.index.reserve(keys);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        Some(&self.entries[*self.index.get(key)?].1)
    }

    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut V> {
        Some(&mut self.entries[*self.index.get(key)?].1)
    }

    pub(super) fn get_or_default(&mut self, key: Bytes) -> &mut V {
        let position = self.index.entry(key).or_insert_with_key(|key| {
            self.entries.push((key.clone(), V::default()));
            self.entries.len() - 1
        });
        &mut self.entries[*position].1
    }
}

impl<V: Default> FromIterator<(Bytes, V)> for KeyMap<V> {
    fn from_iter<I: IntoIterator<Item = (Bytes, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (key, value) in entries {
            *map.get_or_default(key) = value;
        }
        map
    }
}
