//! The steps of `FT.AGGREGATE`, and how rows pass through them.
//!
//! A *stage* transforms single rows, and then sorts or groups them. Each store runs the first stage on its own
//! documents. The node that serves the client merges their results, and runs the other stages.

mod parse;
mod reducer;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(super) use self::parse::Builder;
use self::reducer::{Reducer, State};
use super::datum::{Datum, Fields};
use super::document::Column;
use super::expression::Expression;
use super::limits::Budget;
use super::top::{Offer, Top};
use crate::base::error::ErrorText;

/// The memory of a row or group, apart from its values.
const ROW_BYTES: usize = 96;

/// Orders the rows that sort the same: the time of a document and a hash of its key, or a position.
pub(super) type Order = (u64, u64);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) order: Order,
    pub(super) values: Vec<Datum>,
}

/// Where a value of the first stage comes from.
#[derive(Debug)]
pub(super) enum Input {
    Column(Column),
    Score,
    /// The position of a vector clause.
    Distance(usize),
    /// All fields, as a list of names and values in turn.
    Everything,
}

#[derive(Debug)]
pub(super) struct Pipeline {
    /// With the position of each in a row.
    pub(super) inputs: Vec<(usize, Input)>,
    stages: Vec<Stage>,
    /// The names of the last stage's values. That of [`Input::Everything`] is `None`.
    names: Vec<Option<Bytes>>,
    /// The `k` of a `KNN`, whose rows the first stage selects.
    nearest: Option<usize>,
}

#[derive(Debug)]
struct Stage {
    steps: Vec<Step>,
    /// The number of values in a row after the steps.
    width: usize,
    end: End,
}

#[derive(Debug)]
enum Step {
    /// An expression, and the position of its result in the row.
    Apply(Expression, usize),
    Filter(Expression),
}

#[derive(Debug)]
enum End {
    Arrange(Arrangement),
    /// The positions of the values to group by, and the reducers.
    Group(Vec<usize>, Vec<Reducer>),
}

/// `SORTBY` and `LIMIT`.
#[derive(Debug, Default)]
struct Arrangement {
    /// Each position, and whether it descends.
    keys: Vec<(usize, bool)>,
    /// The offset and the count.
    limit: Option<(usize, usize)>,
}

impl Arrangement {
    /// Without a limit, Redis keeps this many sorted rows.
    const SORTED_DEFAULT: usize = 10;

    /// The sorted rows that are kept.
    fn window(&self) -> Range<usize> {
        match self.limit {
            Some((offset, count)) => offset..offset.saturating_add(count),
            None if self.keys.is_empty() => 0..usize::MAX,
            None => 0..Self::SORTED_DEFAULT,
        }
    }

    fn order(&self, a: &Row, b: &Row) -> Ordering {
        for &(position, descends) in &self.keys {
            let order = a.values[position].sort_order(&b.values[position], descends);
            if order.is_ne() {
                return order;
            }
        }

        // Ties follow the direction of the last key.
        let descends = self.keys.last().is_some_and(|(_, descends)| *descends);
        if descends { b.order.cmp(&a.order) } else { a.order.cmp(&b.order) }
    }
}

/// What a stage has collected. This is a wire format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Partial {
    /// The number of rows that have passed the steps.
    pub(super) count: u64,
    rows: Top<Row>,
    /// By key: the order of the group's first row, and the state of each reducer.
    groups: BTreeMap<Vec<Datum>, (Order, Vec<State>)>,
    bytes: usize,
}

impl Partial {
    pub(super) fn len(&self) -> usize {
        self.rows.items.len() + self.groups.len()
    }
}

fn row_bytes(values: &[Datum]) -> usize {
    ROW_BYTES + values.iter().map(Datum::bytes).sum::<usize>()
}

impl Stage {
    fn push(&self, mut row: Row, partial: &mut Partial, budget: &Budget<'_>) -> Result<(), ErrorText> {
        row.values.resize(self.width, Datum::Missing);
        for step in &self.steps {
            match step {
                Step::Apply(expression, position) => {
                    row.values[*position] = expression.evaluate(&row.values, budget)?
                }
                Step::Filter(condition) => {
                    if !condition.evaluate(&row.values, budget)?.is_true() {
                        return Ok(());
                    }
                }
            }
        }

        partial.count += 1;
        match &self.end {
            End::Arrange(arrangement) => Self::offer(arrangement, row, partial),
            End::Group(keys, reducers) => Self::add_to_groups(keys, reducers, &row, partial, budget)?,
        }

        budget.spend(self.width)?;
        budget.allow_bytes(partial.bytes)
    }

    fn offer(arrangement: &Arrangement, row: Row, partial: &mut Partial) {
        let bytes = row_bytes(&row.values);
        match partial.rows.offer(row, arrangement.window().end, &|a, b| arrangement.order(a, b)) {
            Offer::Refused => {}
            Offer::Added => partial.bytes += bytes,
            Offer::Cut => partial.bytes = partial.rows.items.iter().map(|row| row_bytes(&row.values)).sum(),
        }
    }

    /// A row with a list is in the group of each element. With several lists, it is in that of each combination.
    fn add_to_groups(
        keys: &[usize],
        reducers: &[Reducer],
        row: &Row,
        partial: &mut Partial,
        budget: &Budget<'_>,
    ) -> Result<(), ErrorText> {
        let alternatives = Vec::from_iter(keys.iter().map(|position| match &row.values[*position] {
            Datum::List(list) if !list.is_empty() => &list[..],
            Datum::List(_) | Datum::Missing => &[Datum::Null],
            value => std::slice::from_ref(value),
        }));
        let combinations = alternatives.iter().fold(1, |count: usize, values| count.saturating_mul(values.len()));

        for combination in 0..combinations {
            // Read as a mixed-radix number, it has a digit for each key, which picks one of that key's values.
            let mut digits = combination;
            let mut key = Vec::with_capacity(alternatives.len());
            for values in &alternatives {
                key.push(values[digits % values.len()].clone());
                digits /= values.len();
            }

            Self::add_to_group(key, reducers, row, partial);
            budget.spend(1 + reducers.len())?;
            budget.allow_bytes(partial.bytes)?;
        }
        Ok(())
    }

    fn add_to_group(key: Vec<Datum>, reducers: &[Reducer], row: &Row, partial: &mut Partial) {
        let bytes = row_bytes(&key) + reducers.len() * size_of::<State>();
        let (order, states) = partial.groups.entry(key).or_insert_with(|| {
            partial.bytes += bytes;
            (row.order, reducers.iter().map(Reducer::start).collect())
        });

        *order = row.order.min(*order);
        for (reducer, state) in reducers.iter().zip(states) {
            partial.bytes += reducer.add(state, row);
        }
    }

    fn merge(&self, partial: &mut Partial, other: Partial) {
        partial.count += other.count;

        match &self.end {
            End::Arrange(arrangement) => {
                for row in other.rows.items {
                    Self::offer(arrangement, row, partial);
                }
            }
            End::Group(_, reducers) => {
                partial.bytes += other.bytes;
                for (key, (other_order, other_states)) in other.groups {
                    let new_group = || (other_order, reducers.iter().map(Reducer::start).collect());
                    let (order, states) = partial.groups.entry(key).or_insert_with(new_group);

                    *order = other_order.min(*order);
                    for ((reducer, state), other_state) in reducers.iter().zip(states).zip(other_states) {
                        reducer.merge(state, other_state);
                    }
                }
            }
        }
    }

    fn finish(&self, partial: Partial) -> Vec<Row> {
        match &self.end {
            End::Arrange(arrangement) => {
                let window = arrangement.window();
                let sorted = partial.rows.into_sorted(window.end, &|a, b| arrangement.order(a, b));
                let rows = sorted.into_iter().skip(window.start);
                (0..).zip(rows).map(|(position, row)| Row { order: (position, 0), ..row }).collect()
            }
            End::Group(_, reducers) => {
                let mut rows = Vec::with_capacity(partial.groups.len());
                for (position, (mut values, (order, states))) in (0..).zip(partial.groups) {
                    values.extend(reducers.iter().zip(states).map(|(reducer, state)| reducer.finish(state)));

                    // One document may be the first of several groups, so the group's position breaks ties.
                    let (first_row, _) = order;
                    rows.push(Row { order: (first_row, position), values });
                }
                rows
            }
        }
    }
}

impl Pipeline {
    /// The number of values in a row of the first stage.
    pub(super) fn width(&self) -> usize {
        self.stages[0].width
    }

    /// If only the oldest documents can reach the result, their number.
    pub(super) fn documents_needed(&self) -> Option<usize> {
        let Stage { steps, end: End::Arrange(arrangement), .. } = &self.stages[0] else { return None };
        let keeps_all = steps.iter().all(|step| matches!(step, Step::Apply(..)));
        let only_limits = arrangement.keys.is_empty() && arrangement.limit.is_some();
        (keeps_all && only_limits).then(|| arrangement.window().end)
    }

    /// Passes a document's row through the first stage.
    pub(super) fn push(&self, row: Row, partial: &mut Partial, budget: &Budget<'_>) -> Result<(), ErrorText> {
        self.stages[0].push(row, partial, budget)
    }

    /// Merges the stores' results and runs the other stages. Returns the rows, and their number before the last limit.
    pub(super) fn finish(
        &self,
        mut partials: Vec<Partial>,
        budget: &Budget<'_>,
    ) -> Result<(u64, Vec<Fields>), ErrorText> {
        let mut partial = partials.pop().unwrap_or_default();
        for other in partials {
            self.stages[0].merge(&mut partial, other);
            budget.allow_bytes(partial.bytes)?;
        }
        if let Some(k) = self.nearest {
            partial.count = partial.count.min(k as u64);
        }

        // The first stage has its rows in `partial` already. Each later one takes those of the stage before it.
        let mut total = 0;
        let mut rows = Vec::new();
        for (position, stage) in self.stages.iter().enumerate() {
            for row in rows {
                stage.push(row, &mut partial, budget)?;
            }

            // A stage without steps would count only the rows that the previous limit kept, so the earlier total stays.
            let follows_limit = position > 0 && matches!(self.stages[position - 1].end, End::Arrange(_));
            if !follows_limit || !stage.steps.is_empty() {
                total = partial.count;
            }
            rows = stage.finish(std::mem::take(&mut partial));
        }

        Ok((total, rows.into_iter().map(|row| self.named(row)).collect()))
    }

    fn named(&self, row: Row) -> Fields {
        let mut fields = Fields::with_capacity(row.values.len());
        for (name, value) in self.names.iter().zip(row.values) {
            match (name, value) {
                (_, Datum::Missing) => {}
                (Some(name), value) => fields.push((name.clone(), value)),
                (None, Datum::List(document)) => self.add_document_fields(document, &mut fields),
                (None, _) => {}
            }
        }
        fields
    }

    /// Adds the fields of `LOAD *`, except those whose name the row has as a property.
    fn add_document_fields(&self, names_and_values: Vec<Datum>, fields: &mut Fields) {
        let mut rest = names_and_values.into_iter();
        while let (Some(Datum::Text(name)), Some(value)) = (rest.next(), rest.next()) {
            let is_property = self.names.iter().flatten().any(|other| *other == name);
            if !is_property {
                fields.push((name, value));
            }
        }
    }
}
