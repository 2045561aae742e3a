//! The steps of `FT.AGGREGATE`, and how rows pass through them.
//!
//! A *stage* transforms single rows, and then sorts or groups them. Each store runs the first stage on its own
//! documents. The node that serves the client merges their results, and runs the other stages.

mod parse;
mod reducer;

use std::cmp::Ordering;
use std::collections::BTreeMap;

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
    Apply(Expression, usize),
    Filter(Expression),
}

#[derive(Debug)]
enum End {
    Arrange(Arrangement),
    Group(Vec<usize>, Vec<Reducer>),
}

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

    fn window(&self) -> (usize, usize) {
        let (offset, count) =
            self.limit.unwrap_or((0, if self.keys.is_empty() { usize::MAX } else { Self::SORTED_DEFAULT }));
        (offset, offset.saturating_add(count))
    }

    fn order(&self, a: &Row, b: &Row) -> Ordering {
        let mut orders = self.keys.iter().map(|(at, descends)| a.values[*at].sort_order(&b.values[*at], *descends));
        let descends = self.keys.last().is_some_and(|(_, descends)| *descends);
        orders.find(|order| order.is_ne()).unwrap_or(if descends {
            b.order.cmp(&a.order)
        } else {
            a.order.cmp(&b.order)
        })
    }
}

/// What a stage has collected. This is a wire format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Partial {
    /// The number of rows that have passed the steps.
    pub(super) count: u64,
    rows: Top<Row>,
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
    fn push(&self, mut row: Row, into: &mut Partial, budget: &Budget<'_>) -> Result<(), ErrorText> {
        row.values.resize(self.width, Datum::Missing);
        for step in &self.steps {
            match step {
                Step::Apply(expression, at) => row.values[*at] = expression.evaluate(&row.values, budget)?,
                Step::Filter(condition) if condition.evaluate(&row.values, budget)?.is_true() => {}
                Step::Filter(_) => return Ok(()),
            }
        }
        into.count += 1;
        match &self.end {
            End::Arrange(arrangement) => Self::offer(arrangement, row, into),
            End::Group(keys, reducers) => {
                // A row with a list is in the group of each element.
                let alternatives = Vec::from_iter(keys.iter().map(|at| match &row.values[*at] {
                    Datum::List(list) if !list.is_empty() => &list[..],
                    Datum::List(_) | Datum::Missing => &[Datum::Null],
                    value => std::slice::from_ref(value),
                }));
                for mut number in 0..alternatives.iter().fold(1, |count: usize, it| count.saturating_mul(it.len())) {
                    let pick = |values: &&[Datum]| {
                        let value = values[number % values.len()].clone();
                        number /= values.len();
                        value
                    };
                    Self::add_to_group(alternatives.iter().map(pick).collect(), reducers, &row, into);
                    budget.spend(1 + reducers.len())?;
                    budget.allow_bytes(into.bytes)?;
                }
            }
        }
        budget.spend(self.width)?;
        budget.allow_bytes(into.bytes)
    }

    fn offer(arrangement: &Arrangement, row: Row, into: &mut Partial) {
        let bytes = row_bytes(&row.values);
        match into.rows.offer(row, arrangement.window().1, &|a, b| arrangement.order(a, b)) {
            Offer::Refused => {}
            Offer::Added => into.bytes += bytes,
            Offer::Cut => into.bytes = into.rows.items.iter().map(|row| row_bytes(&row.values)).sum(),
        }
    }

    fn add_to_group(key: Vec<Datum>, reducers: &[Reducer], row: &Row, into: &mut Partial) {
        let bytes = row_bytes(&key) + reducers.len() * size_of::<State>();
        let (order, states) = into.groups.entry(key).or_insert_with(|| {
            into.bytes += bytes;
            (row.order, reducers.iter().map(Reducer::start).collect())
        });
        *order = row.order.min(*order);
        for (reducer, state) in reducers.iter().zip(states) {
            into.bytes += reducer.add(state, row);
        }
    }

    fn merge(&self, into: &mut Partial, other: Partial) {
        into.count += other.count;
        match &self.end {
            End::Arrange(arrangement) => {
                for row in other.rows.items {
                    Self::offer(arrangement, row, into);
                }
            }
            End::Group(_, reducers) => {
                into.bytes += other.bytes;
                for (key, (order, states)) in other.groups {
                    let own = into
                        .groups
                        .entry(key)
                        .or_insert_with(|| (order, reducers.iter().map(Reducer::start).collect()));
                    own.0 = order.min(own.0);
                    for ((reducer, own), other) in reducers.iter().zip(&mut own.1).zip(states) {
                        reducer.merge(own, other);
                    }
                }
            }
        }
    }

    fn finish(&self, partial: Partial) -> Vec<Row> {
        match &self.end {
            End::Arrange(arrangement) => {
                let (offset, end) = arrangement.window();
                let rows = partial.rows.into_sorted(end, &|a, b| arrangement.order(a, b)).into_iter().skip(offset);
                (0..).zip(rows).map(|(position, row)| Row { order: (position, 0), ..row }).collect()
            }
            End::Group(_, reducers) => {
                let groups = (0..).zip(partial.groups).map(|(position, (mut values, (order, states)))| {
                    values.extend(reducers.iter().zip(states).map(|(reducer, state)| reducer.finish(state)));
                    // One document may be the first of several groups.
                    Row { order: (order.0, position), values }
                });
                groups.collect()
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
        (keeps_all && arrangement.keys.is_empty() && arrangement.limit.is_some()).then(|| arrangement.window().1)
    }

    /// Passes a document's row through the first stage.
    pub(super) fn push(&self, row: Row, into: &mut Partial, budget: &Budget<'_>) -> Result<(), ErrorText> {
        self.stages[0].push(row, into, budget)
    }

    /// Merges the stores' results and runs the other stages. Returns the rows, and their number before the last limit.
    pub(super) fn finish(
        &self,
        mut partials: Vec<Partial>,
        budget: &Budget<'_>,
    ) -> Result<(u64, Vec<Fields>), ErrorText> {
        let mut partial = partials.pop().unwrap_or_default();
        let mut total = 0;
        for other in partials {
            self.stages[0].merge(&mut partial, other);
            budget.allow_bytes(partial.bytes)?;
        }
        partial.count = self.nearest.map_or(partial.count, |count| partial.count.min(count as u64));
        let mut rows = Vec::new();
        for (position, stage) in self.stages.iter().enumerate() {
            for row in rows {
                stage.push(row, &mut partial, budget)?;
            }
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
                (None, all) => {
                    let mut all = if let Datum::List(all) = all { all } else { Vec::new() }.into_iter();
                    while let (Some(Datum::Text(name)), Some(value)) = (all.next(), all.next()) {
                        if !self.names.iter().flatten().any(|other| *other == name) {
                            fields.push((name, value));
                        }
                    }
                }
            }
        }
        fields
    }
}
