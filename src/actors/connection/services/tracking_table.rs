//! Records which clients of this node may have cached which keys. As in Redis, keys are tracked without their database.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::mailbox::{KEY_OVERHEAD, Mailbox};
use crate::commands::session::info::TrackingSizes;
use crate::commands::tracking::Options;

/// Beyond this size, keys are invalidated to make room.
const TABLE_BYTES_MAX: usize = 64 << 20;
/// Beyond this size, a client's own writes are reported to it like those of others.
const OWN_BYTES_MAX: usize = 256 << 10;

#[derive(Debug)]
struct Client {
    mailbox: Arc<Mailbox>,
    /// The client has read nothing since all its keys were invalidated.
    is_flushed: bool,
    /// The number of changes to skip for each key, one per write of this client. If another client's change is skipped
    /// instead, the client's own change follows and is reported.
    own_writes: BTreeMap<Bytes, usize>,
    own_bytes: usize,
}

impl Client {
    fn take_own_write(&mut self, key: &[u8]) -> bool {
        let Some(count) = self.own_writes.get_mut(key) else { return false };
        *count -= 1;
        if *count == 0 {
            self.own_writes.remove(key);
        }
        self.own_bytes -= key.len() + KEY_OVERHEAD;
        true
    }
}

#[derive(Debug, Default)]
pub(in crate::actors::connection) struct Table {
    clients: BTreeMap<u64, Client>,
    broadcasts: BTreeMap<u64, Options>,
    /// Keys with the IDs of their clients, and whether the client has read the key rather than only written it. The
    /// entries of a closed connection stay until they are invalidated.
    interests: BTreeMap<(Bytes, u64), bool>,
    /// The number of distinct keys in `interests`.
    keys: usize,
    bytes: usize,
}

impl Table {
    pub(in crate::actors::connection) fn sizes(&self) -> TrackingSizes {
        let mut prefixes = BTreeSet::new();
        for options in self.broadcasts.values() {
            prefixes.extend(options.prefixes.iter().cloned());
            if options.prefixes.is_empty() {
                prefixes.insert(Bytes::new());
            }
        }
        let clients = self.clients.len();
        let items = self.interests.len();
        TrackingSizes { clients, keys: self.keys, items, prefixes: prefixes.len() }
    }

    pub(in crate::actors::connection) fn add_client(&mut self, id: u64, mailbox: Arc<Mailbox>, options: &Options) {
        self.clients.insert(id, Client { mailbox, is_flushed: false, own_writes: BTreeMap::new(), own_bytes: 0 });
        if options.broadcast {
            self.broadcasts.insert(id, options.clone());
        }
    }

    pub(in crate::actors::connection) fn remove_client(&mut self, id: u64) {
        self.clients.remove(&id);
        self.broadcasts.remove(&id);
        if self.clients.is_empty() {
            *self = Self::default();
        }
    }

    pub(in crate::actors::connection) fn begin_read(&mut self, id: u64, key: &[u8]) {
        self.clients.entry(id).and_modify(|client| client.is_flushed = false);
        *self.interest(id, key) = true;
    }

    /// Returns true if the change will be skipped for this client, which must call [`Self::cancel_write`] unless the
    /// key is certain to have changed.
    pub(in crate::actors::connection) fn begin_write(&mut self, id: u64, key: &[u8]) -> bool {
        self.interest(id, key);
        let Some(client) = self.clients.get_mut(&id).filter(|client| client.own_bytes < OWN_BYTES_MAX) else {
            return false;
        };
        *client.own_writes.entry(Bytes::copy_from_slice(key)).or_default() += 1;
        client.own_bytes += key.len() + KEY_OVERHEAD;
        true
    }

    /// Undoes [`Self::begin_write`]. If a change has been skipped already, reports it.
    pub(in crate::actors::connection) fn cancel_write(&mut self, id: u64, key: &Bytes) {
        let was_pending = self.clients.get_mut(&id).is_some_and(|client| client.take_own_write(key));
        if was_pending { self.release(id, key) } else { self.notify(id, key) }
    }

    /// Reports a change from a watch log.
    pub(in crate::actors::connection) fn changed(&mut self, key: &Bytes) {
        let matching = self.broadcasts.iter().filter(|(_, options)| options.has_prefix_of(key)).map(|(id, _)| *id);
        for id in self.interested(key).chain(matching).collect::<BTreeSet<u64>>() {
            // A client's own change cancels out its write.
            self.cancel_write(id, key);
        }
    }

    /// Invalidates a key for the clients that have read it, ahead of the watch log.
    pub(in crate::actors::connection) fn notify_readers(&mut self, key: &Bytes, except: Option<u64>) {
        let readers = self.interested(key).filter(|id| Some(*id) != except && !self.broadcasts.contains_key(id));
        for id in readers.collect::<Vec<u64>>() {
            self.notify(id, key);
        }
    }

    /// Invalidates a key for one client, if that client tracks it.
    pub(in crate::actors::connection) fn notify(&mut self, id: u64, key: &Bytes) {
        let has_read = self.interests.get_mut(&(key.clone(), id)).is_some_and(std::mem::take);
        let is_tracked = self.broadcasts.get(&id).map_or(has_read, |options| options.has_prefix_of(key));
        if let Some(client) = self.clients.get(&id).filter(|_| is_tracked) {
            client.mailbox.post(|mail| mail.own.add(key));
        }
        self.release(id, key);
    }

    pub(in crate::actors::connection) fn invalidate_all(&mut self) {
        (self.interests, self.keys, self.bytes) = Default::default();
        for (id, client) in &mut self.clients {
            (client.own_writes, client.own_bytes) = Default::default();
            if !std::mem::replace(&mut client.is_flushed, true) || self.broadcasts.contains_key(id) {
                client.mailbox.post(|mail| mail.own.add_all());
            }
        }
    }

    fn interested(&self, key: &Bytes) -> impl Iterator<Item = u64> {
        self.interests.range((key.clone(), 0)..=(key.clone(), u64::MAX)).map(|((_, id), _)| *id)
    }

    fn interest(&mut self, id: u64, key: &[u8]) -> &mut bool {
        let entry = (Bytes::copy_from_slice(key), id);
        while self.bytes > TABLE_BYTES_MAX
            && let Some((key, id)) =
                self.interests.range(&entry..).chain(&self.interests).next().map(|(victim, _)| victim.clone())
        {
            while self.clients.get_mut(&id).is_some_and(|client| client.take_own_write(&key)) {}
            self.notify(id, &key);
        }
        let is_new = self.interested(&entry.0).next().is_none();
        self.keys += usize::from(is_new);
        self.interests.entry(entry).or_insert_with(|| {
            self.bytes += key.len() + KEY_OVERHEAD;
            false
        })
    }

    /// Removes an entry that is no longer needed for a read or a write.
    fn release(&mut self, id: u64, key: &Bytes) {
        let entry = (key.clone(), id);
        let is_writing = self.clients.get(&id).is_some_and(|client| client.own_writes.contains_key(key));
        if !is_writing && self.interests.get(&entry) == Some(&false) {
            self.interests.remove(&entry);
            let was_last = self.interested(key).next().is_none();
            self.keys -= usize::from(was_last);
            self.bytes -= key.len() + KEY_OVERHEAD;
        }
    }
}
