//! Commands on an interval of ranks, scores or members.

use std::ops::Range;

use super::reply::Scores;
use crate::base::notify::Classes;
use crate::commands::sequence::{End, index_range, store_result};
use crate::commands::store::{Access, Transaction};
use crate::commands::{ErrorText, SYNTAX, integer, is};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::SortedSet;
use crate::types::double;
use crate::types::sorted_set::{self, Ranking};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Lex,
}

/// A position between members.
#[derive(Clone, Copy)]
enum Bound<'a> {
    First,
    Last,
    BeforeScore(f64),
    BeforeMember(&'a [u8]),
    AfterMember(&'a [u8]),
}

impl<'a> Bound<'a> {
    fn score(arg: &[u8], is_max: bool) -> Result<Self, ErrorText> {
        let exclusive = arg.strip_prefix(b"(");
        let (score, _) = double::parse_lenient(exclusive.unwrap_or(arg)).ok_or("ERR min or max is not a float")?;
        Ok(if exclusive.is_some() == is_max {
            Self::BeforeScore(score)
        } else if score == f64::INFINITY {
            Self::Last
        } else {
            Self::BeforeScore(score.next_up())
        })
    }

    fn member(arg: &'a [u8], is_max: bool) -> Result<Self, ErrorText> {
        match (arg, is_max) {
            (b"-", _) => Ok(Self::First),
            (b"+", _) => Ok(Self::Last),
            ([b'[', member @ ..], false) | ([b'(', member @ ..], true) => Ok(Self::BeforeMember(member)),
            ([b'[' | b'(', member @ ..], _) => Ok(Self::AfterMember(member)),
            _ => Err("ERR min or max not valid string range item".into()),
        }
    }

    fn rank(self, ranking: Ranking<'_>) -> usize {
        match self {
            Self::First => 0,
            Self::Last => ranking.len(),
            Self::BeforeScore(score) => ranking.rank((score, b"")),
            Self::BeforeMember(bound) => partition_point(ranking, |member| member < bound),
            Self::AfterMember(bound) => partition_point(ranking, |member| member <= bound),
        }
    }
}

/// Ignores scores, so that, as in Redis, they may differ as long as the members are in order.
fn partition_point(ranking: Ranking<'_>, precedes: impl Fn(&[u8]) -> bool) -> usize {
    let mut low = 0;
    let mut high = ranking.len();
    while low < high {
        let middle = low.midpoint(high);
        if ranking.range(middle..middle + 1).any(|(_, member)| precedes(member)) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

enum Interval<'a> {
    Ranks(i64, i64),
    Between(Bound<'a>, Bound<'a>),
}

struct Query<'a> {
    interval: Interval<'a>,
    from: End,
    skip: usize,
    count: usize,
    with_scores: bool,
}

impl<'a> Query<'a> {
    /// Parses `start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`. A command whose name implies the
    /// `order` does not accept options that select it.
    fn parse(args: &[&'a [u8]], order: Option<(By, End)>, stores: bool) -> Result<Self, ErrorText> {
        let (mut by, mut from) = order.unzip();
        let mut rest = &args[2..];
        let mut limit = [0, -1];
        let mut with_scores = false;
        while let Some(name) = rest.split_off_first() {
            match rest {
                [skip, count, after @ ..] if is(name, "limit") => {
                    limit = [integer(skip)?, integer(count)?];
                    rest = after;
                }
                _ if !stores && is(name, "withscores") => with_scores = true,
                _ if from.is_none() && is(name, "rev") => from = Some(End::Back),
                _ if by.is_none() && is(name, "byscore") => by = Some(By::Score),
                _ if by.is_none() && is(name, "bylex") => by = Some(By::Lex),
                _ => return Err(SYNTAX.into()),
            }
        }

        let from = from.unwrap_or(End::Front);
        let (min, max) = from.select([(args[0], args[1]), (args[1], args[0])]);
        let interval = match by.unwrap_or(By::Rank) {
            By::Rank if limit[1] != -1 => {
                return Err(
                    "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX".into()
                );
            }
            By::Lex if with_scores => {
                return Err("ERR syntax error, WITHSCORES not supported in combination with BYLEX".into());
            }
            By::Rank => Interval::Ranks(integer(args[0])?, integer(args[1])?),
            By::Score => Interval::Between(Bound::score(min, false)?, Bound::score(max, true)?),
            By::Lex => Interval::Between(Bound::member(min, false)?, Bound::member(max, true)?),
        };

        let [skip, count] = limit.map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        Ok(Self { interval, from, skip, count, with_scores })
    }

    fn ranks(&self, ranking: Ranking<'_>) -> Range<usize> {
        match self.interval {
            Interval::Ranks(start, stop) => {
                let indices = index_range(start, stop, ranking.len());
                self.from.window(0..ranking.len(), indices.start, indices.len())
            }
            Interval::Between(min, max) => {
                self.from.window(min.rank(ranking)..max.rank(ranking), self.skip, self.count)
            }
        }
    }
}

pub(super) fn read(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    order: Option<(By, End)>,
) -> Result<(), ErrorText> {
    let query = Query::parse(&args[2..], order, false)?;
    let ranking = Ranking::of(tx.read(SortedSet, Access::Read)?);
    let ranks = query.ranks(ranking);
    let scores = Scores::requested(query.with_scores, out);
    scores.write_header(out, ranks.len());
    for scored in query.from.walk(ranking.range(ranks)) {
        scores.write(out, scored);
    }
    Ok(())
}

pub(super) fn store(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let query = Query::parse(&args[3..], None, true)?;
    let result = tx.on(args[2], |tx| {
        let ranking = Ranking::of(tx.read(SortedSet, Access::Read)?);
        Ok(sorted_set::build(&ranking.range(query.ranks(ranking)).collect::<Vec<_>>()))
    })?;
    out.int(Ranking::of(result.view()).len());
    store_result(tx, &result, Classes::SORTED_SET, "zrangestore")
}

pub(crate) fn count(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    by: By,
) -> Result<(), ErrorText> {
    let query = Query::parse(&args[2..], Some((by, End::Front)), false)?;
    out.int(query.ranks(Ranking::of(tx.read(SortedSet, Access::Read)?)).len());
    Ok(())
}

pub(crate) fn remove(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    by: By,
) -> Result<(), ErrorText> {
    let query = Query::parse(&args[2..], Some((by, End::Front)), false)?;
    let event = match by {
        By::Rank => "zremrangebyrank",
        By::Score => "zremrangebyscore",
        By::Lex => "zremrangebylex",
    };
    tx.update(SortedSet, |set| {
        let ranks = query.ranks(Ranking::of(set.view()));
        out.int(ranks.len());
        if !ranks.is_empty() {
            sorted_set::remove_ranks(set, ranks);
            set.notify(Classes::SORTED_SET, event);
        }
        Ok(())
    })
}
