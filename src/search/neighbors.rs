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
        let source = self.source(self.index.record(id))?;
        let (Kind::Vector(spec), Some(source)) = (field.kind, source) else { return Ok(f64::NAN) };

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
        let mut ranges = Vec::new();
        let accepts = |id| self.is_wanted(plan, self.index.record(id));

        for query in &plan.vectors {
            // The only other kind of clause is `KNN`, which comes last.
            let Goal::Within(radius) = query.goal else { break };
            let filter = Filter { estimate: None, accepts: &accepts, slots: &|| Ok(Vec::new()) };

            let mut within = Vec::new();
            for (id, upper_bound) in self.shortlist(query, &filter)? {
                // Only a document near the edge of the range needs its exact distance.
                if upper_bound < radius || self.distance(query, id)? <= radius {
                    within.push(id);
                }
            }
            ranges.push(within);
        }
        Ok(ranges)
    }

    /// The result of the plan's `KNN`, which is its last clause, with the distances.
    pub(super) fn nearest(
        &self,
        plan: &Plan,
        k: usize,
        matcher: &Matcher<'_>,
        scope: &Scope<'_>,
    ) -> Result<Vec<(DocumentId, f64)>, ErrorText> {
        let query = &plan.vectors[plan.vectors.len() - 1];
        let record = |id| self.index.record(id);

        // A slot is a vector's ID in the index. A record stores them in place of terms for a vector field.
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
        let filter = Filter { estimate: matcher.estimate(), accepts: &accepts, slots: &slots };

        // Rescore the shortlist with exact distances.
        let mut neighbors = self.shortlist(query, &filter)?;
        for (id, distance) in &mut neighbors {
            *distance = self.distance(query, *id)?;
        }

        let age = |id| (record(id).time, record(id).key());
        neighbors.sort_unstable_by(|(a, a_distance), (b, b_distance)| {
            a_distance.total_cmp(b_distance).then_with(|| age(*a).cmp(&age(*b)))
        });
        neighbors.truncate(k);
        Ok(neighbors)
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
