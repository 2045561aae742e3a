//! The queues of clients that are blocked on one store's keys.
//!
//! When a key changes, the first client of each queue is woken and runs its command. The next one is woken when that
//! client's wait ends. Every replica keeps the queues, so their order survives a change of coordinator. A needless
//! wake-up is harmless.
//!
//! A node with many clients on a key registers only the first few (`cluster::blocked`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::base::hlc::{UnixMs, Version};
use crate::base::op::Op;
use crate::commands::blocking::find_in_popped_keys;
use crate::protocol::waiters::{Ticket, Wait, WaitEvent, Wanted};
use crate::storage::store::Store;
use crate::storage::table::{PackedRef, collection_of};
use crate::types::collection::{CollectionType, SECTIONS_MAX};

/// A wait that its node has not renewed for this long is dropped.
const LEASE_MS: u64 = 5_000;
/// If a woken client does not respond in this time, its node's clients leave the queue until their next renewal.
const RESPONSE_MS_MAX: u64 = 1_000;

/// The queues by key. `N` identifies a node.
pub(crate) struct WaitQueues<N> {
    keys: BTreeMap<Bytes, BTreeMap<Wanted, Queue<N>>>,
    changed: BTreeSet<Bytes>,
}

struct Queue<N> {
    /// The clients in order of arrival, with the ends of their leases.
    clients: BTreeMap<(Ticket, N), UnixMs>,
    /// The client that was woken and has not responded, with its deadline.
    woken: Option<((Ticket, N), UnixMs)>,
    /// The version of the key for which the first client was last woken.
    offered: Option<Version>,
}

impl<N: Copy + Ord> WaitQueues<N> {
    pub(crate) fn new() -> Self {
        Self { keys: BTreeMap::new(), changed: BTreeSet::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    #[inline]
    pub(crate) fn note_write(&mut self, key: &[u8]) {
        if !self.is_empty()
            && let Some((key, _)) = self.keys.get_key_value(key)
        {
            self.changed.insert(key.clone());
        }
    }

    pub(crate) fn note_all_written(&mut self) {
        self.changed.extend(self.keys.keys().cloned());
    }

    pub(crate) fn update(&mut self, node: N, event: WaitEvent, Wait { key, wanted, ticket }: Wait, now: UnixMs) {
        let client = (ticket, node);
        let empty = Queue { clients: BTreeMap::new(), woken: None, offered: None };
        let queue = self.keys.entry(key.clone()).or_default().entry(wanted).or_insert(empty);
        let responds = queue.woken.take_if(|(woken, _)| *woken == client && event != WaitEvent::Waiting).is_some();
        if event == WaitEvent::Ended {
            queue.offered.take_if(|_| responds || queue.clients.keys().next() == Some(&client));
            queue.clients.remove(&client);
        } else if queue.clients.insert(client, now + LEASE_MS).is_some() && !responds {
            return;
        }
        self.changed.insert(key);
    }

    /// Drops unresponsive clients, and marks every key for a check, since keys also expire and are flushed.
    pub(crate) fn sweep(&mut self, now: UnixMs) {
        for queue in self.keys.values_mut().flat_map(BTreeMap::values_mut) {
            let silent = queue.woken.take_if(|(_, deadline)| *deadline <= now).map(|((_, node), _)| node);
            let before = queue.clients.len();
            queue.clients.retain(|(_, node), until| *until > now && Some(*node) != silent);
            queue.offered.take_if(|_| silent.is_some() || queue.clients.len() < before);
        }
        self.changed = self.keys.keys().cloned().collect();
    }

    /// Returns the waits to wake on each node. `describe` gives the type and version of a collection.
    pub(crate) fn take_ready(
        &mut self,
        now: UnixMs,
        describe: impl Fn(&[u8]) -> Option<(CollectionType, Version)>,
    ) -> BTreeMap<N, Vec<Wait>> {
        let mut ready: BTreeMap<N, Vec<Wait>> = BTreeMap::new();
        for key in std::mem::take(&mut self.changed) {
            let Some(queues) = self.keys.get_mut(&key) else { continue };
            let (kind, version) = describe(&key).unzip();
            let version = version.or(Some(Version::ZERO));

            queues.retain(|wanted, queue| {
                let Some(&(ticket, node)) = queue.clients.keys().next() else { return false };
                if queue.woken.is_none() && queue.offered != version && may_end_wait(wanted, kind) {
                    queue.woken = Some(((ticket, node), now + RESPONSE_MS_MAX));
                    queue.offered = version;
                    ready.entry(node).or_default().push(Wait { key: key.clone(), wanted: wanted.clone(), ticket });
                }
                true
            });

            if queues.is_empty() {
                self.keys.remove(&key);
            }
        }
        ready
    }

    /// Returns true for a new blocking pop that would take an element from a client that arrived earlier. A pop uses
    /// only the first of its keys that exists.
    #[inline]
    pub(crate) fn must_queue(&self, store: &Store, op: &Op) -> bool {
        !self.is_empty() && find_in_popped_keys(op, |key| self.is_reserved(store, key)) == Some(true)
    }

    /// Returns whether blocked clients are entitled to all elements of a key, or `None` if it is absent.
    pub(crate) fn is_reserved(&self, store: &Store, key: &[u8]) -> Option<bool> {
        let (table, key) = store.find(key);
        store.data.tables[table].peek(key).map(|entry| self.reserves(entry))
    }

    /// Returns true for a list or sorted set with no more elements than blocked clients.
    fn reserves(&self, entry: PackedRef<'_>) -> bool {
        let Some((queues, collection)) = self.keys.get(entry.key()).zip(collection_of(entry)) else { return false };
        let wanted = [Wanted::ListElement, Wanted::SortedSetMember]
            .into_iter()
            .find(|wanted| may_end_wait(wanted, Some(collection.kind)));
        // The longest section of either type has one pair per element.
        let len = (0..SECTIONS_MAX).map(|section| collection.section(section).len()).max().unwrap_or(0);
        wanted.and_then(|wanted| queues.get(&wanted)).is_some_and(|queue| len <= queue.clients.len())
    }
}

fn may_end_wait(wanted: &Wanted, kind: Option<CollectionType>) -> bool {
    match wanted {
        Wanted::ListElement => kind == Some(CollectionType::List),
        Wanted::SortedSetMember => kind == Some(CollectionType::SortedSet),
        Wanted::StreamEntry(_) => kind == Some(CollectionType::Stream),
        // A consumer gets an error if its stream disappears.
        Wanted::GroupEntry(_) => true,
    }
}

impl Store {
    /// The type and version of a collection, in memory or on disk.
    pub(crate) fn describe_collection(&self, key: &[u8]) -> Option<(CollectionType, Version)> {
        self.stored(key).and_then(|entry| Some((entry.collection_type()?, entry.version())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(queues: &mut WaitQueues<char>, node: char, event: WaitEvent, arrived_us: u64) {
        let ticket = Ticket { arrived_us, sequence: 0 };
        queues.update(node, event, Wait { key: "k".into(), wanted: Wanted::ListElement, ticket }, 0);
    }

    fn woken(queues: &mut WaitQueues<char>, written_at: UnixMs) -> Option<u64> {
        let ready = queues.take_ready(0, |_| Some((CollectionType::List, Version::earliest_at(written_at))));
        ready.values().flatten().map(|wait| wait.ticket.arrived_us).max()
    }

    #[test]
    fn clients_are_woken_one_at_a_time_and_a_silent_node_is_skipped() {
        let queues = &mut WaitQueues::new();
        for (node, arrived) in [('a', 4), ('b', 2), ('a', 1), ('b', 3)] {
            update(queues, node, WaitEvent::Waiting, arrived);
        }
        assert_eq!(woken(queues, 1), Some(1));
        update(queues, 'a', WaitEvent::FoundNothing, 1);
        assert_eq!(woken(queues, 1), None);
        queues.note_write(b"k");
        assert_eq!(woken(queues, 2), Some(1));
        update(queues, 'a', WaitEvent::Ended, 1);
        assert_eq!(woken(queues, 2), Some(2));
        queues.sweep(RESPONSE_MS_MAX);
        assert_eq!(woken(queues, 2), Some(4));
        queues.sweep(LEASE_MS);
        assert_eq!(woken(queues, 2), None);
        assert!(queues.is_empty());
    }
}
