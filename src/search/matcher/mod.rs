//! Finds and scores the documents that match a query.
//!
//! The most selective part of a query lists *candidates*, and the whole query then tests each of them. Candidates are
//! tested in ascending order, so each list is read forwards. Only a vector search tests documents in any order.

mod compile;
mod positions;

use std::cell::Cell;
use std::ops::RangeInclusive;

pub(super) use self::compile::{Compiler, Frequencies};
use super::index::{DocumentId, Index, NumberEntry, Position, Posting, Record, SortedList, Term, TermId, ordered};
use super::limits::Budget;
use super::query::{Proximity, TextFields};
use super::score::Scoring;
use crate::base::error::ErrorText;
use crate::types::geo::Point;
use crate::types::geo::search::Area;

/// The records of this many candidates are prefetched together.
const PREFETCH_BATCH: usize = 32;

/// What all parts of a query need.
pub(super) struct Scope<'a> {
    pub(super) index: &'a Index,
    /// The documents of each vector range.
    pub(super) ranges: &'a [Vec<DocumentId>],
    pub(super) scoring: Scoring,
    pub(super) budget: &'a Budget<'a>,
}

/// A query's node, bound to one index.
pub(super) enum Matcher<'a> {
    All,
    Term(TermMatcher<'a>),
    Terms(Expansion),
    Numbers(NumberMatcher<'a>),
    Missing(usize),
    And(Vec<Matcher<'a>>, Proximity),
    Or(Vec<Matcher<'a>>),
    Not(Box<Matcher<'a>>),
    Optional(Box<Matcher<'a>>),
    Weighted(f64, Box<Matcher<'a>>),
}

pub(super) struct TermMatcher<'a> {
    id: TermId,
    term: &'a Term,
    /// `None` for a tag.
    fields: Option<TextFields>,
    idf: f64,
    /// The document that was last looked for, and its place.
    cursor: Cell<(DocumentId, Position)>,
}

/// Many terms, whose lists have been merged.
pub(super) struct Expansion {
    /// Sorted. Tags have none.
    words: Vec<TermId>,
    fields: TextFields,
    /// By document.
    scores: Vec<(DocumentId, f64)>,
}

pub(super) struct NumberMatcher<'a> {
    field: usize,
    list: &'a SortedList<NumberEntry>,
    ranges: Vec<RangeInclusive<f64>>,
    /// For positions, whose ranges cover more than this.
    area: Option<Area>,
    /// Is set while candidates from only these ranges are visited, because those need no test.
    is_implied: Cell<bool>,
}

impl TermMatcher<'_> {
    #[inline]
    fn posting(&self, id: DocumentId) -> Option<Posting> {
        let (last_id, last_position) = self.cursor.get();
        let from = if id < last_id { Position::default() } else { last_position };
        let position = self.term.postings.seek(from, |posting| posting.document < id);
        self.cursor.set((id, position));

        self.term.postings.get(position).filter(|posting| posting.document == id)
    }

    /// Returns true if the term is in one of the wanted fields.
    #[inline]
    fn accepts(&self, posting: Posting, scope: &Scope<'_>) -> bool {
        const SHARED_BIT: u32 = u16::BITS - 1;
        let Some(wanted) = self.fields.filter(|fields| *fields != TextFields::MAX) else { return true };

        // Each of the first 15 text fields has its own bit in a posting.
        if posting.fields & wanted as u16 & !(1 << SHARED_BIT) != 0 {
            return true;
        }

        // The later fields share one bit, so only the document's record can tell them apart.
        let is_in_later_field = posting.fields >> SHARED_BIT == 1;
        let wants_later_field = wanted >> SHARED_BIT != 0;
        is_in_later_field && wants_later_field && self.occurs_in(posting.document, scope)
    }
}

impl Expansion {
    fn score(&self, id: DocumentId) -> Option<f64> {
        let position = self.scores.binary_search_by_key(&id, |(document, _)| *document).ok()?;
        let (_, score) = self.scores[position];
        Some(score)
    }
}

impl NumberMatcher<'_> {
    /// The position of the first entry that is not below the range.
    fn start_of(&self, range: &RangeInclusive<f64>) -> Position {
        // An entry is the two halves of a number, encoded to sort as the numbers do, and then its document.
        let min = ordered(*range.start());
        self.list.find(|[high, low, _]| [high, low] < min)
    }

    /// About the number of entries in the range.
    fn estimate(&self, range: &RangeInclusive<f64>) -> usize {
        let max = ordered(*range.end());
        let end = self.list.find(|[high, low, _]| [high, low] <= max);
        SortedList::<NumberEntry>::distance(self.start_of(range), end)
    }

    fn accepts(&self, number: f64) -> bool {
        match self.area {
            Some(area) => area.meters_if_inside(Point::of_score(number)).is_some(),
            None => self.ranges[0].contains(&number),
        }
    }
}

impl Matcher<'_> {
    /// About the number of candidates. `None` if every document is one.
    pub(super) fn estimate(&self) -> Option<usize> {
        match self {
            Self::Term(matcher) => Some(matcher.term.documents as usize),
            Self::Terms(expansion) => Some(expansion.scores.len()),
            Self::Numbers(matcher) => Some(matcher.ranges.iter().map(|range| matcher.estimate(range)).sum()),
            Self::And(parts, _) => parts.iter().filter_map(Self::estimate).min(),
            Self::Or(parts) => parts.iter().map(Self::estimate).sum(),
            Self::Weighted(_, inner) => inner.estimate(),
            Self::All | Self::Missing(_) | Self::Not(_) | Self::Optional(_) => None,
        }
    }

    /// Needs an [`Self::estimate`]. Returns the numeric part that all candidates are known to match, if any.
    fn add_candidates(&self, out: &mut Vec<DocumentId>) -> Option<&NumberMatcher<'_>> {
        match self {
            Self::Term(matcher) => {
                for postings in matcher.term.postings.slices_from(Position::default()) {
                    out.extend(postings.iter().map(|posting| posting.document));
                }
            }
            Self::Terms(expansion) => out.extend(expansion.scores.iter().map(|(document, _)| document)),
            Self::Numbers(matcher) => {
                for range in &matcher.ranges {
                    let max = ordered(*range.end());
                    let entries = matcher.list.slices_from(matcher.start_of(range)).flatten();
                    let in_range = entries.take_while(|[high, low, _]| [*high, *low] <= max);
                    out.extend(in_range.map(|[_, _, document]| *document));
                }
                return matcher.area.is_none().then_some(matcher);
            }
            Self::And(parts, _) => {
                let most_selective = parts.iter().min_by_key(|part| part.estimate().unwrap_or(usize::MAX))?;
                return most_selective.add_candidates(out);
            }
            Self::Or(parts) => {
                for part in parts {
                    part.add_candidates(out);
                }
            }
            Self::Weighted(_, inner) => return inner.add_candidates(out),
            Self::All | Self::Missing(_) | Self::Not(_) | Self::Optional(_) => {}
        }
        None
    }

    pub(super) fn matches(&self, id: DocumentId, scope: &Scope<'_>) -> bool {
        scope.budget.note(1);

        match self {
            Self::All | Self::Optional(_) => true,
            Self::Term(matcher) => matcher.posting(id).is_some_and(|posting| matcher.accepts(posting, scope)),
            Self::Terms(expansion) => expansion.score(id).is_some(),
            Self::Numbers(matcher) => {
                matcher.is_implied.get()
                    || scope.index.record(id).numbers(matcher.field).any(|number| matcher.accepts(number))
            }
            Self::Missing(field) => scope.index.record(id).runs().all(|run| run.field != *field),
            Self::And(parts, proximity) => {
                parts.iter().all(|part| part.matches(id, scope))
                    && (*proximity == Proximity::default() || positions::are_close(parts, *proximity, id, scope))
            }
            Self::Or(parts) => parts.iter().any(|part| part.matches(id, scope)),
            Self::Not(inner) => !inner.matches(id, scope),
            Self::Weighted(_, inner) => inner.matches(id, scope),
        }
    }

    /// The sum over the terms of a document that matches.
    fn sum(&self, id: DocumentId, record: &Record, scope: &Scope<'_>) -> f64 {
        let scoring = &scope.scoring;
        let if_matched = |part: &Self| if part.matches(id, scope) { part.sum(id, record, scope) } else { 0.0 };

        match self {
            Self::All => scoring.term(1.0, 1, record),
            Self::Term(matcher) => {
                matcher.posting(id).map_or(0.0, |posting| scoring.term(matcher.idf, posting.frequency, record))
            }
            Self::Terms(expansion) => expansion.score(id).unwrap_or(0.0),
            Self::Numbers(_) => scoring.number(record),
            Self::Missing(_) | Self::Not(_) => 0.0,
            Self::And(parts, _) => parts.iter().fold(0.0, |sum, part| sum + part.sum(id, record, scope)),
            Self::Or(parts) => parts.iter().fold(0.0, |sum, part| scoring.either(sum, if_matched(part))),
            Self::Optional(inner) => if_matched(inner),
            Self::Weighted(weight, inner) => weight * inner.sum(id, record, scope),
        }
    }

    /// The score of the document that was matched last.
    #[inline]
    pub(super) fn score(&self, id: DocumentId, record: &Record, scope: &Scope<'_>) -> f64 {
        let distance = if scope.scoring.scorer.uses_distance() { positions::distance(self, id, scope) } else { 1.0 };
        scope.scoring.total(self.sum(id, record, scope), distance, record)
    }

    /// Visits the matching documents of all partitions, even if they have expired.
    pub(super) fn for_each_match(
        &self,
        scope: &Scope<'_>,
        visit: &mut dyn FnMut(DocumentId) -> Result<(), ErrorText>,
    ) -> Result<(), ErrorText> {
        let mut visit_if_match = |id| {
            let is_match = self.matches(id, scope);
            // `matches` counts its work but cannot fail, so check for a timeout here.
            scope.budget.spend(0)?;
            if is_match { visit(id) } else { Ok(()) }
        };

        // Sorting more candidates would take longer than testing every document.
        let Some(count) = self.estimate().filter(|count| *count <= scope.index.len()) else {
            // Unlike `for`, this lets the iterator run its own loop over each page of records.
            return scope.index.ids().try_for_each(visit_if_match);
        };

        let mut candidates = Vec::with_capacity(count);
        let implied = self.add_candidates(&mut candidates);
        candidates.sort_unstable();
        candidates.dedup();

        if let Some(numbers) = &implied {
            numbers.is_implied.set(true);
        }
        for batch in candidates.chunks(PREFETCH_BATCH) {
            for id in batch {
                scope.index.prefetch_record(*id);
            }
            for &id in batch {
                visit_if_match(id)?;
            }
        }
        if let Some(numbers) = &implied {
            numbers.is_implied.set(false);
        }
        Ok(())
    }
}
