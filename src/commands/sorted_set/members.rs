//! Commands that add, look up, sample, scan and remove individual members.

use smallvec::SmallVec;

use super::reply::{Scores, write_score};
use crate::base::notify::Classes;
use crate::commands::elements::{ScanOptions, check_reply_size, sample, sample_count, scan_cursor, scan_header};
use crate::commands::sequence::End;
use crate::commands::store::{Access, Transaction};
use crate::commands::{ErrorText, SYNTAX, is, wrong_arity};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::SortedSet;
use crate::types::double;
use crate::types::sorted_set::{self, Entry, Ranking};

#[derive(Default)]
struct AddOptions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    ch: bool,
    incr: bool,
}

impl AddOptions {
    /// Consumes the options, which leaves scores and members.
    fn parse(args: &mut &[&[u8]], incr: bool) -> Result<Self, ErrorText> {
        let mut options = Self { incr, ..Self::default() };
        while let [name, rest @ ..] = *args {
            match name {
                _ if is(name, "nx") => options.nx = true,
                _ if is(name, "xx") => options.xx = true,
                _ if is(name, "gt") => options.gt = true,
                _ if is(name, "lt") => options.lt = true,
                _ if is(name, "ch") => options.ch = true,
                _ if is(name, "incr") => options.incr = true,
                _ => break,
            }
            *args = rest;
        }

        if args.is_empty() || args.len() % 2 == 1 {
            Err(SYNTAX.into())
        } else if options.nx && options.xx {
            Err("ERR XX and NX options at the same time are not compatible".into())
        } else if u8::from(options.nx) + u8::from(options.gt) + u8::from(options.lt) > 1 {
            Err("ERR GT, LT, and/or NX options at the same time are not compatible".into())
        } else if options.incr && args.len() > 2 {
            Err("ERR INCR option supports a single increment-element pair".into())
        } else {
            Ok(options)
        }
    }

    /// Returns `None` if a condition prevents the update.
    fn new_score(&self, old: Option<f64>, given: f64) -> Result<Option<f64>, ErrorText> {
        let Some(old) = old else { return Ok((!self.xx).then_some(given)) };
        let new = if self.incr { old + given } else { given };
        if self.nx || self.gt && new <= old || self.lt && new >= old {
            return Ok(None);
        }
        if new.is_nan() { Err("ERR resulting score is not a number (NaN)".into()) } else { Ok(Some(new)) }
    }
}

/// `ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member...` and `ZINCRBY`.
pub(in crate::commands) fn add(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    incr: bool,
) -> Result<(), ErrorText> {
    let mut pairs = &args[2..];
    let options = AddOptions::parse(&mut pairs, incr)?;
    let mut members = SmallVec::<[_; 4]>::new();
    for [score, member] in pairs.as_chunks().0 {
        members.push((double::parse(score).ok_or("ERR value is not a valid float")?, *member));
    }

    tx.update(SortedSet, |set| {
        let mut count = 0;
        let mut new = None;
        for &(given, member) in &members {
            let entry = Entry::find(set.view(), member);
            new = options.new_score(entry.score, given)?;
            if let Some(score) = new
                && new != entry.score
            {
                count += usize::from(options.ch || entry.score.is_none());
                entry.put(set, score);
            }
        }

        if set.changed {
            set.notify(Classes::SORTED_SET, if options.incr { "zincr" } else { "zadd" });
        }
        if options.incr {
            write_score(out, new);
        } else {
            out.int(count);
        }
        Ok(())
    })
}

pub(super) fn zrem(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    tx.update(SortedSet, |set| {
        out.int(args[2..].iter().filter(|member| Entry::find(set.view(), member).remove(set)).count());
        if set.changed {
            set.notify(Classes::SORTED_SET, "zrem");
        }
        Ok(())
    })
}

pub(super) fn zcard(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    out.int(Ranking::of(tx.read(SortedSet, Access::Read)?).len());
    Ok(())
}

pub(super) fn zscore(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let set = tx.read(SortedSet, Access::Read)?;
    for member in &args[2..] {
        write_score(out, sorted_set::score(set, member));
    }
    Ok(())
}

pub(super) fn zmscore(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    out.array(args.len() - 2);
    zscore(tx, args, out)
}

/// `ZRANK key member [WITHSCORE]` and `ZREVRANK`.
pub(crate) fn rank(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    end: End,
) -> Result<(), ErrorText> {
    let with_score = match args[3..] {
        [] => false,
        [option] if is(option, "withscore") => true,
        [_] => return Err(SYNTAX.into()),
        _ => return Err(wrong_arity(end.select(["zrank", "zrevrank"]))),
    };

    let set = tx.read(SortedSet, Access::Read)?;
    let ranking = Ranking::of(set);
    let rank = |score| end.window(0..ranking.len(), ranking.rank((score, args[2])), 1).start;
    match sorted_set::score(set, args[2]) {
        Some(score) if with_score => {
            out.array(2);
            out.int(rank(score));
            write_score(out, Some(score));
        }
        Some(score) => out.int(rank(score)),
        None if with_score => out.null_array(),
        None => out.null(),
    }
    Ok(())
}

/// `ZRANDMEMBER key [count [WITHSCORES]]`
pub(super) fn zrandmember(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
) -> Result<(), ErrorText> {
    let count = args.get(2).map_or(Ok(1), |count| sample_count(count))?;
    let scores = match args[2..] {
        [] | [_] => Scores::Omitted,
        [_, option] if is(option, "withscores") => Scores::requested(true, out),
        _ => return Err(SYNTAX.into()),
    };
    if scores != Scores::Omitted && count.abs() > i64::MAX / 2 {
        return Err("ERR value is out of range".into());
    }

    let rng = tx.rng();
    let ranking = Ranking::of(tx.read(SortedSet, Access::Read)?);
    let members = sample(rng, count, ranking.len(), 0, |rank| ranking.range(rank..rank + 1).next())?;
    check_reply_size(members.iter().map(|(_, member)| member.len()))?;

    if args.len() > 2 {
        scores.write_header(out, members.len());
    } else if members.is_empty() {
        out.null();
    }
    for scored in members.into_iter().rev() {
        scores.write(out, scored);
    }
    Ok(())
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count]`
pub(super) fn zscan(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let cursor = scan_cursor(args[2])?;
    let set = tx.read(SortedSet, Access::Read)?;
    // Redis ignores the options if the key is absent.
    let options = ScanOptions::parse(if set.is_empty() { &[] } else { &args[3..] }, SortedSet)?;
    let (mut members, cursor) = sorted_set::scan(set, cursor, options.count);
    members.retain(|(_, member)| options.matches(member));
    scan_header(out, cursor, 2 * members.len());
    for (score, member) in members {
        out.bulk(member);
        out.bulk(&double::format(score));
    }
    Ok(())
}
