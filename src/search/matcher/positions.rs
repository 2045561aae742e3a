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
    let mut previous = None;
    for run in scope.index.record(id).runs() {
        let field = &scope.index.definition.fields[run.field];
        let Kind::Text { ordinal, .. } = field.kind else { continue };
        if previous.replace(run.field) == Some(run.field) {
            position += ELEMENT_DISTANCE - 1;
        }
        for term in run.terms() {
            position += 1;
            tokens.push(Token { position, term, field: ordinal, is_stemmed: !field.has(Flag::NoStem) });
        }
    }
    tokens
}

impl TermMatcher<'_> {
    fn is(&self, token: Token, scope: &Scope<'_>) -> bool {
        let is_form = || token.is_stemmed && scope.index.text.term(token.term).stem() == Some(self.id);
        self.fields.is_some_and(|fields| fields >> token.field & 1 == 1)
            && (token.term == self.id || is_stem_term(&self.term.text) && is_form())
    }

    #[cold]
    pub(super) fn occurs_in(&self, id: DocumentId, scope: &Scope<'_>) -> bool {
        let tokens = tokens(id, scope);
        scope.budget.note(tokens.len() / WORDS_PER_UNIT);
        tokens.into_iter().any(|token| self.is(token, scope))
    }
}

impl Matcher<'_> {
    fn has_token(&self, token: Token, scope: &Scope<'_>) -> bool {
        match self {
            Self::Term(matcher) => matcher.is(token, scope),
            Self::Terms(it) => it.fields >> token.field & 1 == 1 && it.words.binary_search(&token.term).is_ok(),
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
    let mut all = Vec::new();
    for part in parts.take_while(|_| scope.budget.spend(tokens.len() / WORDS_PER_UNIT).is_ok()) {
        let positions = Vec::from_iter(tokens.iter().filter(|it| part.has_token(**it, scope)).map(|it| it.position));
        all.extend(Some(positions).filter(|positions| !positions.is_empty()));
    }
    all
}

pub(super) fn are_close(parts: &[Matcher<'_>], proximity: Proximity, id: DocumentId, scope: &Scope<'_>) -> bool {
    let lists = positions_of(&mut parts.iter(), id, scope);
    let span_max = proximity.slop.unwrap_or(usize::MAX).saturating_add(lists.len().saturating_sub(1));
    let from = |list: &[usize], min: usize| list.get(list.partition_point(|position| *position < min)).copied();
    let fits = |start: &usize| {
        let end = match proximity.is_in_order {
            true => lists[1..].iter().try_fold(*start, |previous, list| from(list, previous + 1)),
            false => lists.iter().try_fold(*start, |end, list| Some(end.max(from(list, *start)?))),
        };
        end.is_some_and(|end| end - start <= span_max)
    };
    let starts = lists.iter().take(if proximity.is_in_order { 1 } else { lists.len() }).flatten();
    lists.len() < 2 || starts.take_while(|_| scope.budget.spend(lists.len() / WORDS_PER_UNIT).is_ok()).any(fits)
}

/// The divisor for the distances between the neighbouring parts of a query. It is at least 1.
pub(super) fn distance(root: &Matcher<'_>, id: DocumentId, scope: &Scope<'_>) -> f64 {
    let parts = match root {
        Matcher::And(parts, _) | Matcher::Or(parts) => parts,
        Matcher::Weighted(_, inner) => return distance(inner, id, scope),
        _ => return 1.0,
    };
    let matched = Vec::from_iter(parts.iter().filter(|part| part.matches(id, scope)));
    let nearest = |pair: &[Vec<usize>]| {
        let to_other = |position: &usize| {
            let at = pair[1].partition_point(|other| other < position);
            pair[1][at.saturating_sub(1)..].iter().take(2).map(|other| other.abs_diff(*position)).min()
        };
        pair[0].iter().filter_map(to_other).min().unwrap_or(0) as f64
    };
    let lists = positions_of(&mut matched.iter().copied(), id, scope);
    let squares: f64 = lists.windows(2).map(|pair| nearest(pair).powi(2)).sum();
    if squares > 0.0 { squares.sqrt().floor() } else { (matched.len().max(2) - 1) as f64 }
}
