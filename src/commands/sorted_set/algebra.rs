//! Union, intersection and difference. An input may be a plain set, whose members have the score 1.

use std::cmp::Ordering;
use std::ops::Range;

use foldhash::HashMap;

use super::reply::Scores;
use crate::base::notify::Classes;
use crate::commands::elements::check_inputs;
use crate::commands::sequence::{at_least, store_result};
use crate::commands::store::{Access, Transaction};
use crate::commands::{ErrorText, SYNTAX, integer, is};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::Collection;
use crate::types::collection::CollectionType::{Set, SortedSet};
use crate::types::collection::dict::Dict;
use crate::types::double;
use crate::types::sorted_set::{self, Scored};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Union,
    Intersection,
    Difference,
}

struct Input {
    snapshot: Collection,
    weight: f64,
    /// Every member counts as having the score 1.
    ignores_scores: bool,
}

impl Input {
    fn read(tx: &mut dyn Transaction) -> Result<Self, ErrorText> {
        let is_set = tx.get(Access::Update).is_some_and(|stored| stored.kind == Some(Set));
        Ok(Self {
            snapshot: tx.read(if is_set { Set } else { SortedSet }, Access::Read)?.to_collection(),
            weight: 1.0,
            ignores_scores: false,
        })
    }

    fn len(&self) -> usize {
        Dict::of(self.snapshot.view()).len()
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        let view = self.snapshot.view();
        let score =
            if view.kind == Set { Dict::of(view).get(member).map(|_| 1.0) } else { sorted_set::score(view, member) };
        score.map(|score| self.weighted(score))
    }

    fn weighted(&self, score: f64) -> f64 {
        if self.ignores_scores { self.weight } else { self.weight * score }
    }

    fn iter(&self) -> Box<dyn Iterator<Item = Scored<'_>> + '_> {
        let view = self.snapshot.view();
        if view.kind == Set {
            Box::new(Dict::of(view).iter().map(|pair| (self.weight, pair.key)))
        } else {
            Box::new(
                sorted_set::Ranking::of(view).iter().map(|(score, member)| (zero_if_nan(self.weighted(score)), member)),
            )
        }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn apply(self, total: f64, score: f64) -> f64 {
        match self {
            Self::Sum => zero_if_nan(total + score),
            Self::Min if score < total => score,
            Self::Max if score > total => score,
            Self::Min | Self::Max => total,
        }
    }
}

/// The indices of the input keys, of which there is at least one, given the index of their count.
fn input_keys(args: &[&[u8]], count_at: usize) -> Result<Range<usize>, ErrorText> {
    match integer(args[count_at])? {
        ..1 => {
            let name = String::from_utf8_lossy(args[0]).to_lowercase();
            Err(format!("ERR at least 1 input key is needed for '{name}' command").into())
        }
        count if count >= (args.len() - count_at) as i64 => Err(SYNTAX.into()),
        count => Ok(count_at + 1..count_at + 1 + count as usize),
    }
}

pub(crate) fn keys(args: &[&[u8]]) -> Result<Vec<usize>, ErrorText> {
    Ok(input_keys(args, 1)?.collect())
}

pub(super) fn store_keys(args: &[&[u8]]) -> Result<Vec<usize>, ErrorText> {
    Ok([1].into_iter().chain(input_keys(args, 2)?).collect())
}

struct Query {
    operation: Operation,
    inputs: Vec<Input>,
    aggregate: Aggregate,
    with_scores: bool,
}

impl Query {
    /// Reads the inputs and parses `[WEIGHTS weight...] [AGGREGATE SUM|MIN|MAX|COUNT] [WITHSCORES]`.
    fn load(tx: &mut dyn Transaction, args: &[&[u8]], operation: Operation, stores: bool) -> Result<Self, ErrorText> {
        let keys = input_keys(args, 1 + usize::from(stores))?;
        let mut rest = &args[keys.end..];
        let mut aggregate = Aggregate::Sum;
        let mut with_scores = false;
        let mut inputs = args[keys].iter().map(|key| tx.on(key, Input::read)).collect::<Result<Vec<_>, _>>()?;

        let combines_scores = operation != Operation::Difference;
        while let Some(name) = rest.split_off_first() {
            if combines_scores && is(name, "weights") {
                for (weight, input) in rest.split_off(..inputs.len()).ok_or(SYNTAX)?.iter().zip(&mut inputs) {
                    input.weight = double::parse(weight).ok_or("ERR weight value is not a float")?;
                }
            } else if combines_scores && is(name, "aggregate") {
                let counts = rest.first().is_some_and(|name| is(name, "count"));
                for input in &mut inputs {
                    input.ignores_scores = counts;
                }
                aggregate = match rest.split_off_first() {
                    Some(name) if counts || is(name, "sum") => Aggregate::Sum,
                    Some(name) if is(name, "min") => Aggregate::Min,
                    Some(name) if is(name, "max") => Aggregate::Max,
                    _ => return Err(SYNTAX.into()),
                };
            } else if !stores && is(name, "withscores") {
                with_scores = true;
            } else {
                return Err(SYNTAX.into());
            }
        }

        // A difference reads no more of an input than the first has.
        let each_max = if combines_scores { usize::MAX } else { inputs[0].len() };
        check_inputs(inputs.iter().map(|input| input.len().min(each_max)), operation == Operation::Intersection)?;
        if combines_scores {
            // This is the fastest order for an intersection, and it rounds sums as Redis does.
            inputs.sort_by_key(Input::len);
        }
        Ok(Self { operation, inputs, aggregate, with_scores })
    }

    fn intersection(&self) -> impl Iterator<Item = Scored<'_>> {
        self.inputs[0].iter().filter_map(|(score, member)| {
            let add = |total, input: &Input| Some(self.aggregate.apply(total, input.score(member)?));
            Some((self.inputs[1..].iter().try_fold(score, add)?, member))
        })
    }

    fn union(&self) -> Vec<Scored<'_>> {
        let mut totals = HashMap::default();
        for (score, member) in self.inputs.iter().flat_map(Input::iter) {
            totals.entry(member).and_modify(|total| *total = self.aggregate.apply(*total, score)).or_insert(score);
        }
        totals.into_iter().map(|(member, score)| (score, member)).collect()
    }

    fn difference(&self) -> Vec<Scored<'_>> {
        let mut kept: HashMap<_, _> = self.inputs[0].iter().map(|(score, member)| (member, score)).collect();
        for other in &self.inputs[1..] {
            if other.len() < kept.len() {
                for (_, member) in other.iter() {
                    kept.remove(member);
                }
            } else {
                kept.retain(|member, _| other.score(member).is_none());
            }
        }
        kept.into_iter().map(|(member, score)| (score, member)).collect()
    }

    /// The result, in rank order.
    fn evaluate(&self) -> Vec<Scored<'_>> {
        let mut members = match self.operation {
            Operation::Union => self.union(),
            Operation::Intersection => self.intersection().collect(),
            Operation::Difference => self.difference(),
        };
        members.sort_unstable_by(|a, b| a.partial_cmp(b).unwrap_or(Ordering::Equal));
        members
    }
}

pub(super) fn read(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    operation: Operation,
) -> Result<(), ErrorText> {
    let query = Query::load(tx, args, operation, false)?;
    let members = query.evaluate();
    let scores = Scores::requested(query.with_scores, out);
    scores.write_header(out, members.len());
    for scored in members {
        scores.write(out, scored);
    }
    Ok(())
}

pub(super) fn store(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    operation: Operation,
) -> Result<(), ErrorText> {
    let query = Query::load(tx, args, operation, true)?;
    let members = query.evaluate();
    let event = match operation {
        Operation::Union => "zunionstore",
        Operation::Intersection => "zinterstore",
        Operation::Difference => "zdiffstore",
    };
    out.int(members.len());
    store_result(tx, &sorted_set::build(&members), Classes::SORTED_SET, event)
}

/// `ZINTERCARD numkeys key... [LIMIT limit]`
pub(super) fn zintercard(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (args, options) = args.split_at(input_keys(args, 1)?.end);
    let query = Query::load(tx, args, Operation::Intersection, false)?;
    let limit = options.chunks(2).try_fold(0, |_, option| match option {
        [name, value] if is(name, "limit") => at_least(value, 0, "ERR LIMIT can't be negative"),
        _ => Err(SYNTAX.into()),
    })?;
    out.int(query.intersection().take(if limit == 0 { usize::MAX } else { limit }).count());
    Ok(())
}

/// Returns true for the option `AGGREGATE COUNT`.
pub(super) fn aggregates_count(args: &[&[u8]]) -> bool {
    args.windows(2).any(|pair| is(pair[0], "aggregate") && is(pair[1], "count"))
}
