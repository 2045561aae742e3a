//! Runs the vector clauses of a query. The index gives a shortlist, and the stored values give exact distances.

use super::context::Context;
use super::datum::Datum;
use super::definition::Kind;
use super::index::{DocumentId, FieldIndex};
use super::matcher::{Matcher, Scope};
use super::plan::Plan;
use super::vector::{Filter, Goal, VectorQuery};
use crate::base::error::ErrorText;

/// An exact distance takes one unit of work for this many dimensions.
const DIMENSIONS_PER_UNIT: usize = 16;

impl Context<'_> {
    /// Not a number if the value is on disk, in which case the query is repeated.
    fn distance(&self, query: &VectorQuery, id: DocumentId) -> Result<f64, ErrorText> {
        let field = &self.index.definition.fields[query.field];
        let (Kind::Vector(spec), Some(source)) = (field.kind, self.source(self.index.record(id))?) else {
            return Ok(f64::NAN);
        };
        let vectors = source.vectors(field);
        self.budget.spend(vectors.len() * spec.dimensions / DIMENSIONS_PER_UNIT)?;
        Ok(spec.distance(&query.target, &vectors))
    }

    fn shortlist(&self, query: &VectorQuery, filter: &Filter<'_>) -> Result<Vec<(DocumentId, f64)>, ErrorText> {
        let FieldIndex::Vectors(vectors) = &self.index.fields[query.field] else { return Ok(Vec::new()) };
        vectors.find(query, filter, self.budget)
    }

    /// The documents within each `VECTOR_RANGE`, ascending.
    pub(super) fn ranges(&self, plan: &Plan) -> Result<Vec<Vec<DocumentId>>, ErrorText> {
        let mut all = Vec::new();
        let accepts = |id| self.is_wanted(plan, self.index.record(id));
        for query in &plan.vectors {
            let (Goal::Within(radius), mut within) = (query.goal, Vec::new()) else { break };
            let filter = Filter { estimate: None, accepts: &accepts, slots: &|| Ok(Vec::new()) };
            for (id, highest) in self.shortlist(query, &filter)? {
                if highest < radius || self.distance(query, id)? <= radius {
                    within.push(id);
                }
            }
            all.push(within);
        }
        Ok(all)
    }

    /// The result of the plan's `KNN`, which is its last clause, with the distances.
    pub(super) fn nearest(
        &self,
        plan: &Plan,
        count: usize,
        matcher: &Matcher<'_>,
        scope: &Scope<'_>,
    ) -> Result<Vec<(DocumentId, f64)>, ErrorText> {
        let query = &plan.vectors[plan.vectors.len() - 1];
        let record = |id| self.index.record(id);
        let slots = || {
            let mut slots = Vec::new();
            let mut add = |id| {
                for run in record(id).runs().filter(|run| run.field == query.field) {
                    slots.extend(run.terms());
                }
                Ok(())
            };
            matcher.for_each_match(scope, &mut add)?;
            slots.sort_unstable();
            slots.dedup();
            Ok(slots)
        };
        let accepts = |id| matcher.matches(id, scope) && self.is_wanted(plan, record(id));
        let mut found =
            self.shortlist(query, &Filter { estimate: matcher.estimate(), accepts: &accepts, slots: &slots })?;
        for (id, distance) in &mut found {
            *distance = self.distance(query, *id)?;
        }
        let age = |id| (record(id).time, record(id).key());
        found.sort_unstable_by(|a, b| a.1.total_cmp(&b.1).then_with(|| age(a.0).cmp(&age(b.0))));
        found.truncate(count);
        Ok(found)
    }

    /// A match's distance for each range that has a name and contains it.
    pub(super) fn range_distances(
        &self,
        plan: &Plan,
        ranges: &[Vec<DocumentId>],
        id: DocumentId,
    ) -> Result<Vec<Datum>, ErrorText> {
        let mut distances = Vec::new();
        for (query, within) in plan.vectors.iter().zip(ranges) {
            let is_shown = query.name.is_some() && within.binary_search(&id).is_ok();
            distances.push(if is_shown { Datum::Number(self.distance(query, id)?) } else { Datum::Missing });
        }
        Ok(distances)
    }
}
