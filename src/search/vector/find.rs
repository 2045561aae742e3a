//! Finds the documents that may be nearest to a vector, or within a distance of it.

use std::cell::Cell;

use bytes::Bytes;

use super::graph::{SearchControl, Slot};
use super::linker::Linked;
use super::quantization::{Bounds, Quantized};
use super::{DocumentId, Entry, Vectors};
use crate::base::error::ErrorText;
use crate::base::mutex::lock;
use crate::search::limits::Budget;

/// A search of the graph visits about this many nodes for each that it returns, if it accepts all.
const VISITS_PER_RESULT: usize = 32;
/// The least `ef` of a search for a range.
const RANGE_EF_MIN: usize = 32;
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
    /// `EF_RUNTIME`: the number of results that a search of the graph keeps. Without it, the query is exact.
    pub(in crate::search) ef: Option<usize>,
    /// `EPSILON`: a range query explores beyond its radius by this share.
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

struct Candidate {
    document: DocumentId,
    distance: Bounds,
}

/// The documents that may be in the result.
struct Shortlist {
    candidates: Vec<Candidate>,
    /// The number of documents that the query asks for.
    count: usize,
    /// No document that is this far away is needed.
    threshold: Option<f64>,
    /// The length at which to call [`Self::cut`] again.
    cut_at: usize,
}

impl Shortlist {
    fn new(goal: Goal) -> Self {
        let (count, threshold) = match goal {
            Goal::Nearest(count) => (count, None),
            Goal::Within(radius) => (usize::MAX, Some(radius.next_up())),
        };
        Self { candidates: Vec::new(), count, threshold, cut_at: count.saturating_mul(2) }
    }

    fn needs(&self, distance: f64) -> bool {
        self.threshold.is_none_or(|threshold| distance < threshold)
    }

    /// Merges the vectors of each document, and drops the documents that enough others are certainly nearer than.
    fn cut(&mut self) {
        self.candidates.sort_unstable_by_key(|candidate| candidate.document);
        self.candidates.dedup_by(|next, kept| {
            let is_same_document = next.document == kept.document;
            if is_same_document {
                kept.distance.low = kept.distance.low.min(next.distance.low);
                kept.distance.high = kept.distance.high.min(next.distance.high);
            }
            is_same_document
        });

        if self.candidates.len() >= self.count {
            self.candidates.select_nth_unstable_by(self.count - 1, |a, b| a.distance.high.total_cmp(&b.distance.high));
            let threshold = self.candidates[self.count - 1].distance.high;
            self.candidates.extract_if(self.count.., |candidate| candidate.distance.low >= threshold).for_each(drop);
            self.threshold = Some(threshold);
        }

        self.cut_at = 2 * self.candidates.len().max(self.count.min(usize::MAX / 2));
    }
}

/// One query's search of one field.
struct Finder<'a> {
    vectors: &'a Vectors,
    query: &'a VectorQuery,
    target: Option<Quantized>,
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

        let target = Quantized::new(&query.target, self.spec.metric);
        let finder = Finder { vectors: self, query, target, filter, budget };
        let shortlist = if let Some(linked) = &self.linked
            && let Some(shortlist) = finder.search_graph(linked)?
        {
            shortlist
        } else {
            finder.brute_force()?
        };

        let mut upper_bounds = Vec::from_iter(
            shortlist.candidates.into_iter().map(|candidate| (candidate.document, candidate.distance.high)),
        );
        upper_bounds.sort_unstable_by_key(|(document, _)| *document);
        Ok(upper_bounds)
    }
}

impl Finder<'_> {
    fn spend(&self, distances: usize) -> Result<(), ErrorText> {
        self.budget.spend(distances * self.vectors.spec.dimensions.div_ceil(DIMENSIONS_PER_UNIT))
    }

    /// A vector that could not be quantized is infinitely far away.
    #[inline]
    fn bounds(&self, entry: &Entry) -> Bounds {
        match (&self.target, &entry.quantized) {
            (Some(target), Some(vector)) => self.vectors.spec.metric.bounds(target, vector),
            _ => Bounds { low: f64::INFINITY, high: f64::INFINITY },
        }
    }

    fn scan(&self, slots: &[Slot], shortlist: &mut Shortlist) -> Result<(), ErrorText> {
        let entries = &self.vectors.entries;
        for (position, &slot) in slots.iter().enumerate() {
            let entry = &entries[slot];
            if let Some(&upcoming) = slots.get(position + PREFETCH_DISTANCE)
                && let Some(vector) = &entries[upcoming].quantized
            {
                vector.prefetch();
            }

            self.spend(1)?;
            let bounds = self.bounds(entry);
            for &document in &entry.documents {
                if !shortlist.needs(bounds.low) {
                    break;
                }
                if (self.filter.accepts)(document) {
                    shortlist.candidates.push(Candidate { document, distance: bounds });
                }

                if shortlist.candidates.len() >= shortlist.cut_at {
                    shortlist.cut();
                }
            }
        }

        shortlist.cut();
        Ok(())
    }

    fn brute_force(&self) -> Result<Shortlist, ErrorText> {
        let is_selective = self.filter.estimate.is_some_and(|count| 2 * count < self.vectors.len);
        let slots = if is_selective { (self.filter.slots)()? } else { self.vectors.entries.ids().collect() };

        let mut shortlist = Shortlist::new(self.query.goal);
        self.scan(&slots, &mut shortlist)?;
        Ok(shortlist)
    }

    /// Compares the expected costs. A scan measures `matches` vectors. A search of the graph visits more nodes the
    /// fewer the filter accepts, by the factor `len / matches`, and must also scan the vectors that the graph lacks.
    fn is_scan_cheaper(&self, ef: usize, matches: usize) -> bool {
        let unfiltered_visits = ef * VISITS_PER_RESULT;
        unfiltered_visits.saturating_mul(self.vectors.len) >= matches * matches || self.vectors.waiting() > matches / 2
    }

    /// Doubles `ef` until the farthest node found is not needed. Returns `None` if the caller should scan instead.
    fn search_graph(&self, linked: &Linked) -> Result<Option<Shortlist>, ErrorText> {
        let (Some(target), Some(ef)) = (&self.target, self.query.ef) else { return Ok(None) };
        let (mut ef, explored_radius) = match self.query.goal {
            Goal::Nearest(count) => (ef.max(count + 2), f64::NEG_INFINITY),
            Goal::Within(radius) => (ef.max(RANGE_EF_MIN), radius * (1.0 + self.query.epsilon)),
        };

        let matches = self.filter.estimate.unwrap_or(usize::MAX).min(self.vectors.len);
        if self.is_scan_cheaper(ef, matches) {
            return Ok(None);
        }

        // The graph is locked first, so that each vector is in it or in `waiting`, whatever the linker does.
        let graph = linked.graph.read();
        let waiting = Vec::from_iter(lock(&linked.inbox).waiting.keys().copied());

        // Give up, and let the caller scan, after half as many visits as a scan would measure vectors.
        let visits_left = Cell::new(matches / 2);
        let entries = &self.vectors.entries;
        let control = SearchControl {
            accepts: &|slot| entries[slot].documents.iter().any(|document| (self.filter.accepts)(*document)),
            may_continue: &|count| {
                visits_left.update(|left| left.saturating_sub(count));
                visits_left.get() > 0 && self.spend(count).is_ok()
            },
        };

        let mut shortlist = loop {
            let nearest = graph.search(target, ef, &control);
            // With fewer results, the search has run out of visits, of time or of reachable nodes.
            let Some(&last) = nearest.get(ef - 1) else { return Ok(None) };
            let farthest = self.bounds(&entries[last]).low;

            let mut shortlist = Shortlist::new(self.query.goal);
            self.scan(&nearest, &mut shortlist)?;
            if !shortlist.needs(farthest) && farthest > explored_radius {
                break shortlist;
            }
            ef *= 2;
        };
        drop(graph);

        self.scan(&waiting, &mut shortlist)?;
        Ok(Some(shortlist))
    }
}
