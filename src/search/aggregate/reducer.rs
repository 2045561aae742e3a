//! The reducers of `GROUPBY`. The states of one group on several stores can be merged.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Order, Row};
use crate::search::datum::Datum;

/// The memory of a value in a set, apart from the value itself.
const SET_ENTRY_BYTES: usize = 16;

#[derive(Debug)]
pub(super) struct Reducer {
    pub(super) function: Function,
    /// The position of its argument. `COUNT` has none.
    pub(super) input: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Function {
    Count,
    Sum,
    Min,
    Max,
    Average,
    Deviation,
    Quantile(f64),
    CountDistinct,
    ToList,
    /// The position of the value to sort by, and whether it descends.
    First(Option<(usize, bool)>),
    /// The number of values.
    Sample(usize),
}

/// This is a wire format.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum State {
    Totals {
        count: u64,
        sum: f64,
        min: f64,
        max: f64,
    },
    Numbers(Vec<f64>),
    Distinct(BTreeSet<Datum>),
    /// What it sorts by, the order of its row, and the value.
    First(Option<(Datum, Order, Datum)>),
    /// The values whose rows have the lowest hashes.
    Sample(BTreeSet<(u64, Datum)>),
}

impl Reducer {
    pub(super) fn start(&self) -> State {
        match self.function {
            Function::Deviation | Function::Quantile(_) => State::Numbers(Vec::new()),
            Function::CountDistinct | Function::ToList => State::Distinct(BTreeSet::new()),
            Function::First(_) => State::First(None),
            Function::Sample(_) => State::Sample(BTreeSet::new()),
            _ => State::Totals { count: 0, sum: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY },
        }
    }

    /// Returns the memory that the state has gained.
    pub(super) fn add(&self, state: &mut State, row: &Row) -> usize {
        let value = self.input.map_or(&Datum::Number(0.0), |at| &row.values[at]);
        match (&mut *state, self.function) {
            (State::Distinct(set), _) => {
                let values = if let Datum::List(list) = value { list } else { std::slice::from_ref(value) };
                let new = values.iter().filter(|value| !value.is_absent() && set.insert((*value).clone()));
                return new.map(|value| SET_ENTRY_BYTES + value.bytes()).sum();
            }
            (_, Function::First(by)) => {
                let is_new = matches!(state, State::First(None));
                let key = by.map_or(Datum::Missing, |(at, _)| row.values[at].clone());
                self.merge(state, State::First(Some((key, row.order, value.clone()))));
                return if is_new { value.bytes() } else { 0 };
            }
            (State::Sample(sample), Function::Sample(size)) if !value.is_absent() => {
                let hash = xxh3_64_with_seed(&row.order.1.to_le_bytes(), row.order.0);
                let bytes = if sample.len() < size { SET_ENTRY_BYTES + value.bytes() } else { 0 };
                self.merge(state, State::Sample([(hash, value.clone())].into()));
                return bytes;
            }
            (State::Numbers(numbers), _) => {
                numbers.extend(value.to_number());
                return size_of::<f64>();
            }
            _ => {}
        }
        if let Some(number) = value.to_number() {
            self.merge(state, State::Totals { count: 1, sum: number, min: number, max: number });
        }
        0
    }

    pub(super) fn merge(&self, state: &mut State, other: State) {
        match (state, other) {
            (
                State::Totals { count, sum, min, max },
                State::Totals { count: more, sum: added, min: low, max: high },
            ) => {
                *count += more;
                *sum += added;
                *min = min.min(low);
                *max = max.max(high);
            }
            (State::Numbers(numbers), State::Numbers(more)) => numbers.extend(more),
            (State::Distinct(set), State::Distinct(mut more)) => set.append(&mut more),
            (State::Sample(sample), State::Sample(more)) => {
                sample.extend(more);
                while matches!(self.function, Function::Sample(size) if sample.len() > size) {
                    sample.pop_last();
                }
            }
            (State::First(first), State::First(Some(other))) => {
                let descends = matches!(self.function, Function::First(Some((_, true))));
                if first.as_ref().is_none_or(|it| other.0.sort_order(&it.0, descends).then(other.1.cmp(&it.1)).is_lt())
                {
                    *first = Some(other);
                }
            }
            _ => {}
        }
    }

    pub(super) fn finish(&self, state: State) -> Datum {
        Datum::Number(match (state, self.function) {
            (State::Totals { count, .. }, Function::Count) => count as f64,
            (State::Totals { min, .. }, Function::Min) => min,
            (State::Totals { max, .. }, Function::Max) => max,
            (State::Totals { count: 0, .. }, _) => f64::NAN,
            (State::Totals { count, sum, .. }, Function::Average) => sum / count as f64,
            (State::Totals { sum, .. }, _) => sum,
            (State::Numbers(mut numbers), function) => {
                // The order of a sum must not depend on the stores.
                numbers.sort_unstable_by(f64::total_cmp);
                let count = numbers.len() as f64;
                if let Function::Quantile(share) = function {
                    numbers.get(((share * count).ceil() as usize).saturating_sub(1)).copied().unwrap_or(f64::NAN)
                } else {
                    let mean = numbers.iter().sum::<f64>() / count;
                    (numbers.iter().map(|number| (number - mean).powi(2)).sum::<f64>() / (count - 1.0).max(1.0)).sqrt()
                }
            }
            (State::Distinct(set), Function::ToList) => return Datum::List(set.into_iter().collect()),
            (State::Distinct(set), _) => set.len() as f64,
            (State::Sample(sample), _) => return Datum::List(sample.into_iter().map(|(_, value)| value).collect()),
            (State::First(first), _) => {
                return first.map(|it| it.2).filter(|it| !it.is_absent()).unwrap_or(Datum::Null);
            }
        })
    }
}
