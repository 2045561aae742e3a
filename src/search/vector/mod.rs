//! The index of a `VECTOR` field. See ADR 0053.
//!
//! The store keeps a [`Quantized`] copy of each vector, which is all that `FLAT` needs. For `HNSW`, a [`Linker`] adds
//! the copies to a graph later. Until then, queries scan them.

mod find;
mod graph;
mod linker;
mod quantization;
mod spec;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex};

use hashbrown::HashTable;
use smallvec::SmallVec;

pub(super) use self::find::{Filter, Goal, VectorQuery};
use self::graph::{Graph, SharedGraph, Slot};
use self::linker::Linked;
pub(crate) use self::linker::{Linker, Linking};
use self::quantization::Quantized;
pub(super) use self::spec::Spec;
use super::slab::{Slab, widened};
use crate::base::mutex::lock;

/// The memory of an entry apart from its numbers, and that of a node apart from its links.
const ENTRY_BYTES: usize = 96;
const NODE_BYTES: usize = 96;
/// More unused entries are released without waiting for the store's next tick.
const UNUSED_MAX: usize = 1_024;

type DocumentId = u32;

/// Equal vectors share an entry. As separate nodes, most of them could not be reached.
#[derive(Default)]
struct Entry {
    /// Without it, the vector has no finite distance to others, and is not in the graph.
    quantized: Option<Quantized>,
    /// Sorted. A released entry has none, and waits for its slot to leave the graph.
    documents: SmallVec<[DocumentId; 2]>,
}

pub(super) struct Vectors {
    spec: Spec,
    entries: Slab<Entry>,
    /// The entries that have not been released, each with the hash of its quantized vector.
    by_hash: HashTable<(u32, Slot)>,
    seed: u64,
    /// The entries that have lost their last document. A change of the document's other fields takes its entry back.
    unused: Vec<Slot>,
    /// The number of all vectors, and of the entries that have any.
    len: usize,
    used: usize,
    linked: Option<Arc<Linked>>,
}

impl Vectors {
    pub(super) fn new(spec: Spec, seed: u64) -> Self {
        let linked = spec.graph.map(|options| {
            let graph = SharedGraph::new(Graph::new(spec.metric, options.degree));
            Arc::new(Linked { graph, inbox: Mutex::default(), ef_construction: options.ef_construction })
        });

        Self {
            spec,
            entries: Slab::default(),
            by_hash: HashTable::new(),
            seed,
            unused: Vec::new(),
            len: 0,
            used: 0,
            linked,
        }
    }

    /// A vector counts as freed once it is removed, so that eviction need not wait for the linker.
    pub(super) fn bytes(&self) -> usize {
        let node_bytes = self.spec.graph.map_or(0, |options| NODE_BYTES + 2 * options.degree * size_of::<Slot>());
        // The allocator rounds up by about an eighth.
        self.used * (ENTRY_BYTES + self.spec.dimensions * size_of::<i16>() * 9 / 8 + node_bytes)
    }

    /// The number of vectors that queries scan because the graph lacks them.
    pub(super) fn waiting(&self) -> usize {
        self.linked.as_ref().map_or(0, |linked| lock(&linked.inbox).waiting.len())
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    fn hash(&self, quantized: Option<&Quantized>) -> u32 {
        quantized.map_or(0, |quantized| quantized.hash(self.seed))
    }

    pub(super) fn insert(&mut self, document: DocumentId, vector: &[f64]) -> Slot {
        let quantized = Quantized::new(vector, self.spec.metric);
        let hash = self.hash(quantized.as_ref());
        let is_equal =
            |&(other_hash, slot): &(u32, Slot)| other_hash == hash && self.entries[slot].quantized == quantized;
        let slot = match self.by_hash.find(widened(hash), is_equal) {
            Some(&(_, slot)) => slot,
            None => self.add_entry(hash, quantized),
        };

        let documents = &mut self.entries[slot].documents;
        self.len += 1;
        if documents.is_empty() {
            self.used += 1;
        }
        let position = documents.partition_point(|other| *other < document);
        documents.insert(position, document);
        slot
    }

    fn add_entry(&mut self, hash: u32, quantized: Option<Quantized>) -> Slot {
        let slot = self.entries.insert(Entry { quantized: quantized.clone(), ..Entry::default() });
        self.by_hash.insert_unique(widened(hash), (hash, slot), |(hash, _)| widened(*hash));
        if let Some((linked, quantized)) = self.linked.as_ref().zip(quantized) {
            lock(&linked.inbox).waiting.insert(slot, quantized);
        }
        slot
    }

    pub(super) fn remove(&mut self, slot: Slot, document: DocumentId) {
        if self.unused.len() >= UNUSED_MAX {
            self.release_unused();
        }

        let documents = &mut self.entries[slot].documents;
        documents.remove(documents.partition_point(|other| *other < document));
        self.len -= 1;
        if documents.is_empty() {
            self.used -= 1;
            self.unused.push(slot);
        }
    }

    fn release_unused(&mut self) {
        let mut slots = std::mem::take(&mut self.unused);
        slots.sort_unstable();
        slots.dedup();
        slots.retain(|slot| self.entries[*slot].documents.is_empty());

        for slot in slots {
            let quantized = std::mem::take(&mut self.entries[slot]).quantized;
            let hash = self.hash(quantized.as_ref());
            if let Ok(entry) = self.by_hash.find_entry(widened(hash), |(_, other)| *other == slot) {
                entry.remove();
            }

            // A slot in the graph cannot be reused until the linker has removed its node.
            let is_in_graph = match &self.linked {
                Some(linked) if quantized.is_some() => lock(&linked.inbox).remove(slot),
                _ => false,
            };
            if !is_in_graph {
                self.entries.remove(slot);
            }
        }
    }

    /// Takes back the slots that have left the graph, and hands any further work to the linker.
    pub(super) fn maintain(&mut self, linker: &Linker) {
        self.release_unused();

        let Some(linked) = &self.linked else { return };
        let freed = std::mem::take(&mut lock(&linked.inbox).freed);
        for slot in freed {
            self.entries.remove(slot);
        }
        linker.add_if_behind(linked);
    }

    /// See [`Slab::free_page`].
    pub(super) fn free_page(&mut self, linker: &Linker) -> bool {
        if let Some(linked) = self.linked.take() {
            linker.discard(linked);
        }
        self.entries.free_page()
    }

    /// Describes a vector, and panics unless a query can find it.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn describe(&self, slot: Slot, owner: DocumentId) -> String {
        let Entry { quantized, documents } = &self.entries[slot];
        let is_findable = |linked: &Arc<Linked>| {
            let graph = linked.graph.read();
            lock(&linked.inbox).waiting.get(&slot).or(graph.get(slot)) == quantized.as_ref()
        };
        assert!(documents.contains(&owner) && self.linked.as_ref().is_none_or(is_findable));
        format!("{quantized:?}")
    }
}
