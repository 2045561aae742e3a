//! Finds the documents that may be nearest to a vector, or within a distance of it.

use std::cell::Cell;

use bytes::Bytes;

use super::code::Code;
use super::graph::{Guide, Slot};
use super::linker::Linked;
use super::{DocumentId, Entry, Vectors};
use crate::base::error::ErrorText;
use crate::base::mutex::lock;
use crate::search::limits::Budget;

/// A search of the graph visits about this many nodes for each that it returns, if it accepts all.
const VISITS_PER_RESULT: usize = 32;
/// The least width of a search for a range.
const RANGE_WIDTH_MIN: usize = 32;
/// A distance takes one unit of work for this many dimensions.
const DIMENSIONS_PER_UNIT: usize = 256;
/// A scan prefetches the vector this far ahead.
const PREFETCH_DISTANCE: usize = 4;

/// `KNN` or `VECTOR_RANGE`.
#[derive(Debug)]
pub(in crate::search) struct VectorQuery {
    /// The position of its field.
    pub(in crate::search) field: usize,
    pub(in crate::search) target: Vec<f64>,
    pub(in crate::search) goal: Goal,
    /// `EF_RUNTIME` and `EPSILON`. Without a width, the query is exact.
    pub(in crate::search) width: Option<usize>,
    pub(in crate::search) epsilon: f64,
    /// The name of the distance in results.
    pub(in crate::search) name: Option<Bytes>,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::search) enum Goal {
    Nearest(usize),
    Within(f64),
}

/// The documents that a query may return.
pub(in crate::search) struct Filter<'a> {
    /// About their number, or more, if that is known.
    pub(in crate::search) estimate: Option<usize>,
    pub(in crate::search) accepts: &'a dyn Fn(DocumentId) -> bool,
    /// Lists their slots, each once. This is called only if there is an estimate.
    pub(in crate::search) slots: &'a dyn Fn() -> Result<Vec<Slot>, ErrorText>,
}

/// The documents that may be in the result, each with the bounds of its distance.
struct Shortlist {
    items: Vec<(DocumentId, [f64; 2])>,
    count: usize,
    /// No document that is this far away is needed.
    threshold: Option<f64>,
    cut_at: usize,
}

impl Shortlist {
    fn new(goal: Goal) -> Self {
        let (count, threshold) = match goal {
            Goal::Nearest(count) => (count, None),
            Goal::Within(radius) => (usize::MAX, Some(radius.next_up())),
        };
        Self { items: Vec::new(), count, threshold, cut_at: count.saturating_mul(2) }
    }

    fn needs(&self, distance: f64) -> bool {
        self.threshold.is_none_or(|threshold| distance < threshold)
    }

    /// Merges the vectors of each document, and drops the documents that enough others are certainly nearer than.
    fn cut(&mut self) {
        self.items.sort_unstable_by_key(|(document, _)| *document);
        self.items.dedup_by(|(document, next), (first_document, first)| {
            if document == first_document {
                *first = [first[0].min(next[0]), first[1].min(next[1])];
            }
            document == first_document
        });
        if self.items.len() >= self.count {
            self.items.select_nth_unstable_by(self.count - 1, |a, b| a.1[1].total_cmp(&b.1[1]));
            let threshold = self.items[self.count - 1].1[1];
            self.items.extract_if(self.count.., |(_, [low, _])| *low >= threshold).for_each(drop);
            self.threshold = Some(threshold);
        }
        self.cut_at = 2 * self.items.len().max(self.count.min(usize::MAX / 2));
    }
}

/// One query's search of one field.
struct Finder<'a> {
    vectors: &'a Vectors,
    query: &'a VectorQuery,
    target: Option<Code>,
    filter: &'a Filter<'a>,
    budget: &'a Budget<'a>,
}

impl Vectors {
    /// The documents that may be in the result, ascending, each with the highest distance that it may have.
    pub(in crate::search) fn find(
        &self,
        query: &VectorQuery,
        filter: &Filter<'_>,
        budget: &Budget<'_>,
    ) -> Result<Vec<(DocumentId, f64)>, ErrorText> {
        if matches!(query.goal, Goal::Nearest(0)) {
            return Ok(Vec::new());
        }
        let finder =
            Finder { vectors: self, query, target: Code::new(&query.target, self.spec.metric), filter, budget };
        let list = match self.linked.as_ref().map(|linked| finder.in_graph(linked)).transpose()?.flatten() {
            Some(list) => list,
            None => finder.exactly()?,
        };
        let mut found = Vec::from_iter(list.items.into_iter().map(|(document, [_, high])| (document, high)));
        found.sort_unstable_by_key(|(document, _)| *document);
        Ok(found)
    }
}

impl Finder<'_> {
    fn spend(&self, distances: usize) -> Result<(), ErrorText> {
        self.budget.spend(distances * self.vectors.spec.dimensions.div_ceil(DIMENSIONS_PER_UNIT))
    }

    /// A vector without a code is infinitely far away.
    #[inline]
    fn bounds(&self, entry: &Entry) -> [f64; 2] {
        let codes = self.target.as_ref().zip(entry.code.as_ref());
        codes.map_or([f64::INFINITY; 2], |(a, b)| self.vectors.spec.metric.bounds(a, b))
    }

    fn scan(&self, slots: &[Slot], list: &mut Shortlist) -> Result<(), ErrorText> {
        let entries = &self.vectors.entries;
        for (position, entry) in slots.iter().map(|slot| &entries[*slot]).enumerate() {
            if let Some(slot) = slots.get(position + PREFETCH_DISTANCE).and_then(|it| entries[*it].code.as_ref()) {
                slot.prefetch();
            }
            self.spend(1)?;
            let bounds = self.bounds(entry);
            for &document in &entry.documents {
                if !list.needs(bounds[0]) {
                    break;
                }
                if (self.filter.accepts)(document) {
                    list.items.push((document, bounds));
                }
                if list.items.len() >= list.cut_at {
                    list.cut();
                }
            }
        }
        list.cut();
        Ok(())
    }

    fn exactly(&self) -> Result<Shortlist, ErrorText> {
        let is_selective = self.filter.estimate.is_some_and(|count| 2 * count < self.vectors.len);
        let slots = if is_selective { (self.filter.slots)()? } else { self.vectors.entries.ids().collect() };
        let mut list = Shortlist::new(self.query.goal);
        self.scan(&slots, &mut list).map(|()| list)
    }

    /// Searches ever wider, until the farthest node found is not needed. Returns `None` if a scan is cheaper.
    fn in_graph(&self, linked: &Linked) -> Result<Option<Shortlist>, ErrorText> {
        let (Some(target), Some(width)) = (&self.target, self.query.width) else { return Ok(None) };
        let (mut width, beyond) = match self.query.goal {
            Goal::Nearest(count) => (width.max(count + 2), f64::NEG_INFINITY),
            Goal::Within(radius) => (width.max(RANGE_WIDTH_MIN), radius * (1.0 + self.query.epsilon)),
        };
        let all = self.vectors.len;
        let matches = self.filter.estimate.unwrap_or(usize::MAX).min(self.vectors.len);
        if (width * VISITS_PER_RESULT).saturating_mul(all) >= matches * matches || self.vectors.waiting() > matches / 2
        {
            return Ok(None);
        }
        let graph = linked.graph.read();
        let visits_left = Cell::new(matches / 2);
        let waiting = Vec::from_iter(lock(&linked.inbox).waiting.keys().copied());
        let entries = &self.vectors.entries;
        let guide = Guide {
            accepts: &|slot| entries[slot].documents.iter().any(|document| (self.filter.accepts)(*document)),
            may_continue: &|count| {
                visits_left.update(|left| left.saturating_sub(count));
                visits_left.get() > 0 && self.spend(count).is_ok()
            },
        };
        let mut list = loop {
            let found = graph.search(target, width, &guide);
            let mut list = Shortlist::new(self.query.goal);
            let Some([farthest, _]) = found.get(width - 1).map(|slot| self.bounds(&entries[*slot])) else {
                return Ok(None);
            };
            self.scan(&found, &mut list)?;
            if !list.needs(farthest) && farthest > beyond {
                break list;
            }
            width *= 2;
        };
        drop(graph);
        self.scan(&waiting, &mut list).map(|()| Some(list))
    }
}
