//! Brings graphs up to date on another thread than their store's.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, Weak};

use super::graph::{SharedGraph, Slot};
use super::quantization::Quantized;
use crate::base::mutex::lock;

/// Removed vectors stay in a graph until they are its size divided by this.
const REMOVED_SHARE: usize = 32;
/// The steps on one graph before a thread moves to the next.
const STEPS_PER_BATCH: usize = 16;

/// What a store and its linker tell each other.
#[derive(Default)]
pub(super) struct Inbox {
    /// The vectors that the graph may lack, and the one of them that is being inserted.
    pub(super) waiting: BTreeMap<Slot, Quantized>,
    current: Option<Slot>,
    /// The slots that are to leave the graph, and those that have left it.
    removed: Vec<Slot>,
    pub(super) freed: Vec<Slot>,
    /// The size of the graph.
    linked: usize,
    is_queued: bool,
}

impl Inbox {
    /// Returns true if the slot is in the graph, and will appear in `freed`.
    pub(super) fn remove(&mut self, slot: Slot) -> bool {
        // An insertion in progress cannot be cancelled.
        let cancelled = if self.current == Some(slot) { None } else { self.waiting.remove(&slot) };
        let is_linked = cancelled.is_none();
        if is_linked {
            self.removed.push(slot);
        }
        is_linked
    }

    fn needs_removal(&self) -> bool {
        self.removed.len() * REMOVED_SHARE > self.linked
    }
}

/// The graph of one field. A thread that needs both locks takes the graph's first.
pub(super) struct Linked {
    pub(super) graph: SharedGraph,
    pub(super) inbox: Mutex<Inbox>,
    pub(super) ef_construction: usize,
}

impl Linked {
    /// Returns false if nothing was left to do.
    fn step(&self) -> bool {
        let mut inbox = lock(&self.inbox);
        if inbox.needs_removal() {
            let removed = std::mem::take(&mut inbox.removed);
            let loses_most_nodes = 2 * removed.len() > inbox.linked;
            drop(inbox);

            if loses_most_nodes {
                self.rebuild(removed);
            } else {
                self.remove(removed);
            }
            return true;
        }

        let Some((&slot, vector)) = inbox.waiting.first_key_value() else {
            inbox.is_queued = false;
            return false;
        };
        let vector = vector.clone();
        inbox.current = Some(slot);
        drop(inbox);

        // The vector stays in `waiting` until it is linked, so that queries find it meanwhile.
        self.graph.insert(slot, &vector, self.ef_construction);

        let mut inbox = lock(&self.inbox);
        inbox.waiting.remove(&slot);
        inbox.current = None;
        inbox.linked += 1;
        true
    }

    /// Does a bounded number of steps. Returns false if the work has run out.
    fn run_batch(&self) -> bool {
        for _ in 0..STEPS_PER_BATCH {
            if !self.step() {
                return false;
            }
        }
        true
    }

    fn remove(&self, slots: Vec<Slot>) {
        self.graph.remove(&slots);
        let mut inbox = lock(&self.inbox);
        inbox.linked -= slots.len();
        inbox.freed.extend(slots);
    }

    /// A graph that loses most of its nodes would fall apart, so the others wait to be inserted again.
    fn rebuild(&self, mut removed: Vec<Slot>) {
        let gone = BTreeSet::from_iter(removed.iter().copied());
        let mut kept = {
            let graph = self.graph.read();
            let remaining = graph.nodes().filter(|(slot, _)| !gone.contains(slot));
            BTreeMap::from_iter(remaining.map(|(slot, vector)| (slot, vector.clone())))
        };

        let mut graph = self.graph.write();
        let mut inbox = lock(&self.inbox);

        // The store may have removed more vectors meanwhile.
        for slot in &inbox.removed {
            kept.remove(slot);
        }
        removed.append(&mut inbox.removed);

        inbox.waiting.append(&mut kept);
        inbox.freed.append(&mut removed);
        inbox.linked = 0;

        // Freeing the graph is slow, so the locks are released first.
        let old = graph.take();
        drop((graph, inbox));
        drop(old);
    }
}

/// A node's graphs that have work. A thread takes one out of the queue while it works on it.
#[derive(Clone, Default)]
pub(crate) struct Linker(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    graphs: VecDeque<Weak<Linked>>,
    /// Freeing a large graph would delay the store.
    discarded: Vec<Arc<Linked>>,
    threads: usize,
}

impl Linker {
    pub(super) fn add_if_behind(&self, linked: &Arc<Linked>) {
        let mut inbox = lock(&linked.inbox);
        if !inbox.is_queued && (inbox.needs_removal() || !inbox.waiting.is_empty()) {
            inbox.is_queued = true;
            lock(&self.0).graphs.push_back(Arc::downgrade(linked));
        }
    }

    pub(super) fn discard(&self, linked: Arc<Linked>) {
        lock(&self.0).discarded.push(linked);
    }

    /// Returns the work for one more thread, if there is any.
    pub(crate) fn start(&self, threads_max: usize) -> Option<Linking> {
        let mut queue = lock(&self.0);
        let has_work = !queue.graphs.is_empty() || !queue.discarded.is_empty();
        if !has_work || queue.threads >= threads_max {
            return None;
        }

        queue.threads += 1;
        Some(Linking { queue: self.0.clone() })
    }
}

/// One thread's work on the queue. It counts as a running thread until it is dropped.
pub(crate) struct Linking {
    queue: Arc<Mutex<Queue>>,
}

impl Linking {
    /// Works until every graph is up to date, or has been dropped.
    pub(crate) fn run(self) {
        loop {
            // The graphs are freed after the lock is released.
            let discarded = std::mem::take(&mut lock(&self.queue).discarded);
            drop(discarded);

            let Some(graph) = lock(&self.queue).graphs.pop_front() else { return };
            let has_more_work = match graph.upgrade() {
                Some(linked) => linked.run_batch(),
                None => false,
            };
            if has_more_work {
                lock(&self.queue).graphs.push_back(graph);
            }
        }
    }
}

impl Drop for Linking {
    fn drop(&mut self) {
        lock(&self.queue).threads -= 1;
    }
}

impl std::fmt::Debug for Linker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Linker")
    }
}
