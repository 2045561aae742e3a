//! A hierarchical navigable small world graph (Malkov and Yashunin, 2016) whose nodes can be removed.
//!
//! One thread changes it. That thread does all its searching under the read lock, so queries hardly wait.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use smallvec::{SmallVec, smallvec};
use xxhash_rust::xxh3::xxh3_64;

use super::code::{Code, Metric};
use crate::base::prefetch::prefetch_all;

/// The number of a vector in its field.
pub(super) type Slot = u32;

/// A node with fewer incoming links on the lowest level gets another.
const INCOMING_MIN: u32 = 2;
/// The nodes that are asked for such a link.
const ADOPTERS_MAX: usize = 256;
/// A search prefetches the vector this far ahead. Prefetching all neighbours at once is slower.
const PREFETCH_DISTANCE: usize = 2;

/// A distance and a slot, which sort in that order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Near(i64);

impl Near {
    fn new(distance: f64, slot: Slot) -> Self {
        let bits = (distance as f32).to_bits().cast_signed();
        Self(i64::from(if bits < 0 { bits ^ i32::MAX } else { bits }) << 32 | i64::from(slot))
    }

    fn slot(self) -> Slot {
        self.0 as Slot
    }
}

/// A set of slots.
struct Slots(Vec<u64>);

impl Slots {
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

/// Steers a search.
pub(super) struct Guide<'a> {
    /// The search passes through other nodes, but does not return them.
    pub(super) accepts: &'a dyn Fn(Slot) -> bool,
    /// Is told how many more nodes will be visited.
    pub(super) may_continue: &'a dyn Fn(usize) -> bool,
}

const UNGUIDED: Guide<'static> = Guide { accepts: &|_| true, may_continue: &|_| true };

pub(super) struct Graph {
    metric: Metric,
    /// The links of a new node on each level. A node may gain up to twice as many on the lowest.
    degree: usize,
    /// These three are indexed by slot.
    codes: Vec<Option<Code>>,
    links: Vec<SmallVec<[Vec<Slot>; 1]>>,
    incoming: Vec<u32>,
    /// A node of the highest level.
    entry: Option<Slot>,
    /// The number of all insertions, which seeds the level of the next.
    inserted: u64,
}

impl Graph {
    pub(super) fn new(metric: Metric, degree: usize) -> Self {
        let (codes, links, incoming) = Default::default();
        Self { metric, degree: degree.max(2), codes, links, incoming, entry: None, inserted: 0 }
    }

    /// Leaves an empty graph.
    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.metric, self.degree))
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = (Slot, &Code)> {
        (0..).zip(&self.codes).filter_map(|(slot, code)| Some((slot, code.as_ref()?)))
    }

    #[inline]
    pub(super) fn get(&self, slot: Slot) -> Option<&Code> {
        self.codes.get(slot as usize)?.as_ref()
    }

    #[inline]
    fn code(&self, slot: Slot) -> &Code {
        self.get(slot).expect("links lead to nodes")
    }

    #[inline]
    fn near(&self, target: &Code, slot: Slot) -> Near {
        Near::new(self.metric.estimate(target, self.code(slot)), slot)
    }

    fn links_max(&self, level: usize) -> usize {
        if level == 0 { 2 * self.degree } else { self.degree }
    }

    /// Up to `width` nodes near the target, nearest first.
    pub(super) fn search(&self, target: &Code, width: usize, guide: &Guide<'_>) -> Vec<Slot> {
        let Some((start, _)) = self.descend(target, 0) else { return Vec::new() };
        self.search_level(target, start, 0, width, guide).into_iter().map(Near::slot).collect()
    }

    /// Where to start on a level, or on the highest if that is lower. Also returns that level.
    fn descend(&self, target: &Code, level: usize) -> Option<(Near, usize)> {
        let mut best = self.near(target, self.entry?);
        let top = self.links[self.entry? as usize].len() - 1;
        for above in (level + 1..=top).rev() {
            let mut from = None;
            while from.replace(best) != Some(best) {
                self.measure(target, &self.links[best.slot() as usize][above], |near| best = best.min(near));
            }
        }
        Some((best, level.min(top)))
    }

    fn search_level(&self, target: &Code, start: Near, level: usize, width: usize, guide: &Guide<'_>) -> Vec<Near> {
        let mut visited = Slots::new(self.codes.len());
        let mut open = BinaryHeap::from([Reverse(start)]);
        let mut found = BinaryHeap::new();
        let mut fresh = Vec::with_capacity(self.links_max(level));
        let is_useful = |found: &BinaryHeap<Near>, near: Near| found.len() < width || Some(&near) <= found.peek();
        let links = |node: Near| &self.links[node.slot() as usize][level][..];
        visited.insert(start.slot());
        while let Some(Reverse(next)) = open.pop().filter(|next| is_useful(&found, next.0)) {
            fresh.clear();
            fresh.extend(links(next).iter().filter(|slot| visited.insert(**slot)));
            if !(guide.may_continue)(fresh.len()) {
                return Vec::new();
            }
            if let Some(likely) = open.peek() {
                prefetch_all(links(likely.0));
            }
            self.measure(target, &fresh, |near| {
                if is_useful(&found, near) {
                    prefetch_all(&self.links[near.slot() as usize]);
                    open.push(Reverse(near));
                }
            });
            // A filter is slow, so it is applied only to the few nodes whose links are followed.
            if (guide.accepts)(next.slot()) {
                found.push(next);
            }
            if found.len() > width {
                found.pop();
            }
        }
        found.into_sorted_vec()
    }

    /// Visits the distances to some nodes. Waiting for memory takes most of the time.
    #[inline]
    fn measure(&self, target: &Code, slots: &[Slot], mut visit: impl FnMut(Near)) {
        for slot in slots {
            prefetch_all(&self.codes[*slot as usize]);
        }
        let mut ahead = slots.iter().map(|slot| self.code(*slot));
        for item in ahead.by_ref().take(PREFETCH_DISTANCE) {
            item.prefetch();
        }
        for slot in slots {
            if let Some(item) = ahead.next() {
                item.prefetch();
            }
            visit(self.near(target, *slot));
        }
    }

    /// Adds candidates to a node's links, nearest first, unless a nearer link already leads towards them.
    fn select(&self, mut links: Vec<Near>, candidates: &[Near], count: usize) -> Vec<Slot> {
        for candidate in candidates {
            let slot = candidate.slot();
            let code = self.code(candidate.slot());
            let covers = |link: &Code| Near::new(self.metric.estimate(code, link), slot) < *candidate;
            if links.len() >= count {
                break;
            } else if !links.iter().any(|link| link < candidate && covers(self.code(link.slot()))) {
                links.push(*candidate);
            }
        }
        links.into_iter().map(Near::slot).collect()
    }

    fn sorted_by_distance(&self, from: Slot, slots: &[Slot]) -> Vec<Near> {
        let mut all = Vec::with_capacity(slots.len());
        self.measure(self.code(from), slots, |near| all.push(near));
        all.sort_unstable();
        all
    }

    /// The links of a node after one more is offered.
    fn with_link(&self, from: Slot, level: usize, to: Slot) -> Edit {
        let links = [&self.links[from as usize][level][..], &[to]].concat();
        let count = self.links_max(level);
        let pruned = || self.select(Vec::new(), &self.sorted_by_distance(from, &links), count);
        (from, level, if links.len() > count { pruned() } else { links })
    }

    /// The links of a node, in which those to removed nodes are replaced by some of theirs.
    fn without_links_to(&self, removed: &Slots, from: Slot, level: usize) -> Option<Edit> {
        let links = |slot: &Slot| &self.links[*slot as usize][level];
        links(&from).iter().find(|slot| removed.contains(**slot))?;
        let (lost, kept): (Vec<_>, Vec<_>) = links(&from).iter().partition(|slot| removed.contains(**slot));
        let mut pool = Vec::from_iter(lost.iter().flat_map(links).copied());
        pool.retain(|slot| !removed.contains(*slot) && *slot != from && !kept.contains(slot));
        pool.sort_unstable();
        pool.dedup();
        let [kept, pool] = [kept, pool].map(|slots| self.sorted_by_distance(from, &slots));
        Some((from, level, self.select(kept, &pool, links(&from).len())))
    }

    /// Finds a node nearby that has room for a link to this one.
    fn adoption(&self, slot: Slot) -> Option<Edit> {
        let mut nearby = self.links[slot as usize][0].clone();
        for at in 0..ADOPTERS_MAX {
            let (adopter, links) = nearby.get(at).map(|other| (*other, &self.links[*other as usize][0]))?;
            if adopter != slot && links.len() < self.links_max(0) && !links.contains(&slot) {
                return Some(self.with_link(adopter, 0, slot));
            }
            nearby.extend(links);
        }
        None
    }

    /// Adds the nodes that have lost an incoming link to `weakened`.
    fn apply(&mut self, (slot, level, mut links): Edit, weakened: &mut Vec<Slot>) {
        let old = &mut self.links[slot as usize][level];
        if level == 0 {
            for it in links.iter().filter(|it| !old.contains(it)) {
                self.incoming[*it as usize] += 1;
            }
            for &lost in old.iter().filter(|it| !links.contains(it)) {
                self.incoming[lost as usize] -= 1;
                weakened.push(lost);
            }
        }
        links.shrink_to_fit();
        *old = links;
    }

    /// Adds a node without links, and returns its highest level.
    fn add(&mut self, slot: Slot, code: Code) -> usize {
        self.inserted += 1;
        // Each level has one in `degree` of the nodes below it.
        let level = (u64::MAX / xxh3_64(&self.inserted.to_le_bytes()).max(1)).ilog(self.degree as u64) as usize;
        let end = self.codes.len().max(slot as usize + 1);
        self.codes.resize(end, None);
        self.links.resize(end, SmallVec::new());
        self.incoming.resize(end, 0);
        self.codes[slot as usize] = Some(code);
        self.links[slot as usize] = smallvec![Vec::new(); level + 1];
        level
    }
}

/// A node, a level, and its new links there.
type Edit = (Slot, usize, Vec<Slot>);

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

    /// `width` is that of the search for its neighbours.
    pub(super) fn insert(&self, slot: Slot, code: &Code, width: usize) {
        let top = self.write().add(slot, code.clone());
        let graph = self.read();
        let mut edits = Vec::new();
        let mut weakened = vec![slot];
        let is_highest = graph.entry.is_none_or(|entry| graph.links[entry as usize].len() <= top);
        if let Some((mut start, first)) = graph.descend(code, top) {
            for level in (0..=first).rev() {
                let found = graph.search_level(code, start, level, width.max(graph.degree), &UNGUIDED);
                let links = graph.select(Vec::new(), &found, graph.degree);
                edits.extend(links.iter().map(|other| graph.with_link(*other, level, slot)));
                edits.push((slot, level, links));
                start = found[0];
            }
        }
        drop(graph);
        self.apply(edits, &mut weakened);
        if is_highest {
            self.write().entry = Some(slot);
        }
        self.keep_reachable(weakened);
    }

    fn keep_reachable(&self, slots: Vec<Slot>) {
        for slot in slots {
            let graph = self.read();
            let is_weak = graph.codes[slot as usize].is_some() && graph.incoming[slot as usize] < INCOMING_MIN;
            let edits = Vec::from_iter(is_weak.then(|| graph.adoption(slot)).flatten());
            drop(graph);
            self.apply(edits, &mut Vec::new());
        }
    }

    /// Reads every link, so remove many nodes at once. Most nodes must remain.
    pub(super) fn remove(&self, slots: &[Slot]) {
        let end = self.read().codes.len();
        let mut removed = Slots::new(end);
        let mut weakened = Vec::new();
        let mut highest = (0, None);
        for slot in slots {
            removed.insert(*slot);
        }
        for slot in (0..end as Slot).filter(|slot| !removed.contains(*slot)) {
            let graph = self.read();
            let levels = graph.links[slot as usize].len();
            let edits = (0..levels).filter_map(|level| graph.without_links_to(&removed, slot, level)).collect();
            drop(graph);
            highest = highest.max((levels, Some(slot).filter(|_| levels > 0)));
            self.apply(edits, &mut Vec::new());
        }
        self.write().entry = highest.1;
        // Only removed nodes link to them now, and no search reaches those.
        for &slot in slots {
            let mut graph = self.write();
            graph.apply((slot, 0, Vec::new()), &mut weakened);
            (graph.codes[slot as usize], graph.links[slot as usize]) = Default::default();
        }
        self.keep_reachable(weakened);
    }
}
