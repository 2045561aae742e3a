//! Index ranges, pop arguments and stored results, which lists, sorted sets and `SORT` share.

use std::ops::Range;

use super::elements::sample_count;
use super::store::{Access, Transaction};
use super::{ErrorText, SYNTAX, is};
use crate::base::notify::Classes;
use crate::protocol::resp::number;
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::{Collection, CollectionType, Editor};
use crate::types::double;

pub(super) const NOT_POSITIVE: &str = "ERR value is out of range, must be positive";

/// The front is the head of a list, or the lowest score of a sorted set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Front,
    Back,
}

impl End {
    pub(crate) fn parse(arg: &[u8], names: [&str; 2]) -> Result<Self, ErrorText> {
        [Self::Front, Self::Back].into_iter().find(|end| is(arg, end.select(names))).ok_or_else(|| SYNTAX.into())
    }

    pub(crate) fn select<T>(self, [front, back]: [T; 2]) -> T {
        if self == Self::Front { front } else { back }
    }

    /// Up to `count` indices of `range`, after skipping `skip` from this end.
    pub(super) fn window(self, range: Range<usize>, skip: usize, count: usize) -> Range<usize> {
        let skip = skip.min(range.len());
        let count = count.min(range.len() - skip);
        let start = self.select([range.start + skip, range.end - skip - count]);
        start..start + count
    }

    /// Iterates from this end.
    pub(super) fn walk<T>(self, mut items: impl DoubleEndedIterator<Item = T>) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || if self == Self::Front { items.next() } else { items.next_back() })
    }
}

/// Resolves inclusive indices, of which negative ones count from the end, and clamps them to `len` elements.
pub(super) fn index_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let absolute = |index: i64| if index < 0 { index + len } else { index };
    let start = absolute(start).clamp(0, len);
    start as usize..absolute(stop).saturating_add(1).clamp(start, len) as usize
}

pub(super) fn at_least(arg: &[u8], min: i64, error: &'static str) -> Result<usize, ErrorText> {
    number::integer(arg).filter(|count| *count >= min).map(|count| count as usize).ok_or_else(|| error.into())
}

/// Parses a count whose sign selects an end.
pub(super) fn signed_count(arg: &[u8]) -> Result<(End, usize), ErrorText> {
    sample_count(arg).map(|count| (if count < 0 { End::Back } else { End::Front }, count.unsigned_abs() as usize))
}

/// The arguments of `LMPOP`, `ZMPOP` and their blocking forms: `[timeout] numkeys key... end [COUNT count]`.
pub(super) struct MultiPop {
    pub(crate) keys: Range<usize>,
    pub(crate) end: End,
    pub(crate) count: usize,
}

impl MultiPop {
    pub(crate) fn parse(args: &[&[u8]], ends: [&str; 2]) -> Result<Self, ErrorText> {
        let blocks = is(&args[0][..1], "b");
        let first = 2 + usize::from(blocks);
        let keys = first..first.saturating_add(at_least(args[first - 1], 1, "ERR numkeys should be greater than 0")?);
        let end = End::parse(args.get(keys.end).ok_or(SYNTAX)?, ends)?;
        let mut count = None;
        for option in args[keys.end + 1..].chunks(2) {
            match option {
                [name, value] if count.is_none() && is(name, "count") => {
                    count = Some(at_least(value, 1, "ERR count should be greater than 0")?)
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        if blocks {
            timeout_ms(args[1])?;
        }
        Ok(Self { keys, end, count: count.unwrap_or(1) })
    }
}

/// Edits the first of `keys` that exists. `edit` writes the reply, which is a null array if none does.
pub(super) fn update_first(
    tx: &mut dyn Transaction,
    kind: CollectionType,
    keys: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    mut edit: impl FnMut(&[u8], &mut Editor<'_>, &mut ReplyWriter<'_>),
) -> Result<(), ErrorText> {
    for key in keys {
        let attempt = |editor: &mut Editor<'_>| Ok((!editor.view().is_empty()).then(|| edit(key, editor, out)));
        if tx.on(key, |tx| tx.update(kind, attempt))?.is_some() {
            return Ok(());
        }
    }
    out.null_array();
    Ok(())
}

/// Replaces the key with a command's result, or deletes it if the result is empty.
pub(super) fn store_result(
    tx: &mut dyn Transaction,
    result: &Collection,
    class: Classes,
    event: &'static str,
) -> Result<(), ErrorText> {
    let existed = tx.get(Access::Update).is_some();
    tx.put_collection(result, None)?;
    if !result.view().is_empty() {
        tx.notify(class, event);
    } else if existed {
        tx.notify(Classes::GENERIC, "del");
    }
    Ok(())
}

/// Parses a timeout in seconds. Zero means no timeout.
pub(super) fn timeout_ms(arg: &[u8]) -> Result<u64, ErrorText> {
    let seconds = double::parse(arg);
    match (seconds.ok_or("ERR timeout is not a float or out of range")? * 1000.0).ceil() {
        ms if ms < 0.0 => Err("ERR timeout is negative".into()),
        ms if ms >= i64::MAX as f64 => Err("ERR timeout is out of range".into()),
        ms => Ok(ms as u64),
    }
}
