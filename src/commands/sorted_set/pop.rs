//! Commands that take the members with the lowest or highest scores.

use super::reply::Scores;
use crate::base::notify::Classes;
use crate::commands::sequence::{End, MultiPop, NOT_POSITIVE, at_least, timeout_ms, update_first};
use crate::commands::store::Transaction;
use crate::commands::{ErrorText, SYNTAX};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::SortedSet;
use crate::types::collection::Editor;
use crate::types::sorted_set::{Ranking, remove_ranks};

const ENDS: [&str; 2] = ["min", "max"];

/// Removes up to `count` members, and writes them without a header.
fn take(set: &mut Editor<'_>, end: End, count: usize, scores: Scores, out: &mut ReplyWriter<'_>) {
    let ranking = Ranking::of(set.view());
    let ranks = end.window(0..ranking.len(), 0, count);
    for scored in end.walk(ranking.range(ranks.clone())) {
        scores.write(out, scored);
    }
    if !ranks.is_empty() {
        remove_ranks(set, ranks);
        set.notify(Classes::SORTED_SET, end.select(["zpopmin", "zpopmax"]));
    }
}

pub(super) fn pop(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    end: End,
) -> Result<(), ErrorText> {
    let (count, scores) = match args[2..] {
        [] => (1, Scores::Interleaved),
        [count] => (at_least(count, 0, NOT_POSITIVE)?, Scores::requested(true, out)),
        _ => return Err(SYNTAX.into()),
    };
    tx.update(SortedSet, |set| {
        scores.write_header(out, count.min(Ranking::of(set.view()).len()));
        take(set, end, count, scores, out);
        Ok(())
    })
}

pub(super) fn blocking(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    end: End,
) -> Result<(), ErrorText> {
    timeout_ms(args[args.len() - 1])?;
    update_first(tx, SortedSet, &args[1..args.len() - 1], out, |key, set, out| {
        out.array(3);
        out.bulk(key);
        take(set, end, 1, Scores::Interleaved, out);
    })
}

pub(super) fn zmpop_keys(args: &[&[u8]]) -> Result<Vec<usize>, ErrorText> {
    Ok(MultiPop::parse(args, ENDS)?.keys.collect())
}

pub(super) fn zmpop(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let MultiPop { keys, end, count } = MultiPop::parse(args, ENDS)?;
    update_first(tx, SortedSet, &args[keys], out, |key, set, out| {
        out.array(2);
        out.bulk(key);
        out.array(count.min(Ranking::of(set.view()).len()));
        take(set, end, count, Scores::Paired, out);
    })
}
