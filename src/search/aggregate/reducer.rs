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
        // `COUNT` has no argument, and counts a number for each row.
        let value = self.input.map_or(&Datum::Number(0.0), |position| &row.values[position]);

        match (&mut *state, self.function) {
            (State::Distinct(set), _) => add_distinct(set, value),
            (_, Function::First(by)) => {
                let is_new = matches!(state, State::First(None));
                let key = by.map_or(Datum::Missing, |(position, _)| row.values[position].clone());
                self.merge(state, State::First(Some((key, row.order, value.clone()))));
                if is_new { value.bytes() } else { 0 }
            }
            (State::Sample(sample), Function::Sample(size)) if !value.is_absent() => {
                let (major, minor) = row.order;
                let hash = xxh3_64_with_seed(&minor.to_le_bytes(), major);
                let bytes = if sample.len() < size { SET_ENTRY_BYTES + value.bytes() } else { 0 };
                self.merge(state, State::Sample([(hash, value.clone())].into()));
                bytes
            }
            (State::Numbers(numbers), _) => {
                if let Some(number) = value.to_number() {
                    numbers.push(number);
                }
                size_of::<f64>()
            }
            _ => {
                if let Some(number) = value.to_number() {
                    self.merge(state, State::Totals { count: 1, sum: number, min: number, max: number });
                }
                0
            }
        }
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
                let (other_key, other_order, _) = &other;
                let comes_first = first.as_ref().is_none_or(|(key, order, _)| {
                    other_key.sort_order(key, descends).then(other_order.cmp(order)).is_lt()
                });
                if comes_first {
                    *first = Some(other);
                }
            }
            _ => {}
        }
    }

    pub(super) fn finish(&self, state: State) -> Datum {
        match state {
            State::Totals { count, sum, min, max } => Datum::Number(match self.function {
                Function::Count => count as f64,
                Function::Min => min,
                Function::Max => max,
                _ if count == 0 => f64::NAN,
                Function::Average => sum / count as f64,
                _ => sum,
            }),
            State::Numbers(mut numbers) => {
                // A quantile needs sorted numbers. Sorting also makes the deviation's sums independent of the stores.
                numbers.sort_unstable_by(f64::total_cmp);
                Datum::Number(match self.function {
                    Function::Quantile(share) => quantile(&numbers, share),
                    _ => sample_deviation(&numbers),
                })
            }
            State::Distinct(set) if matches!(self.function, Function::ToList) => Datum::List(set.into_iter().collect()),
            State::Distinct(set) => Datum::Number(set.len() as f64),
            State::Sample(sample) => Datum::List(sample.into_iter().map(|(_, value)| value).collect()),
            State::First(Some((_, _, value))) if !value.is_absent() => value,
            State::First(_) => Datum::Null,
        }
    }
}

/// Adds a value, or the elements of a list. Returns the memory that the set has gained.
fn add_distinct(set: &mut BTreeSet<Datum>, value: &Datum) -> usize {
    let values = if let Datum::List(list) = value { list } else { std::slice::from_ref(value) };

    let mut bytes = 0;
    for value in values.iter().filter(|value| !value.is_absent()) {
        if set.insert(value.clone()) {
            bytes += SET_ENTRY_BYTES + value.bytes();
        }
    }
    bytes
}

/// By the nearest-rank method.
fn quantile(sorted: &[f64], share: f64) -> f64 {
    let rank = (share * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(f64::NAN)
}

fn sample_deviation(numbers: &[f64]) -> f64 {
    let count = numbers.len() as f64;
    let mean = numbers.iter().sum::<f64>() / count;
    let squares: f64 = numbers.iter().map(|number| (number - mean).powi(2)).sum();
    (squares / (count - 1.0).max(1.0)).sqrt()
}
