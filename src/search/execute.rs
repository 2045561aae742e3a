//! Runs a plan on one store's index.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::aggregate::{Input, Partial, Pipeline, Row};
use super::context::Context;
use super::datum::{Datum, Fields, fields_bytes};
use super::document::Column;
use super::exchange::{Corpus, Hit, Rank, Reply, Spread};
use super::index::{DocumentId, Record};
use super::matcher::{Compiler, Frequencies, Scope};
use super::plan::{Listing, Output, Plan, SortKey};
use super::score::Scoring;
use super::top::{Offer, Top};
use crate::base::error::ErrorText;

/// Loading a value takes one unit of work for this many bytes.
const LOADED_BYTES_PER_UNIT: usize = 256;

/// A matching document.
type Candidate<'a> = (Rank, &'a Record);

impl<'a> Context<'a> {
    fn scope<'b>(&'b self, plan: &Plan, (documents, length): (u64, u64), ranges: &'b [Vec<DocumentId>]) -> Scope<'b> {
        let scoring = Scoring {
            scorer: plan.scorer,
            documents: documents as f64,
            average_length: length as f64 / documents.max(1) as f64,
            ignores_frequencies: self.index.definition.options.contains(&"NOFREQS"),
        };
        Scope { index: self.index, ranges, scoring, budget: self.budget }
    }

    /// This store's share of the statistics for the query's scores.
    pub(crate) fn count(&self, plan: &Plan) -> Result<Reply, ErrorText> {
        let (documents, length) = self.index.totals(self.includes);
        let scope = self.scope(plan, (documents, length), &[]);
        let mut corpus = Corpus { documents, length, ..Corpus::default() };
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

    /// Visits the live documents that match. A rank has its score if the plan uses that, but no sort key.
    fn for_each_match(
        &self,
        plan: &Plan,
        corpus: Option<&Corpus>,
        visit: &mut dyn FnMut(Candidate<'a>) -> Result<(), ErrorText>,
    ) -> Result<(), ErrorText> {
        let ranges = self.ranges(plan)?;
        let scope =
            self.scope(plan, corpus.map_or_else(|| self.index.totals(None), |it| (it.documents, it.length)), &ranges);
        let frequencies = corpus.map_or(Frequencies::Own, Frequencies::Given);
        let matcher = Compiler::new(&scope, plan.language, frequencies).compile(&plan.query)?;
        let uses_scores = plan.uses_scores();
        let mut visit = |id, distance: Option<f64>| {
            let record = self.index.record(id);
            if !self.is_wanted(plan, record) {
                return Ok(());
            }
            let mut distances = if ranges.is_empty() { Vec::new() } else { self.range_distances(plan, &ranges, id)? };
            distances.extend(distance.map(Datum::Number));
            let score = if uses_scores { matcher.score(id, record, &scope) } else { 0.0 };
            visit((Rank { sort_key: Datum::Missing, score, time: record.time, distances }, record))
        };
        let Some(count) = plan.nearest() else { return matcher.for_each_match(&scope, &mut |id| visit(id, None)) };
        for (id, distance) in self.nearest(plan, count, &matcher, &scope)? {
            visit(id, Some(distance))?;
        }
        Ok(())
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
        let mut total = 0;
        let mut top = Top::default();
        let mut bytes = 0;
        self.for_each_match(plan, corpus, &mut |(mut rank, record)| {
            total += 1;
            rank.sort_key = match &listing.sort {
                _ if count == 0 => return Ok(()),
                None => Datum::Missing,
                Some(SortKey::Number(field)) => record.numbers(*field).next().map_or(Datum::Missing, Datum::Number),
                Some(SortKey::Distance(clause)) => rank.distances[*clause].clone(),
                Some(SortKey::Stored(column)) => self
                    .source(record)?
                    .map(|it| it.load(column))
                    .transpose()?
                    .filter(|it| !it.is_absent())
                    .unwrap_or_default(),
            };
            let key_bytes = rank.sort_key.bytes();
            match top.offer((rank, record), count, &order) {
                Offer::Refused => self.budget.note(key_bytes / LOADED_BYTES_PER_UNIT),
                Offer::Added => self.note_loaded(&mut bytes, key_bytes)?,
                Offer::Cut => bytes = top.items.iter().map(|(rank, _)| rank.sort_key.bytes()).sum(),
            }
            Ok(())
        })?;
        Ok((total, top.into_sorted(count, &order)))
    }

    fn hits(&self, plan: &Plan, spread: &Spread, listing: &Listing) -> Result<Reply, ErrorText> {
        let is_by_knn = matches!(listing.sort, Some(SortKey::Distance(clause)) if clause + 1 == plan.vectors.len());
        let shows_nearest = is_by_knn && !listing.descends || listing.count == 0;
        // Which results are skipped, or are not among the nearest, is known here only if no other store has any.
        let (skipped, end) = match spread {
            Spread::OneStore => (listing.offset, listing.offset + listing.count),
            Spread::Stores(_) => {
                (0, plan.nearest().filter(|_| !shows_nearest).unwrap_or(listing.offset + listing.count))
            }
        };
        let (total, best) = self.best(plan, spread.corpus(), listing, end)?;
        let mut hits = Vec::with_capacity(best.len().saturating_sub(skipped));
        let mut bytes = 0;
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
                    for (clause, distance) in plan.vectors.iter().zip(&rank.distances).rev() {
                        if let Some(name) = clause.name.as_ref().filter(|_| !distance.is_absent()) {
                            fields.retain(|(other, _)| other != name);
                            fields.insert(0, (name.clone(), distance.clone()));
                        }
                    }
                    self.note_loaded(&mut bytes, fields_bytes(&fields))?;
                }
                (Some(source), Some(columns)) => {
                    for (name, column) in columns {
                        let distance = plan.clause_named(name).map(|clause| Ok(rank.distances[clause].clone()));
                        let value = distance.unwrap_or_else(|| source.load(column))?;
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
        let mut push = |candidate| pipeline.push(self.row(plan, pipeline, candidate)?, &mut partial, self.budget);
        match pipeline.documents_needed().filter(|_| !plan.uses_scores()) {
            Some(count) => {
                let (total, oldest) = self.best(plan, corpus, &Listing::default(), count)?;
                for item in oldest {
                    push(item)?;
                }
                partial.count = total;
            }
            None => self.for_each_match(plan, corpus, &mut push)?,
        }
        Ok(Reply::Rows(partial))
    }

    fn row(&self, plan: &Plan, pipeline: &Pipeline, (rank, record): Candidate<'a>) -> Result<Row, ErrorText> {
        let needs_value = pipeline
            .inputs
            .iter()
            .any(|(_, input)| !matches!(input, Input::Score | Input::Distance(_) | Input::Column(Column::Key)));
        let source = if needs_value { self.source(record)? } else { None };
        let mut values = vec![Datum::Missing; pipeline.width()];
        let mut bytes = 0;
        for (at, input) in &pipeline.inputs {
            values[*at] = match (input, source) {
                (Input::Score, _) => Datum::Number(rank.score),
                (Input::Distance(clause), _) => rank.distances[*clause].clone(),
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
