//! Runs a plan on one store's index.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::aggregate::{Input, Partial, Pipeline, Row};
use super::datum::{Datum, Fields, fields_bytes};
use super::document::{Column, Source};
use super::exchange::{Corpus, Hit, Rank, Reply, Spread};
use super::index::{Index, Record};
use super::limits::Budget;
use super::matcher::{Compiler, Frequencies, Scope};
use super::plan::{Listing, Output, Plan, SortKey};
use super::score::Scoring;
use super::top::{Offer, Top};
use crate::base::error::ErrorText;
use crate::base::hlc::UnixMs;
use crate::types::collection::CollectionRef;

/// Loading a value takes one unit of work for this many bytes, and the lookup of its key takes a few more.
const LOADED_BYTES_PER_UNIT: usize = 256;
const LOOKUP_WORK: usize = 4;

/// What a store provides for a query.
pub(crate) struct Context<'a> {
    pub(crate) index: &'a Index,
    /// The parts to search. `None` is all.
    pub(crate) includes: Option<&'a dyn Fn(usize) -> bool>,
    /// The value of a key in a part. If it is not in memory, the store discards the reply and runs the query again.
    pub(crate) value: &'a dyn Fn(usize, &[u8]) -> Option<CollectionRef<'a>>,
    pub(crate) now: UnixMs,
    pub(crate) budget: &'a Budget<'a>,
}

/// A matching document.
type Candidate<'a> = (Rank, &'a Record);

impl<'a> Context<'a> {
    fn scope(&self, plan: &Plan, (documents, length): (u64, u64)) -> Scope<'a> {
        let scoring = Scoring {
            scorer: plan.scorer,
            documents: documents as f64,
            average_length: length as f64 / documents.max(1) as f64,
            ignores_frequencies: self.index.definition.options.contains(&"NOFREQS"),
        };
        Scope { index: self.index, scoring, budget: self.budget }
    }

    /// This store's share of the statistics for the query's scores.
    pub(crate) fn count(&self, plan: &Plan) -> Result<Reply, ErrorText> {
        let (documents, length) = self.index.totals(self.includes);
        let (scope, mut corpus) =
            (self.scope(plan, (documents, length)), Corpus { documents, length, ..Corpus::default() });
        Compiler::new(&scope, plan.language, Frequencies::Counted(&mut corpus, self.includes)).compile(&plan.query)?;
        Ok(Reply::Corpus(corpus))
    }

    pub(crate) fn run(&self, plan: &Plan, spread: &Spread) -> Result<Reply, ErrorText> {
        let reply = match &plan.output {
            Output::Hits(listing) => self.hits(plan, spread, listing),
            Output::Rows(pipeline, _) => self.rows(plan, spread.corpus(), pipeline),
        };
        // Some loops end early instead of failing.
        self.budget.spend(0)?;
        reply
    }

    /// Visits the live documents that match, each with its score if the plan uses that.
    fn for_each_match(
        &self,
        plan: &Plan,
        corpus: Option<&Corpus>,
        visit: &mut dyn FnMut(&'a Record, f64) -> Result<(), ErrorText>,
    ) -> Result<(), ErrorText> {
        let scope = self.scope(plan, corpus.map_or_else(|| self.index.totals(None), |it| (it.documents, it.length)));
        let frequencies = corpus.map_or(Frequencies::Own, Frequencies::Given);
        let (matcher, uses_scores) =
            (Compiler::new(&scope, plan.language, frequencies).compile(&plan.query)?, plan.uses_scores());
        matcher.for_each(&scope, &mut |id| {
            let record = self.index.record(id);
            let is_wanted = record.deadline > self.now
                && self.includes.is_none_or(|includes| includes(record.part.into()))
                && plan.keys.as_ref().is_none_or(|keys| keys.contains(record.key()));
            if is_wanted {
                visit(record, if uses_scores { matcher.score(id, record, &scope) } else { 0.0 })
            } else {
                Ok(())
            }
        })
    }

    fn source(&self, record: &'a Record) -> Result<Option<Source<'a>>, ErrorText> {
        let value = (self.value)(record.part.into(), record.key());
        self.budget.spend(LOOKUP_WORK)?;
        Ok(value.map(|value| Source { key: record.key(), value, now: self.now }))
    }

    /// Counts the work and the memory for something that was loaded.
    fn note_loaded(&self, total: &mut usize, bytes: usize) -> Result<(), ErrorText> {
        *total += bytes;
        self.budget.spend(1 + bytes / LOADED_BYTES_PER_UNIT)?;
        self.budget.allow_bytes(*total)
    }

    /// The number of matches, and the first `count` in the order of the listing.
    fn best(
        &self,
        plan: &Plan,
        corpus: Option<&Corpus>,
        listing: &Listing,
        count: usize,
    ) -> Result<(u64, Vec<Candidate<'a>>), ErrorText> {
        let order = |a: &Candidate<'_>, b: &Candidate<'_>| listing.order(&a.0, &b.0, || (a.1.key(), b.1.key()));
        let (mut total, mut top, mut bytes) = (0, Top::default(), 0);
        self.for_each_match(plan, corpus, &mut |record, score| {
            total += 1;
            let sort_key = match &listing.sort {
                _ if count == 0 => return Ok(()),
                None => Datum::Missing,
                Some(SortKey::Number(field)) => record.numbers(*field).next().map_or(Datum::Missing, Datum::Number),
                Some(SortKey::Stored(column)) => self
                    .source(record)?
                    .map(|it| it.load(column))
                    .transpose()?
                    .filter(|it| !it.is_absent())
                    .unwrap_or_default(),
            };
            let key_bytes = sort_key.bytes();
            match top.offer((Rank { sort_key, score, time: record.time }, record), count, &order) {
                Offer::Refused => self.budget.note(key_bytes / LOADED_BYTES_PER_UNIT),
                Offer::Added => self.note_loaded(&mut bytes, key_bytes)?,
                Offer::Cut => bytes = top.items.iter().map(|(rank, _)| rank.sort_key.bytes()).sum(),
            }
            Ok(())
        })?;
        Ok((total, top.into_sorted(count, &order)))
    }

    fn hits(&self, plan: &Plan, spread: &Spread, listing: &Listing) -> Result<Reply, ErrorText> {
        let (total, best) = self.best(plan, spread.corpus(), listing, listing.offset + listing.count)?;
        // Which results the offset skips is known here only if no other store has any.
        let skipped = if matches!(spread, Spread::OneStore) { listing.offset } else { 0 };
        let (mut hits, mut bytes) = (Vec::with_capacity(best.len().saturating_sub(skipped)), 0);
        for (rank, record) in best.into_iter().skip(skipped) {
            let source = if listing.omits_content { None } else { self.source(record)? };
            let mut fields = Fields::new();
            match (source, &listing.returned) {
                (None, _) => {}
                (Some(source), None) => {
                    fields = source.load_all(plan.in_arrays, self.budget)?;
                    let is_new = |name: &Bytes| !rank.sort_key.is_absent() && fields.iter().all(|it| it.0 != name);
                    if let Some(name) = listing.sorted_by.clone().filter(is_new) {
                        fields.insert(0, (name, rank.sort_key.clone()));
                    }
                    self.note_loaded(&mut bytes, fields_bytes(&fields))?;
                }
                (Some(source), Some(columns)) => {
                    for (name, column) in columns {
                        let value = source.load(column)?;
                        self.note_loaded(&mut bytes, name.len() + value.bytes())?;
                        if !matches!(value, Datum::Missing) {
                            fields.push((name.clone(), value));
                        }
                    }
                }
            }
            self.note_loaded(&mut bytes, size_of::<Hit>() + record.key().len())?;
            hits.push(Hit { key: Bytes::copy_from_slice(record.key()), rank, fields });
        }
        Ok(Reply::Hits { total, skipped, hits })
    }

    fn rows(&self, plan: &Plan, corpus: Option<&Corpus>, pipeline: &Pipeline) -> Result<Reply, ErrorText> {
        let mut partial = Partial::default();
        let mut push =
            |record, score| pipeline.push(self.row(plan, pipeline, record, score)?, &mut partial, self.budget);
        match pipeline.documents_needed().filter(|_| !plan.uses_scores()) {
            Some(count) => {
                let (total, oldest) = self.best(plan, corpus, &Listing::default(), count)?;
                oldest.into_iter().try_for_each(|(_, record)| push(record, 0.0))?;
                partial.count = total;
            }
            None => self.for_each_match(plan, corpus, &mut push)?,
        }
        Ok(Reply::Rows(partial))
    }

    fn row(&self, plan: &Plan, pipeline: &Pipeline, record: &'a Record, score: f64) -> Result<Row, ErrorText> {
        let needs_value =
            pipeline.inputs.iter().any(|(_, input)| !matches!(input, Input::Score | Input::Column(Column::Key)));
        let source = if needs_value { self.source(record)? } else { None };
        let (mut values, mut bytes) = (vec![Datum::Missing; pipeline.width()], 0);
        for (at, input) in &pipeline.inputs {
            values[*at] = match (input, source) {
                (Input::Score, _) => Datum::Number(score),
                (Input::Column(Column::Key), _) => Datum::text(record.key()),
                (_, None) => continue,
                (Input::Column(column), Some(source)) => source.load(column)?,
                (Input::Everything, Some(source)) => {
                    let fields = source.load_all(plan.in_arrays, self.budget)?.into_iter();
                    Datum::List(fields.flat_map(|(name, value)| [Datum::Text(name), value]).collect())
                }
            };
            self.note_loaded(&mut bytes, values[*at].bytes())?;
        }
        Ok(Row { order: (record.time, xxh3_64(record.key())), values })
    }
}
