//! The store's implementation of the transaction interface that commands run against.

use super::{Mutated, OUT_OF_MEMORY, Target};
use crate::base::eviction::Eviction;
use crate::base::hlc::{UnixMs, Version};
use crate::base::notify::Classes;
use crate::protocol::commands::ErrorText;
use crate::protocol::commands::store::{Access, Metadata, NewValue, Stored, Transaction};
use crate::storage::packed::{Slot, Value};
use crate::storage::store::{OutOfMemory, Store};

/// A transaction that applies each write immediately and reports the new entry to `mutated`.
pub(super) struct KeyTransaction<'a, M> {
    pub(super) store: &'a mut Store,
    pub(super) target: Target<'a>,
    pub(super) mutated: &'a mut M,
}

impl<M: Mutated> Transaction for KeyTransaction<'_, M> {
    fn now(&self) -> UnixMs {
        self.target.now
    }

    fn value_bytes_max(&self) -> usize {
        self.store.config.value_bytes_max
    }

    fn eviction(&self) -> Eviction {
        self.store.config.eviction
    }

    fn get(&mut self, access: Access) -> Option<Stored<'_>> {
        let Target { table, key, now } = self.target;
        let position = self.store.locate(table, key, now, access == Access::Read);
        if access != Access::Update {
            self.store.count_lookup(position.is_some());
        }
        let live = self.store.tables[table].at(position?)?;
        Some(Stored {
            value: live.value(),
            shared: live.shared(),
            len: live.value_bytes(),
            version: live.version(),
            metadata: Metadata { expires_at: live.deadline(), flags: live.client_flags() },
        })
    }

    fn memory_bytes(&mut self) -> usize {
        self.store.peek_value(self.target).map_or(0, |live| live.memory() + size_of::<Slot>())
    }

    fn put(&mut self, value: NewValue<'_>, metadata: Metadata) -> Result<(), ErrorText> {
        let value = match value {
            NewValue::Copied(bytes) => Value::Copied(bytes),
            NewValue::Owned(bytes) => Value::Owned(bytes),
        };
        let stored = self.store.store(self.target, value, metadata.expires_at, metadata.flags, self.mutated);
        stored.map_err(|OutOfMemory| OUT_OF_MEMORY.into())
    }

    fn delete(&mut self) {
        self.store.remove(self.target, self.mutated);
    }

    fn set_expiry(&mut self, expires_at: Option<UnixMs>) {
        let Target { table, key, now } = self.target;
        if expires_at.is_some_and(|at| at <= now) {
            return self.delete();
        }
        let table = &mut self.store.tables[table];
        let previous = table.version(key).unwrap_or(Version::ZERO);
        table.restamp(key, self.store.hlc.stamp(now, previous), expires_at, &mut self.store.usage);
        if let Some(live) = table.peek(key) {
            self.store.journal.entry(key.bytes, live.entry());
            (self.mutated)(key.bytes, live.entry());
        }
    }

    fn notify(&mut self, class: Classes, event: &'static str) {
        self.store.notices.emit(class, event);
    }
}
