//! Stores a key's chain as system keys: a record for each transaction, and a summary at height 0.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::base::database;
use crate::base::hlc::UnixMs;
use crate::base::slot::Slot;
use crate::base::system_key::{self, Kind};
use crate::protocol::history::{Chain, Data, Hash, Hex, Operation, Position, Transaction};
use crate::protocol::keyspace::Keyspace;
use crate::protocol::record::{decode, encode};
use crate::storage::store::Store;

/// Bounds the work of a write after the retention has been lowered.
const TRIMMED_PER_WRITE: usize = 64;

#[derive(Default, Serialize, Deserialize)]
struct Summary {
    keyspace: String,
    checkpoint: Position,
    head: Position,
    exists: bool,
    expires_at: Option<UnixMs>,
}

pub(super) struct StoredChain {
    /// Has no entries.
    pub(super) chain: Chain,
    /// The state of the key after the latest transaction.
    pub(super) exists: bool,
    expires_at: Option<UnixMs>,
    /// The start of the records' keys.
    prefix: Bytes,
    retention: u64,
}

fn record_key(prefix: &[u8], height: u64) -> Vec<u8> {
    [prefix, &height.to_be_bytes()].concat()
}

fn record<T: DeserializeOwned>(store: &Store, prefix: &[u8], height: u64) -> Option<T> {
    let key = record_key(prefix, height);
    let (table, key) = store.find(&key);
    decode(store.data.tables[table].peek(key)?.value())
}

impl StoredChain {
    pub(super) fn load(store: &Store, rule: &Keyspace, stored_key: &[u8]) -> Self {
        let prefix = system_key::new(Kind::History, Slot::of(stored_key), &Hash::of(stored_key).0);
        let Summary { keyspace, checkpoint, head, exists, expires_at } =
            record(store, &prefix, 0).unwrap_or_else(|| Summary { keyspace: rule.name.clone(), ..Summary::default() });
        let (db, key) = database::split(stored_key);
        let key = Data(Bytes::copy_from_slice(key));
        let keyspace_id = Hex(rule.id.to_be_bytes());
        let chain = Chain { keyspace, keyspace_id, db, key, checkpoint, head, ..Chain::default() };
        Self { chain, exists, expires_at, prefix, retention: rule.history }
    }

    pub(super) fn entry(&self, store: &Store, height: u64) -> Option<Transaction> {
        if height == 0 { None } else { record(store, &self.prefix, height) }
    }

    /// Records the expiry of the latest value, if it is due at `now`.
    pub(super) fn expire(&mut self, store: &mut Store, now: UnixMs) {
        if let Some(time) = self.expires_at.filter(|time| *time <= now) {
            self.append(store, self.chain.draft(Operation::Expire, Data::default(), 0), time);
        }
    }

    /// Completes a draft and makes it the head. `time` is cluster time.
    pub(super) fn append(&mut self, store: &mut Store, mut entry: Transaction, time: UnixMs) {
        // An expiry must have the time that the previous entry states, even if the clocks were corrected since.
        let is_expiry = entry.operation == Operation::Expire;
        let stated = is_expiry.then(|| self.entry(store, self.chain.head.height)?.expires_at()).flatten();
        entry.time_ms = stated.unwrap_or_else(|| store.wall.to_wall(time));
        entry.hash = self.chain.hash(&entry);
        self.chain.head = entry.position();
        self.expires_at = (entry.ttl_ms > 0).then(|| time.saturating_add(entry.ttl_ms));
        self.exists = !matches!(entry.operation, Operation::Delete | Operation::Expire);
        self.put(store, entry.height, &encode(&entry));
        self.trim(store);
        let Self { chain: Chain { ref keyspace, checkpoint, head, .. }, exists, expires_at, .. } = *self;
        self.put(store, 0, &encode(&Summary { keyspace: keyspace.clone(), checkpoint, head, exists, expires_at }));
    }

    fn put(&self, store: &mut Store, height: u64, record: &[u8]) {
        store.execution.history_bytes += record.len();
        store.put_system(&record_key(&self.prefix, height), record, None, 0);
    }

    /// Advances the checkpoint. It never stops before an expiry, which only the previous entry can justify.
    fn trim(&mut self, store: &mut Store) {
        let excess = self.chain.checkpoint.height + 1..=self.chain.head.height.saturating_sub(self.retention);
        for height in excess.take(TRIMMED_PER_WRITE) {
            let Some(next) = self.entry(store, height + 1).filter(|next| next.operation != Operation::Expire) else {
                continue;
            };
            for trimmed in self.chain.checkpoint.height + 1..=height {
                store.delete(&record_key(&self.prefix, trimmed), 0);
            }
            self.chain.checkpoint = Position { height, hash: next.prev_hash };
        }
    }
}
