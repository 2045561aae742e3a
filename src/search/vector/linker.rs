//! Brings graphs up to date on another thread than their store's.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, Weak};

use super::code::Code;
use super::graph::{SharedGraph, Slot};
use crate::base::mutex::lock;

/// Removed vectors stay in a graph until they are its size divided by this.
const REMOVED_SHARE: usize = 32;
/// The insertions into one graph before the next has its turn.
const INSERTIONS_PER_TURN: usize = 16;

/// What a store and its linker tell each other.
#[derive(Default)]
pub(super) struct Inbox {
    /// The vectors that the graph may lack, and the one of them that is being inserted.
    pub(super) waiting: BTreeMap<Slot, Code>,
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
        let is_linked = self.current == Some(slot) || self.waiting.remove(&slot).is_none();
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
    pub(super) build_width: usize,
}

impl Linked {
    /// Returns false if nothing was left to do.
    fn step(&self) -> bool {
        let mut inbox = lock(&self.inbox);
        if inbox.needs_removal() {
            let removed = std::mem::take(&mut inbox.removed);
            let linked = inbox.linked;
            drop(inbox);
            if 2 * removed.len() > linked { self.start_again(removed) } else { self.remove(removed) }
        } else if let Some((&slot, code)) = inbox.waiting.first_key_value() {
            let code = code.clone();
            inbox.current = Some(slot);
            drop(inbox);
            self.graph.insert(slot, &code, self.build_width);
            let mut inbox = lock(&self.inbox);
            inbox.waiting.remove(&slot);
            inbox.current = None;
            inbox.linked += 1;
        } else {
            inbox.is_queued = false;
            return false;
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
    fn start_again(&self, mut removed: Vec<Slot>) {
        let gone = BTreeSet::from_iter(removed.iter().copied());
        let is_kept = |(slot, _): &(Slot, &Code)| !gone.contains(slot);
        let mut kept = BTreeMap::from_iter(self.graph.read().nodes().filter(is_kept).map(|it| (it.0, it.1.clone())));
        let mut graph = self.graph.write();
        let mut inbox = lock(&self.inbox);
        for slot in &inbox.removed {
            kept.remove(slot);
        }
        removed.append(&mut inbox.removed);
        inbox.waiting.append(&mut kept);
        inbox.freed.append(&mut removed);
        inbox.linked = 0;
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
        let starts = queue.threads < threads_max && queue.graphs.len() + queue.discarded.len() > 0;
        queue.threads += usize::from(starts);
        starts.then(|| Linking(self.clone()))
    }
}

pub(crate) struct Linking(Linker);

impl Linking {
    /// Works until every graph is up to date, or has been dropped.
    pub(crate) fn run(self) {
        let next = || {
            let discarded = std::mem::take(&mut lock(&self.0.0).discarded);
            drop(discarded);
            lock(&self.0.0).graphs.pop_front()
        };
        while let Some(graph) = next() {
            if graph.upgrade().is_some_and(|graph| (0..INSERTIONS_PER_TURN).all(|_| graph.step())) {
                lock(&self.0.0).graphs.push_back(graph);
            }
        }
    }
}

impl Drop for Linking {
    fn drop(&mut self) {
        lock(&self.0.0).threads -= 1;
    }
}

impl std::fmt::Debug for Linker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Linker")
    }
}
