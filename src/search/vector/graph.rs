//! A hierarchical navigable small world graph (Malkov and Yashunin, 2016) whose nodes can be removed.
//!
//! One thread changes it. That thread does all its searching under the read lock, so queries hardly wait.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use smallvec::{SmallVec, smallvec};
use xxhash_rust::xxh3::xxh3_64;

use super::quantization::{Metric, Quantized};
use crate::base::prefetch::prefetch_all;

/// The number of a vector in its field.
pub(super) type Slot = u32;

/// A node with fewer incoming links on the lowest level gets another.
const INCOMING_MIN: u32 = 2;
/// The nodes that are asked for such a link.
const ADOPTERS_MAX: usize = 256;
/// A search prefetches the vector this far ahead. Prefetching all neighbours at once is slower.
const PREFETCH_DISTANCE: usize = 2;

/// A node and its distance from some vector, packed so that one integer comparison orders by distance, then by slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Neighbor(i64);

impl Neighbor {
    fn new(distance: f64, slot: Slot) -> Self {
        // As signed integers, the bits of positive floats sort correctly, and those of negative floats in reverse.
        // Flipping all bits but the sign corrects the latter.
        let bits = (distance as f32).to_bits().cast_signed();
        let sortable = if bits < 0 { bits ^ i32::MAX } else { bits };
        Self(i64::from(sortable) << 32 | i64::from(slot))
    }

    fn slot(self) -> Slot {
        self.0 as Slot
    }
}

/// A set with one bit for each slot.
struct SlotSet(Vec<u64>);

impl SlotSet {
    fn new(end: usize) -> Self {
        Self(vec![0; end.div_ceil(64)])
    }

    fn contains(&self, slot: Slot) -> bool {
        self.0[slot as usize / 64] >> (slot % 64) & 1 == 1
    }

    /// Returns true if the slot is new.
    fn insert(&mut self, slot: Slot) -> bool {
        let is_new = !self.contains(slot);
        self.0[slot as usize / 64] |= 1 << (slot % 64);
        is_new
    }
}

/// The filter and the limit of a search.
pub(super) struct SearchControl<'a> {
    /// The search passes through other nodes, but does not return them.
    pub(super) accepts: &'a dyn Fn(Slot) -> bool,
    /// Receives the number of nodes that are about to be visited. If it returns false, the search returns nothing.
    pub(super) may_continue: &'a dyn Fn(usize) -> bool,
}

const UNRESTRICTED: SearchControl<'static> = SearchControl { accepts: &|_| true, may_continue: &|_| true };

pub(super) struct Graph {
    metric: Metric,
    /// The paper's `M`: the links of a new node on each level. A node may gain up to twice as many on the lowest.
    degree: usize,
    /// By slot.
    vectors: Vec<Option<Quantized>>,
    /// The outgoing links, by slot and then by level.
    links: Vec<SmallVec<[Vec<Slot>; 1]>>,
    /// The number of incoming links on the lowest level, by slot.
    incoming: Vec<u32>,
    /// A node of the highest level.
    entry_point: Option<Slot>,
    /// The number of all insertions, which seeds the level of the next.
    inserted: u64,
}

impl Graph {
    pub(super) fn new(metric: Metric, degree: usize) -> Self {
        Self {
            metric,
            degree: degree.max(2),
            vectors: Vec::new(),
            links: Vec::new(),
            incoming: Vec::new(),
            entry_point: None,
            inserted: 0,
        }
    }

    /// Leaves an empty graph.
    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.metric, self.degree))
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = (Slot, &Quantized)> {
        (0..).zip(&self.vectors).filter_map(|(slot, vector)| Some((slot, vector.as_ref()?)))
    }

    #[inline]
    pub(super) fn get(&self, slot: Slot) -> Option<&Quantized> {
        self.vectors.get(slot as usize)?.as_ref()
    }

    #[inline]
    fn vector(&self, slot: Slot) -> &Quantized {
        self.get(slot).expect("links lead to nodes")
    }

    #[inline]
    fn neighbor(&self, target: &Quantized, slot: Slot) -> Neighbor {
        Neighbor::new(self.metric.estimate(target, self.vector(slot)), slot)
    }

    fn links_max(&self, level: usize) -> usize {
        if level == 0 { 2 * self.degree } else { self.degree }
    }

    /// Up to `ef` nodes near the target, nearest first.
    pub(super) fn search(&self, target: &Quantized, ef: usize, control: &SearchControl<'_>) -> Vec<Slot> {
        let Some((start, _)) = self.descend(target, 0) else { return Vec::new() };
        self.search_level(target, start, 0, ef, control).into_iter().map(Neighbor::slot).collect()
    }

    /// Walks greedily towards the target through the levels above `level`. Returns the node at which to start a search,
    /// and the level for it, which is lower than `level` if the graph is not that high.
    fn descend(&self, target: &Quantized, level: usize) -> Option<(Neighbor, usize)> {
        let entry_point = self.entry_point?;
        let mut nearest = self.neighbor(target, entry_point);
        let top_level = self.links[entry_point as usize].len() - 1;

        for upper_level in (level + 1..=top_level).rev() {
            loop {
                let current = nearest;
                let links = &self.links[current.slot() as usize][upper_level];
                self.for_each_distance(target, links, |neighbor| nearest = nearest.min(neighbor));
                if nearest == current {
                    break;
                }
            }
        }

        Some((nearest, level.min(top_level)))
    }

    /// A best-first search of one level, the paper's `SEARCH-LAYER`. Returns up to `ef` nodes, nearest first.
    fn search_level(
        &self,
        target: &Quantized,
        start: Neighbor,
        level: usize,
        ef: usize,
        control: &SearchControl<'_>,
    ) -> Vec<Neighbor> {
        let mut visited = SlotSet::new(self.vectors.len());
        visited.insert(start.slot());
        // The nearest candidate and the farthest result are on top of their heaps.
        let mut candidates = BinaryHeap::from([Reverse(start)]);
        let mut results = BinaryHeap::new();
        let mut unvisited = Vec::with_capacity(self.links_max(level));

        let improves =
            |results: &BinaryHeap<Neighbor>, node: Neighbor| results.len() < ef || Some(&node) <= results.peek();
        let links = |node: Neighbor| &self.links[node.slot() as usize][level][..];

        while let Some(Reverse(current)) = candidates.pop() {
            if !improves(&results, current) {
                break;
            }

            unvisited.clear();
            for &slot in links(current) {
                if visited.insert(slot) {
                    unvisited.push(slot);
                }
            }
            if !(control.may_continue)(unvisited.len()) {
                return Vec::new();
            }

            if let Some(Reverse(likely_next)) = candidates.peek() {
                prefetch_all(links(*likely_next));
            }
            self.for_each_distance(target, &unvisited, |neighbor| {
                if improves(&results, neighbor) {
                    prefetch_all(&self.links[neighbor.slot() as usize]);
                    candidates.push(Reverse(neighbor));
                }
            });

            // A filter is slow, so it is applied only to the few nodes whose links are followed.
            if (control.accepts)(current.slot()) {
                results.push(current);
            }
            if results.len() > ef {
                results.pop();
            }
        }

        results.into_sorted_vec()
    }

    /// Visits the distances to some nodes. Waiting for memory takes most of the time.
    #[inline]
    fn for_each_distance(&self, target: &Quantized, slots: &[Slot], mut visit: impl FnMut(Neighbor)) {
        // A vector's elements are behind a pointer, so the pointers are prefetched first.
        for slot in slots {
            prefetch_all(&self.vectors[*slot as usize]);
        }

        let mut ahead = slots.iter().map(|slot| self.vector(*slot));
        for upcoming in ahead.by_ref().take(PREFETCH_DISTANCE) {
            upcoming.prefetch();
        }

        for slot in slots {
            if let Some(upcoming) = ahead.next() {
                upcoming.prefetch();
            }
            visit(self.neighbor(target, *slot));
        }
    }

    /// The paper's heuristic for selecting neighbours. Adds sorted candidates to a node's links, up to `count` links.
    /// It skips a candidate that is closer to one of the nearer links than to the node, which keeps the links diverse.
    fn select_neighbors(&self, mut links: Vec<Neighbor>, candidates: &[Neighbor], count: usize) -> Vec<Slot> {
        for candidate in candidates {
            if links.len() >= count {
                break;
            }

            let vector = self.vector(candidate.slot());
            let is_closer_to = |link: &Neighbor| {
                let distance = self.metric.estimate(vector, self.vector(link.slot()));
                Neighbor::new(distance, candidate.slot()) < *candidate
            };
            let is_redundant = links.iter().any(|link| link < candidate && is_closer_to(link));
            if !is_redundant {
                links.push(*candidate);
            }
        }

        links.into_iter().map(Neighbor::slot).collect()
    }

    fn sorted_by_distance(&self, from: Slot, slots: &[Slot]) -> Vec<Neighbor> {
        let mut neighbors = Vec::with_capacity(slots.len());
        self.for_each_distance(self.vector(from), slots, |neighbor| neighbors.push(neighbor));
        neighbors.sort_unstable();
        neighbors
    }

    /// The links of a node after one more is offered.
    fn with_link(&self, from: Slot, level: usize, to: Slot) -> Edit {
        let mut links = [&self.links[from as usize][level][..], &[to]].concat();
        let links_max = self.links_max(level);
        if links.len() > links_max {
            let candidates = self.sorted_by_distance(from, &links);
            links = self.select_neighbors(Vec::new(), &candidates, links_max);
        }
        Edit { slot: from, level, links }
    }

    /// The links of a node, in which those to removed nodes are replaced by some of theirs.
    fn without_links_to(&self, removed: &SlotSet, from: Slot, level: usize) -> Option<Edit> {
        let links_of = |slot: &Slot| &self.links[*slot as usize][level];
        let old_links = links_of(&from);
        if !old_links.iter().any(|slot| removed.contains(*slot)) {
            return None;
        }

        let (lost, kept): (Vec<_>, Vec<_>) = old_links.iter().partition(|slot| removed.contains(**slot));
        let mut candidates = Vec::from_iter(lost.iter().flat_map(links_of).copied());
        candidates.retain(|slot| !removed.contains(*slot) && *slot != from && !kept.contains(slot));
        candidates.sort_unstable();
        candidates.dedup();

        let kept = self.sorted_by_distance(from, &kept);
        let candidates = self.sorted_by_distance(from, &candidates);
        let links = self.select_neighbors(kept, &candidates, old_links.len());
        Some(Edit { slot: from, level, links })
    }

    /// Searches the lowest level breadth-first for a node that has room for a link to this one.
    fn adoption(&self, slot: Slot) -> Option<Edit> {
        let mut nearby = self.links[slot as usize][0].clone();
        for position in 0..ADOPTERS_MAX {
            let adopter = *nearby.get(position)?;
            let links = &self.links[adopter as usize][0];
            if adopter != slot && links.len() < self.links_max(0) && !links.contains(&slot) {
                return Some(self.with_link(adopter, 0, slot));
            }
            nearby.extend(links);
        }
        None
    }

    /// Adds the nodes that have lost an incoming link to `weakened`.
    fn apply(&mut self, edit: Edit, weakened: &mut Vec<Slot>) {
        let Edit { slot, level, mut links } = edit;
        let old = &mut self.links[slot as usize][level];

        if level == 0 {
            for &gained in links.iter().filter(|link| !old.contains(link)) {
                self.incoming[gained as usize] += 1;
            }
            for &lost in old.iter().filter(|link| !links.contains(link)) {
                self.incoming[lost as usize] -= 1;
                weakened.push(lost);
            }
        }

        links.shrink_to_fit();
        *old = links;
    }

    /// Adds a node without links, and returns its highest level.
    fn add(&mut self, slot: Slot, vector: Quantized) -> usize {
        // Each level has one in `degree` of the nodes below it. This is the paper's `-ln(u) / ln(M)` in integers, with
        // `u = random / u64::MAX`.
        self.inserted += 1;
        let random = xxh3_64(&self.inserted.to_le_bytes()).max(1);
        let level = (u64::MAX / random).ilog(self.degree as u64) as usize;

        let end = self.vectors.len().max(slot as usize + 1);
        self.vectors.resize(end, None);
        self.links.resize(end, SmallVec::new());
        self.incoming.resize(end, 0);

        self.vectors[slot as usize] = Some(vector);
        self.links[slot as usize] = smallvec![Vec::new(); level + 1];
        level
    }
}

/// The new links of a node on one level. It is computed under the read lock, and applied under the write lock.
struct Edit {
    slot: Slot,
    level: usize,
    links: Vec<Slot>,
}

pub(super) struct SharedGraph(RwLock<Graph>);

impl SharedGraph {
    pub(super) fn new(graph: Graph) -> Self {
        Self(RwLock::new(graph))
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Graph> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Graph> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn apply(&self, edits: Vec<Edit>, weakened: &mut Vec<Slot>) {
        if !edits.is_empty() {
            let mut graph = self.write();
            for edit in edits {
                graph.apply(edit, weakened);
            }
        }
    }

    /// Adds a node, and links it in both directions on each of its levels.
    pub(super) fn insert(&self, slot: Slot, vector: &Quantized, ef_construction: usize) {
        let top_level = self.write().add(slot, vector.clone());

        let graph = self.read();
        let is_highest =
            graph.entry_point.is_none_or(|entry_point| graph.links[entry_point as usize].len() <= top_level);
        let ef = ef_construction.max(graph.degree);
        let mut edits = Vec::new();
        if let Some((mut start, start_level)) = graph.descend(vector, top_level) {
            for level in (0..=start_level).rev() {
                let candidates = graph.search_level(vector, start, level, ef, &UNRESTRICTED);
                let links = graph.select_neighbors(Vec::new(), &candidates, graph.degree);
                edits.extend(links.iter().map(|neighbor| graph.with_link(*neighbor, level, slot)));
                edits.push(Edit { slot, level, links });
                start = candidates[0];
            }
        }
        drop(graph);

        // The new node may lack incoming links too, because full neighbours can refuse them.
        let mut weakened = vec![slot];
        self.apply(edits, &mut weakened);
        if is_highest {
            self.write().entry_point = Some(slot);
        }
        self.keep_reachable(weakened);
    }

    /// Tries to add an incoming link to each of these nodes that has too few.
    fn keep_reachable(&self, slots: Vec<Slot>) {
        for slot in slots {
            let graph = self.read();
            let is_weak = graph.vectors[slot as usize].is_some() && graph.incoming[slot as usize] < INCOMING_MIN;
            let edit = if is_weak { graph.adoption(slot) } else { None };
            drop(graph);

            if let Some(edit) = edit {
                self.write().apply(edit, &mut Vec::new());
            }
        }
    }

    /// Reads every link, so remove many nodes at once. Most nodes must remain.
    pub(super) fn remove(&self, slots: &[Slot]) {
        let end = self.read().vectors.len();
        let mut removed = SlotSet::new(end);
        for slot in slots {
            removed.insert(*slot);
        }

        // Relink the remaining nodes, and choose one of the highest as the entry point.
        let mut entry_point = None;
        let mut entry_levels = 0;
        for slot in (0..end as Slot).filter(|slot| !removed.contains(*slot)) {
            let graph = self.read();
            let levels = graph.links[slot as usize].len();
            let edits = (0..levels).filter_map(|level| graph.without_links_to(&removed, slot, level)).collect();
            drop(graph);

            if levels > 0 && levels >= entry_levels {
                entry_point = Some(slot);
                entry_levels = levels;
            }
            self.apply(edits, &mut Vec::new());
        }
        self.write().entry_point = entry_point;

        // No search reaches the removed nodes now, so they can be freed one at a time.
        let mut weakened = Vec::new();
        for &slot in slots {
            let mut graph = self.write();
            graph.apply(Edit { slot, level: 0, links: Vec::new() }, &mut weakened);
            graph.vectors[slot as usize] = None;
            graph.links[slot as usize] = SmallVec::new();
        }
        self.keep_reachable(weakened);
    }
}
