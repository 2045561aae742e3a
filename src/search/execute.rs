//! Runs a plan on one store's index.

use std::ops::Range;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::aggregate::{Input, Partial, Pipeline, Row};
use super::context::Context;
use super::datum::{Datum, Fields, fields_bytes};
use super::document::{Column, Source};
use super::exchange::{Corpus, Hit, Rank, Reply, Spread};
use super::index::{DocumentId, Record, Totals};
use super::matcher::{Compiler, Frequencies, Scope};
use super::plan::{Listing, Output, Plan, SortKey};
use super::score::Scoring;
use super::top::{Offer, Top};
use crate::base::error::ErrorText;

/// Loading a value takes one unit of work for this many bytes.
const LOADED_BYTES_PER_UNIT: usize = 256;

/// A matching document.
struct Candidate<'a> {
    rank: Rank,
    record: &'a Record,
}

/// Which of its sorted matches a store returns.
fn ranks_to_return(plan: &Plan, spread: &Spread, listing: &Listing) -> Range<usize> {
    let page_end = listing.offset + listing.count;
    if matches!(spread, Spread::OneStore) {
        return listing.offset..page_end;
    }

    // With several stores, only the merge knows which results are skipped, and which are among the `k` nearest. It
    // needs all `k` from each store, unless the page starts with the nearest anyway, or is empty.
    let is_sorted_by_knn = matches!(listing.sort, Some(SortKey::Distance(clause)) if clause + 1 == plan.vectors.len());
    let is_nearest_first = is_sorted_by_knn && !listing.descends;
    match plan.nearest() {
        Some(k) if !is_nearest_first && listing.count > 0 => 0..k,
        _ => 0..page_end,
    }
}

impl<'a> Context<'a> {
    fn scope<'b>(&'b self, plan: &Plan, totals: Totals, ranges: &'b [Vec<DocumentId>]) -> Scope<'b> {
        let scoring = Scoring {
            scorer: plan.scorer,
            documents: totals.documents as f64,
            average_length: totals.length as f64 / totals.documents.max(1) as f64,
            ignores_frequencies: self.index.definition.options.contains(&"NOFREQS"),
        };
        Scope { index: self.index, ranges, scoring, budget: self.budget }
    }

    /// This store's share of the statistics for the query's scores.
    pub(crate) fn count(&self, plan: &Plan) -> Result<Reply, ErrorText> {
        let totals = self.index.totals(self.includes);
        let scope = self.scope(plan, totals, &[]);
        let mut corpus = Corpus { documents: totals.documents, length: totals.length, ..Corpus::default() };

        // Compiling looks up each term, and records its document frequency in the corpus.
        let frequencies = Frequencies::Counted(&mut corpus, self.includes);
        Compiler::new(&scope, plan.language, frequencies).compile(&plan.query)?;
        Ok(Reply::Corpus(corpus))
    }

    pub(crate) fn run(&self, plan: &Plan, spread: &Spread) -> Result<Reply, ErrorText> {
        let reply = match &plan.output {
            Output::Hits(listing) => self.hits(plan, spread, listing),
            Output::Rows(pipeline, _) => self.rows(plan, spread.corpus(), pipeline),
        };

        // After a timeout, some loops end early instead of failing. Their incomplete result must not be returned.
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
        // For each `VECTOR_RANGE` clause, the documents within its radius.
        let ranges = self.ranges(plan)?;
        let totals = match corpus {
            Some(corpus) => Totals { documents: corpus.documents, length: corpus.length },
            None => self.index.totals(None),
        };
        let scope = self.scope(plan, totals, &ranges);
        let frequencies = corpus.map_or(Frequencies::Own, Frequencies::Given);
        let matcher = Compiler::new(&scope, plan.language, frequencies).compile(&plan.query)?;

        let uses_scores = plan.uses_scores();
        let mut rank_and_visit = |id, knn_distance: Option<f64>| {
            let record = self.index.record(id);
            if !self.is_wanted(plan, record) {
                return Ok(());
            }

            let mut distances = if ranges.is_empty() { Vec::new() } else { self.range_distances(plan, &ranges, id)? };
            if let Some(distance) = knn_distance {
                distances.push(Datum::Number(distance));
            }

            let score = if uses_scores { matcher.score(id, record, &scope) } else { 0.0 };
            let rank = Rank { sort_key: Datum::Missing, score, time: record.time, distances };
            visit(Candidate { rank, record })
        };

        let Some(k) = plan.nearest() else { return matcher.for_each_match(&scope, &mut |id| rank_and_visit(id, None)) };
        for (id, distance) in self.nearest(plan, k, &matcher, &scope)? {
            rank_and_visit(id, Some(distance))?;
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
        let order =
            |a: &Candidate<'_>, b: &Candidate<'_>| listing.order(&a.rank, &b.rank, || (a.record.key(), b.record.key()));
        let mut total = 0;
        let mut top = Top::default();
        let mut loaded_bytes = 0;

        self.for_each_match(plan, corpus, &mut |Candidate { mut rank, record }| {
            total += 1;
            if count == 0 {
                return Ok(());
            }

            rank.sort_key = match &listing.sort {
                None => Datum::Missing,
                Some(SortKey::Number(field)) => record.numbers(*field).next().map_or(Datum::Missing, Datum::Number),
                Some(SortKey::Distance(clause)) => rank.distances[*clause].clone(),
                Some(SortKey::Stored(column)) => self.load_sort_key(record, column)?,
            };

            let key_bytes = rank.sort_key.bytes();
            match top.offer(Candidate { rank, record }, count, &order) {
                Offer::Refused => self.budget.note(key_bytes / LOADED_BYTES_PER_UNIT),
                Offer::Added => self.note_loaded(&mut loaded_bytes, key_bytes)?,
                Offer::Cut => loaded_bytes = top.items.iter().map(|kept| kept.rank.sort_key.bytes()).sum(),
            }
            Ok(())
        })?;

        Ok((total, top.into_sorted(count, &order)))
    }

    /// A JSON null sorts like a missing value.
    #[inline]
    fn load_sort_key(&self, record: &'a Record, column: &Column) -> Result<Datum, ErrorText> {
        let Some(source) = self.source(record)? else { return Ok(Datum::Missing) };
        let value = source.load(column)?;
        Ok(if value.is_absent() { Datum::Missing } else { value })
    }

    /// Answers `FT.SEARCH`.
    fn hits(&self, plan: &Plan, spread: &Spread, listing: &Listing) -> Result<Reply, ErrorText> {
        let Range { start: skipped, end } = ranks_to_return(plan, spread, listing);
        let (total, best) = self.best(plan, spread.corpus(), listing, end)?;

        let mut hits = Vec::with_capacity(best.len().saturating_sub(skipped));
        let mut loaded_bytes = 0;
        for Candidate { rank, record } in best.into_iter().skip(skipped) {
            let source = if listing.omits_content { None } else { self.source(record)? };
            let fields = match (source, &listing.returned) {
                (None, _) => Fields::new(),
                (Some(source), None) => self.load_document(plan, listing, source, &rank, &mut loaded_bytes)?,
                (Some(source), Some(columns)) => self.load_columns(plan, columns, source, &rank, &mut loaded_bytes)?,
            };

            self.note_loaded(&mut loaded_bytes, size_of::<Hit>() + record.key().len())?;
            hits.push(Hit { key: Bytes::copy_from_slice(record.key()), rank, fields });
        }

        Ok(Reply::Hits { total, skipped, hits })
    }

    /// The fields of a hit without `RETURN`: the named distances, the sort key, and then the whole document.
    fn load_document(
        &self,
        plan: &Plan,
        listing: &Listing,
        source: Source<'_>,
        rank: &Rank,
        loaded_bytes: &mut usize,
    ) -> Result<Fields, ErrorText> {
        let mut fields = source.load_all(plan.in_arrays, self.budget)?;

        if let Some(name) = &listing.sorted_by
            && !rank.sort_key.is_absent()
            && fields.iter().all(|(other, _)| other != name)
        {
            fields.insert(0, (name.clone(), rank.sort_key.clone()));
        }

        // Each distance goes to the front, so the last clause is inserted first.
        for (clause, distance) in plan.vectors.iter().zip(&rank.distances).rev() {
            if let Some(name) = &clause.name
                && !distance.is_absent()
            {
                fields.retain(|(other, _)| other != name);
                fields.insert(0, (name.clone(), distance.clone()));
            }
        }

        self.note_loaded(loaded_bytes, fields_bytes(&fields))?;
        Ok(fields)
    }

    /// The fields of a hit that `RETURN` names.
    fn load_columns(
        &self,
        plan: &Plan,
        columns: &[(Bytes, Column)],
        source: Source<'_>,
        rank: &Rank,
        loaded_bytes: &mut usize,
    ) -> Result<Fields, ErrorText> {
        let mut fields = Fields::new();
        for (name, column) in columns {
            let value = match plan.clause_named(name) {
                Some(clause) => rank.distances[clause].clone(),
                None => source.load(column)?,
            };

            self.note_loaded(loaded_bytes, name.len() + value.bytes())?;
            if !matches!(value, Datum::Missing) {
                fields.push((name.clone(), value));
            }
        }
        Ok(fields)
    }

    /// Answers `FT.AGGREGATE` with the result of its first stage.
    fn rows(&self, plan: &Plan, corpus: Option<&Corpus>, pipeline: &Pipeline) -> Result<Reply, ErrorText> {
        let mut partial = Partial::default();
        let mut push = |candidate| {
            let row = self.row(plan, pipeline, candidate)?;
            pipeline.push(row, &mut partial, self.budget)
        };

        if let Some(count) = pipeline.documents_needed()
            && !plan.uses_scores()
        {
            // Without scores, the default listing orders by age. The other matches are counted but not loaded.
            let (total, oldest) = self.best(plan, corpus, &Listing::default(), count)?;
            for candidate in oldest {
                push(candidate)?;
            }
            partial.count = total;
        } else {
            self.for_each_match(plan, corpus, &mut push)?;
        }

        Ok(Reply::Rows(partial))
    }

    /// Loads the inputs of the first stage from one document.
    fn row(&self, plan: &Plan, pipeline: &Pipeline, candidate: Candidate<'a>) -> Result<Row, ErrorText> {
        let Candidate { rank, record } = candidate;
        let is_in_index =
            |input: &Input| matches!(input, Input::Score | Input::Distance(_) | Input::Column(Column::Key));
        let needs_value = pipeline.inputs.iter().any(|(_, input)| !is_in_index(input));
        let source = if needs_value { self.source(record)? } else { None };

        let mut values = vec![Datum::Missing; pipeline.width()];
        let mut bytes = 0;
        for (position, input) in &pipeline.inputs {
            values[*position] = match (input, source) {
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
            self.note_loaded(&mut bytes, values[*position].bytes())?;
        }

        Ok(Row { order: (record.time, xxh3_64(record.key())), values })
    }
}
