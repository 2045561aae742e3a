//! Finds where a query's words are in a document, for phrases and for the scorers that favour close words.

use super::{Matcher, Scope, TermMatcher};
use crate::search::definition::{Flag, Kind};
use crate::search::index::{DocumentId, TermId};
use crate::search::query::Proximity;
use crate::search::text::is_stem_term;

/// The distance between the elements of a JSON array. Different fields follow each other directly, as in Redis.
const ELEMENT_DISTANCE: usize = 100;
/// The words that take one unit of work.
const WORDS_PER_UNIT: usize = 8;

/// A word in a document.
#[derive(Clone, Copy)]
struct Token {
    position: usize,
    term: TermId,
    /// The ordinal of its field, and whether that field has stems.
    field: u32,
    is_stemmed: bool,
}

fn tokens(id: DocumentId, scope: &Scope<'_>) -> Vec<Token> {
    let mut tokens = Vec::with_capacity(64);
    let mut position = 0;
    let mut previous_field = None;

    for run in scope.index.record(id).runs() {
        let field = &scope.index.definition.fields[run.field];
        let Kind::Text { ordinal, .. } = field.kind else { continue };
        if previous_field == Some(run.field) {
            position += ELEMENT_DISTANCE - 1;
        }
        previous_field = Some(run.field);

        for term in run.terms() {
            position += 1;
            tokens.push(Token { position, term, field: ordinal, is_stemmed: !field.has(Flag::NoStem) });
        }
    }
    tokens
}

impl TermMatcher<'_> {
    fn matches_token(&self, token: Token, scope: &Scope<'_>) -> bool {
        let is_form = || token.is_stemmed && scope.index.text.term(token.term).stem() == Some(self.id);
        self.fields.is_some_and(|fields| fields >> token.field & 1 == 1)
            && (token.term == self.id || is_stem_term(&self.term.text) && is_form())
    }

    #[cold]
    pub(super) fn occurs_in(&self, id: DocumentId, scope: &Scope<'_>) -> bool {
        let tokens = tokens(id, scope);
        scope.budget.note(tokens.len() / WORDS_PER_UNIT);
        tokens.into_iter().any(|token| self.matches_token(token, scope))
    }
}

impl Matcher<'_> {
    fn has_token(&self, token: Token, scope: &Scope<'_>) -> bool {
        match self {
            Self::Term(matcher) => matcher.matches_token(token, scope),
            Self::Terms(expansion) => {
                expansion.fields >> token.field & 1 == 1 && expansion.words.binary_search(&token.term).is_ok()
            }
            Self::And(parts, _) | Self::Or(parts) => {
                scope.budget.note(parts.len() / WORDS_PER_UNIT);
                parts.iter().any(|part| part.has_token(token, scope))
            }
            Self::Optional(inner) | Self::Weighted(_, inner) => inner.has_token(token, scope),
            Self::All | Self::Numbers(_) | Self::Missing(_) | Self::Not(_) => false,
        }
    }
}

/// The ascending positions of each part that has any. A query that has run out of time gets fewer.
fn positions_of(parts: &mut dyn Iterator<Item = &Matcher<'_>>, id: DocumentId, scope: &Scope<'_>) -> Vec<Vec<usize>> {
    let tokens = tokens(id, scope);
    let mut lists = Vec::new();

    for part in parts {
        if scope.budget.spend(tokens.len() / WORDS_PER_UNIT).is_err() {
            break;
        }

        let matching = tokens.iter().filter(|token| part.has_token(**token, scope));
        let positions = Vec::from_iter(matching.map(|token| token.position));
        if !positions.is_empty() {
            lists.push(positions);
        }
    }
    lists
}

/// Returns true if some window of the document has all parts, with no more other words than the slop allows.
pub(super) fn are_close(parts: &[Matcher<'_>], proximity: Proximity, id: DocumentId, scope: &Scope<'_>) -> bool {
    let lists = positions_of(&mut parts.iter(), id, scope);
    if lists.len() < 2 {
        return true;
    }

    let span_max = proximity.slop.unwrap_or(usize::MAX).saturating_add(lists.len() - 1);
    let starting_lists = if proximity.is_in_order { &lists[..1] } else { &lists[..] };
    for list in starting_lists {
        for &start in list {
            if scope.budget.spend(lists.len() / WORDS_PER_UNIT).is_err() {
                return false;
            }
            if window_end(&lists, start, proximity.is_in_order).is_some_and(|end| end - start <= span_max) {
                return true;
            }
        }
    }
    false
}

/// The end of the shortest window from `start` that has a position of each list.
fn window_end(lists: &[Vec<usize>], start: usize, is_in_order: bool) -> Option<usize> {
    let first_from = |list: &[usize], min: usize| list.get(list.partition_point(|position| *position < min)).copied();

    let mut end = start;
    if is_in_order {
        for list in &lists[1..] {
            end = first_from(list, end + 1)?;
        }
    } else {
        for list in lists {
            end = end.max(first_from(list, start)?);
        }
    }
    Some(end)
}

/// The least distance between a position of one ascending list and a position of the other.
fn smallest_gap(positions: &[usize], others: &[usize]) -> usize {
    let gap = |position: &usize| {
        let next = others.partition_point(|other| other < position);
        let adjacent = others[next.saturating_sub(1)..].iter().take(2);
        adjacent.map(|other| other.abs_diff(*position)).min()
    };
    positions.iter().filter_map(gap).min().unwrap_or(0)
}

/// The divisor for the distances between the neighbouring parts of a query. It is at least 1.
pub(super) fn distance(root: &Matcher<'_>, id: DocumentId, scope: &Scope<'_>) -> f64 {
    let parts = match root {
        Matcher::And(parts, _) | Matcher::Or(parts) => parts,
        Matcher::Weighted(_, inner) => return distance(inner, id, scope),
        _ => return 1.0,
    };

    let matched = Vec::from_iter(parts.iter().filter(|part| part.matches(id, scope)));
    let lists = positions_of(&mut matched.iter().copied(), id, scope);

    let gaps = lists.windows(2).map(|pair| smallest_gap(&pair[0], &pair[1]) as f64);
    let squares: f64 = gaps.map(|gap| gap.powi(2)).sum();
    if squares > 0.0 { squares.sqrt().floor() } else { (matched.len().max(2) - 1) as f64 }
}
