//! Looks up a query's words in an index.

use std::cell::Cell;

use bytes::Bytes;

use super::{Expansion, Matcher, NumberMatcher, Scope, TermMatcher};
use crate::base::error::ErrorText;
use crate::search::exchange::Corpus;
use crate::search::index::{Dictionary, DocumentId, FieldIndex, Position, Term, TermId};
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
    /// They are counted into the corpus, in the included partitions or in all. The matcher is of no use then.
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
        self.scope.budget.spend(1)?;

        Ok(match node {
            Node::All => Matcher::All,
            Node::Text { word, fields, has_forms } => self.text(word, *fields, *has_forms)?,
            Node::Tags(field, words) => self.tags(*field, words)?,
            Node::Range(field, min, max) => self.numbers(*field, &[[*min, *max]], None),
            Node::Circle(field, area) => self.numbers(*field, &area.score_ranges(), Some(*area)),
            Node::Near(clause) => {
                let documents = self.scope.ranges.get(*clause).into_iter().flatten();
                let scores = documents.map(|id| (*id, 0.0)).collect();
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

    fn text(&mut self, word: &Word, fields: TextFields, has_forms: bool) -> Result<Matcher<'a>, ErrorText> {
        let dictionary = &self.scope.index.text;
        let mut terms = Vec::new();
        self.expand(dictionary, word, &mut terms)?;
        terms.retain(|id| !is_stem_term(&dictionary.term(*id).text));

        if has_forms {
            let stem = self.language.stem(&word.text);
            if let Some(id) = dictionary.find(&stem_term(&stem)) {
                terms.push(id);
            }
            // A document may contain the stem itself, which is indexed without the stem marker.
            if *stem != word.text
                && let Some(id) = dictionary.find(&stem)
            {
                terms.push(id);
            }
        }

        let matcher = self.any_of(dictionary, None, terms, Some(fields))?;
        Ok(as_one(std::slice::from_ref(word), matcher))
    }

    fn tags(&mut self, field: usize, words: &[Word]) -> Result<Matcher<'a>, ErrorText> {
        let FieldIndex::Tags(dictionary) = &self.scope.index.fields[field] else { return Ok(Matcher::Or(Vec::new())) };
        let mut terms = Vec::new();
        for word in words {
            self.expand(dictionary, word, &mut terms)?;
        }

        let matcher = self.any_of(dictionary, Some(field), terms, None)?;
        Ok(as_one(words, matcher))
    }

    fn numbers(&self, field: usize, ranges: &[[f64; 2]], area: Option<Area>) -> Matcher<'a> {
        let FieldIndex::Numbers(list) = &self.scope.index.fields[field] else { return Matcher::Or(Vec::new()) };
        let ranges = ranges.iter().map(|[min, max]| *min..=*max).collect();
        Matcher::Numbers(NumberMatcher { field, list, ranges, area, is_implied: Cell::new(false) })
    }

    /// Appends the terms that a word stands for, in an order that is the same on every node.
    fn expand(&mut self, dictionary: &Dictionary, word: &Word, terms: &mut Vec<TermId>) -> Result<(), ErrorText> {
        if word.pattern == Pattern::Exact {
            if let Some(id) = dictionary.find(&word.text) {
                terms.push(id);
            }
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
    fn doc_freq(&mut self, tag_field: Option<usize>, term: &Term) -> u64 {
        let corpus_key = || (tag_field, Bytes::copy_from_slice(&term.text));
        let local_count = term.documents.into();

        match &mut self.frequencies {
            Frequencies::Own => local_count,
            Frequencies::Given(corpus) => corpus.terms.get(&corpus_key()).copied().unwrap_or(local_count),
            Frequencies::Counted(corpus, includes) => {
                let count = match includes {
                    Some(includes) => count_in_partitions(term, *includes, self.scope),
                    None => local_count,
                };
                corpus.terms.insert(corpus_key(), count);
                count
            }
        }
    }

    /// Matches the documents that have any of the terms. Tags have a `tag_field`, and words have `text_fields`.
    fn any_of(
        &mut self,
        dictionary: &'a Dictionary,
        tag_field: Option<usize>,
        mut terms: Vec<TermId>,
        text_fields: Option<TextFields>,
    ) -> Result<Matcher<'a>, ErrorText> {
        let scope = self.scope;
        let mut matchers = Vec::with_capacity(terms.len());
        for &id in &terms {
            scope.budget.spend(1)?;
            let term = dictionary.term(id);
            let doc_freq = self.doc_freq(tag_field, term);
            let idf = scope.scoring.idf(doc_freq);
            matchers.push(TermMatcher { id, term, fields: text_fields, idf, cursor: Cell::default() });
        }

        if matchers.len() <= SEPARATE_TERMS_MAX || matches!(self.frequencies, Frequencies::Counted(..)) {
            let mut parts = Vec::from_iter(matchers.into_iter().map(Matcher::Term));
            return Ok(if parts.len() == 1 { parts.remove(0) } else { Matcher::Or(parts) });
        }

        let scores = merge_postings(matchers, scope)?;
        terms.sort_unstable();
        let words = if text_fields.is_some() { terms } else { Vec::new() };
        Ok(Matcher::Terms(Expansion { words, fields: text_fields.unwrap_or(0), scores }))
    }
}

/// The number of documents with a term in the included partitions.
fn count_in_partitions(term: &Term, includes: &dyn Fn(usize) -> bool, scope: &Scope<'_>) -> u64 {
    scope.budget.note(term.documents as usize);
    let postings = term.postings.slices_from(Position::default()).flatten();
    postings.filter(|posting| includes(scope.index.record(posting.document).partition.into())).count() as u64
}

/// The documents that have any of the terms, ascending, each with its combined score for them.
fn merge_postings(matchers: Vec<TermMatcher<'_>>, scope: &Scope<'_>) -> Result<Vec<(DocumentId, f64)>, ErrorText> {
    let mut scores = Vec::new();
    for matcher in matchers {
        scope.budget.spend(matcher.term.documents as usize)?;
        let postings = matcher.term.postings.slices_from(Position::default()).flatten();
        for &posting in postings {
            if matcher.accepts(posting, scope) {
                let record = scope.index.record(posting.document);
                scores.push((posting.document, scope.scoring.term(matcher.idf, posting.frequency, record)));
            }
        }
        scope.budget.allow_bytes(size_of_val(&scores[..]))?;
    }

    // The sort is stable, so that every node adds a document's scores in the same order.
    scores.sort_by_key(|(document, _)| *document);
    scores.dedup_by(|(document, score), (kept_document, kept_score)| {
        let is_same_document = document == kept_document;
        if is_same_document {
            *kept_score = scope.scoring.either(*kept_score, *score);
        }
        is_same_document
    });
    Ok(scores)
}
