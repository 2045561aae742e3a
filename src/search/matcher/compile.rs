//! Looks up a query's words in an index.

use std::cell::Cell;

use bytes::Bytes;

use super::{Expansion, Matcher, NumberMatcher, Scope, TermMatcher};
use crate::base::error::ErrorText;
use crate::search::exchange::Corpus;
use crate::search::index::{Dictionary, FieldIndex, Position, Term, TermId};
use crate::search::limits::EXPANSIONS_MAX;
use crate::search::query::{Node, Proximity, TextFields, Word};
use crate::search::text::{Language, Pattern, is_stem_term, stem_term};
use crate::types::geo::search::Area;

/// Testing a document against more terms takes longer than merging their lists.
const SEPARATE_TERMS_MAX: usize = 8;
/// The work of comparing a term with a pattern grows by one unit with this many pairs of bytes.
const BYTE_PAIRS_PER_UNIT: usize = 256;

/// Where the numbers of documents with each term come from.
pub(in crate::search) enum Frequencies<'a> {
    /// This index has all documents, or scores do not matter.
    Own,
    Given(&'a Corpus),
    /// They are counted into the corpus, in the included parts or in all. The matcher is of no use then.
    Counted(&'a mut Corpus, Option<&'a dyn Fn(usize) -> bool>),
}

pub(in crate::search) struct Compiler<'a, 'b> {
    scope: &'b Scope<'a>,
    language: Language,
    frequencies: Frequencies<'b>,
    expansions: usize,
}

/// Words that may stand for many terms count as one part of the query. Otherwise the distance between the parts, and so
/// a score, would depend on how many of the terms a store has.
fn as_one<'a>(words: &[Word], matcher: Matcher<'a>) -> Matcher<'a> {
    let are_few = words.len() <= SEPARATE_TERMS_MAX && words.iter().all(|word| word.pattern == Pattern::Exact);
    if are_few { matcher } else { Matcher::And(vec![matcher], Proximity::default()) }
}

impl<'a, 'b> Compiler<'a, 'b> {
    pub(in crate::search) fn new(scope: &'b Scope<'a>, language: Language, frequencies: Frequencies<'b>) -> Self {
        Self { scope, language, frequencies, expansions: 0 }
    }

    pub(in crate::search) fn compile(&mut self, node: &Node) -> Result<Matcher<'a>, ErrorText> {
        let index = self.scope.index;
        self.scope.budget.spend(1)?;
        Ok(match node {
            Node::All => Matcher::All,
            Node::Text { word, fields, has_forms } => {
                let mut terms = Vec::new();
                self.expand(&index.text, word, &mut terms)?;
                terms.retain(|id| !is_stem_term(&index.text.term(*id).text));
                if *has_forms {
                    let stem = self.language.stem(&word.text);
                    terms.extend(index.text.find(&stem_term(&stem)));
                    terms.extend(index.text.find(&stem).filter(|_| *stem != word.text));
                }
                as_one(std::slice::from_ref(word), self.any_of(&index.text, None, terms, Some(*fields))?)
            }
            Node::Tags(field, words) => {
                let (FieldIndex::Tags(tags), mut terms) = (&index.fields[*field], Vec::new()) else {
                    return Ok(Matcher::Or(Vec::new()));
                };
                for word in words {
                    self.expand(tags, word, &mut terms)?;
                }
                as_one(words, self.any_of(tags, Some(*field), terms, None)?)
            }
            Node::Range(field, min, max) => self.numbers(*field, &[[*min, *max]], None),
            Node::Circle(field, area) => self.numbers(*field, &area.score_ranges(), Some(*area)),
            Node::Near(clause) => {
                let scores = self.scope.ranges.get(*clause).into_iter().flatten().map(|id| (*id, 0.0)).collect();
                Matcher::Terms(Expansion { words: Vec::new(), fields: 0, scores })
            }
            Node::Missing(field) => Matcher::Missing(*field),
            Node::And(parts, proximity) => Matcher::And(self.compile_all(parts)?, *proximity),
            Node::Or(parts) => Matcher::Or(self.compile_all(parts)?),
            Node::Not(inner) => Matcher::Not(Box::new(self.compile(inner)?)),
            Node::Optional(inner) => Matcher::Optional(Box::new(self.compile(inner)?)),
            Node::Weighted(weight, inner) => Matcher::Weighted(*weight, Box::new(self.compile(inner)?)),
        })
    }

    fn compile_all(&mut self, nodes: &[Node]) -> Result<Vec<Matcher<'a>>, ErrorText> {
        let mut matchers = Vec::with_capacity(nodes.len());
        for node in nodes {
            matchers.push(self.compile(node)?);
        }
        Ok(matchers)
    }

    fn numbers(&self, field: usize, ranges: &[[f64; 2]], area: Option<Area>) -> Matcher<'a> {
        let FieldIndex::Numbers(list) = &self.scope.index.fields[field] else { return Matcher::Or(Vec::new()) };
        let ranges = ranges.iter().map(|[min, max]| *min..=*max).collect();
        Matcher::Numbers(NumberMatcher { field, list, ranges, area, is_implied: Cell::new(false) })
    }

    /// Appends the terms that a word stands for, in an order that is the same on every node.
    fn expand(&mut self, dictionary: &Dictionary, word: &Word, terms: &mut Vec<TermId>) -> Result<(), ErrorText> {
        if word.pattern == Pattern::Exact {
            terms.extend(dictionary.find(&word.text));
            return Ok(());
        }
        for id in dictionary.with_prefix(word.pattern.literal_prefix(&word.text)) {
            let text = &dictionary.term(id).text;
            self.scope.budget.spend(1 + text.len().saturating_mul(word.text.len()) / BYTE_PAIRS_PER_UNIT)?;
            if word.pattern.matches(&word.text, text) {
                terms.push(id);
                self.expansions += 1;
            }
            if self.expansions > EXPANSIONS_MAX {
                return Err(format!("ERR the patterns of a query may match at most {EXPANSIONS_MAX} terms").into());
            }
        }
        Ok(())
    }

    /// The number of documents with a term, in all stores.
    fn frequency(&mut self, field: Option<usize>, term: &Term) -> u64 {
        let name = || (field, Bytes::copy_from_slice(&term.text));
        let own = term.documents.into();
        match &mut self.frequencies {
            Frequencies::Own => own,
            Frequencies::Given(corpus) => corpus.terms.get(&name()).copied().unwrap_or(own),
            Frequencies::Counted(corpus, includes) => {
                let count = includes.map_or(own, |includes| {
                    self.scope.budget.note(own as usize);
                    let postings = term.postings.slices_from(Position::default()).flatten();
                    postings.filter(|it| includes(self.scope.index.record(it.document).part.into())).count() as u64
                });
                corpus.terms.insert(name(), count);
                count
            }
        }
    }

    /// `field` is that of tags, and `fields` are those of words.
    fn any_of(
        &mut self,
        dictionary: &'a Dictionary,
        field: Option<usize>,
        mut terms: Vec<TermId>,
        fields: Option<TextFields>,
    ) -> Result<Matcher<'a>, ErrorText> {
        let scope = self.scope;
        let mut matchers = Vec::with_capacity(terms.len());
        for &id in &terms {
            scope.budget.spend(1)?;
            let term = dictionary.term(id);
            let rarity = scope.scoring.rarity(self.frequency(field, term));
            matchers.push(TermMatcher { id, term, fields, rarity, at: Cell::default() });
        }
        if matchers.len() <= SEPARATE_TERMS_MAX || matches!(self.frequencies, Frequencies::Counted(..)) {
            let mut parts = Vec::from_iter(matchers.into_iter().map(Matcher::Term));
            return Ok(if parts.len() == 1 { parts.remove(0) } else { Matcher::Or(parts) });
        }
        let mut scores = Vec::new();
        for matcher in matchers {
            scope.budget.spend(matcher.term.documents as usize)?;
            for &posting in matcher.term.postings.slices_from(Position::default()).flatten() {
                if matcher.accepts(posting, scope) {
                    let record = scope.index.record(posting.document);
                    scores.push((posting.document, scope.scoring.term(matcher.rarity, posting.frequency, record)));
                }
            }
            scope.budget.allow_bytes(size_of_val(&scores[..]))?;
        }
        // The sort is stable, so that every node adds a document's scores in the same order.
        scores.sort_by_key(|(document, _)| *document);
        scores.dedup_by(|next, first| {
            if next.0 == first.0 {
                first.1 = scope.scoring.either(first.1, next.1);
            }
            next.0 == first.0
        });
        terms.sort_unstable();
        let words = if fields.is_some() { terms } else { Vec::new() };
        Ok(Matcher::Terms(Expansion { words, fields: fields.unwrap_or(0), scores }))
    }
}
