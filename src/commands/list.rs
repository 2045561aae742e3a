//! Commands on lists, including the single attempt of each blocking command.
//!
//! Stored format: the elements are the keys of section 0, head first. Values are empty.

use std::ops::Range;

use super::moves::{self, ENDS};
use super::properties::{Class, Proof, Span};
use super::sequence::End::{self, Back, Front};
use super::sequence::{MultiPop, NOT_POSITIVE, at_least, index_range, signed_count, timeout_ms, update_first};
use super::store::{Access, Transaction};
use super::{Command, ErrorText, SYNTAX, integer, is, wrong_arity};
use crate::base::notify::Classes;
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::List;
use crate::types::collection::Editor;
use crate::types::list::ELEMENTS;

const ZERO_RANK: &str = "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
    negative to start from the end of the list";

const MULTI_POP_COST: &str = "O(K + log N + M) for K keys and M elements";

const SLOW_READ: Class = Class("readonly", "@read @list @slow");
const FAST_UPDATE: Class = Class("write fast", "@write @list @fast");
const SLOW_UPDATE: Class = Class("write", "@write @list @slow");
const FAST_WRITE: Class = Class("write denyoom fast", "@write @list @fast");
const SLOW_WRITE: Class = Class("write denyoom", "@write @list @slow");

pub(super) const COMMANDS: &[Command] = &[
    Command::generic("lpush", -3, |tx, args, out| push(tx, args, out, Front, true))
        .about("list", "1.0.0", "O(log N) per element", "Add elements at the head of a list")
        .on_key(FAST_WRITE, "RW insert")
        .proof(Proof::AnyInteger),
    Command::generic("rpush", -3, |tx, args, out| push(tx, args, out, Back, true))
        .about("list", "1.0.0", "O(log N) per element", "Add elements at the tail of a list")
        .on_key(FAST_WRITE, "RW insert")
        .proof(Proof::AnyInteger),
    Command::generic("lpushx", -3, |tx, args, out| push(tx, args, out, Front, false))
        .about("list", "2.2.0", "O(log N) per element", "Add elements at the head of an existing list")
        .on_key(FAST_WRITE, "RW insert"),
    Command::generic("rpushx", -3, |tx, args, out| push(tx, args, out, Back, false))
        .about("list", "2.2.0", "O(log N) per element", "Add elements at the tail of an existing list")
        .on_key(FAST_WRITE, "RW insert"),
    Command::generic("lpop", -2, |tx, args, out| pop(tx, args, out, Front))
        .about("list", "1.0.0", "O(log N + M) for M elements", "Take elements from the head of a list")
        .on_key(FAST_UPDATE, "RW access delete"),
    Command::generic("rpop", -2, |tx, args, out| pop(tx, args, out, Back))
        .about("list", "1.0.0", "O(log N + M) for M elements", "Take elements from the tail of a list")
        .on_key(FAST_UPDATE, "RW access delete"),
    Command::generic("blpop", -3, |tx, args, out| blocking_pop(tx, args, out, Front))
        .about("list", "2.0.0", "O(K + log N) for K keys", "Wait for a list and take its head")
        .on_keys(Class("write blocking", "@write @list @slow @blocking"), -2, "RW access delete")
        .span(Span::Pop(List)),
    Command::generic("brpop", -3, |tx, args, out| blocking_pop(tx, args, out, Back))
        .about("list", "2.0.0", "O(K + log N) for K keys", "Wait for a list and take its tail")
        .on_keys(Class("write blocking", "@write @list @slow @blocking"), -2, "RW access delete")
        .span(Span::Pop(List)),
    Command::generic("lmpop", -4, lmpop)
        .about("list", "7.0.0", MULTI_POP_COST, "Take elements from the first existing list")
        .flags("write movablekeys", "@write @list @slow")
        .find_keys(lmpop_keys)
        .span(Span::CountedPop(List)),
    Command::generic("blmpop", -5, lmpop)
        .about("list", "7.0.0", MULTI_POP_COST, "Wait for a list and take elements from it")
        .flags("write blocking movablekeys", "@write @list @slow @blocking")
        .find_keys(lmpop_keys)
        .span(Span::CountedPop(List)),
    Command::generic("lmove", 5, lmove)
        .about("list", "6.2.0", "O(log N)", "Move an element between lists")
        .on_keys(SLOW_WRITE, 2, "RW access delete")
        .span(Span::MoveElement),
    Command::generic("blmove", 6, lmove)
        .about("list", "6.2.0", "O(log N)", "Wait for an element and move it between lists")
        .on_keys(Class("write denyoom blocking", "@write @list @slow @blocking"), 2, "RW access delete")
        .span(Span::MoveElement),
    Command::generic("rpoplpush", 3, lmove)
        .about("list", "1.2.0", "O(log N)", "Move the tail of one list to the head of another")
        .on_keys(SLOW_WRITE, 2, "RW access delete")
        .span(Span::MoveElement),
    Command::generic("brpoplpush", 4, lmove)
        .about("list", "2.2.0", "O(log N)", "Wait for a list and move its tail to the head of another")
        .on_keys(Class("write denyoom blocking", "@write @list @slow @blocking"), 2, "RW access delete")
        .span(Span::MoveElement),
    Command::generic("llen", 2, llen)
        .about("list", "1.0.0", "O(1)", "Count the elements of a list")
        .on_key(Class("readonly fast", "@read @list @fast"), "RO"),
    Command::generic("lindex", 3, lindex)
        .about("list", "1.0.0", "O(log N)", "Get the list element at an index")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("lset", 4, lset)
        .about("list", "1.0.0", "O(log N)", "Replace the list element at an index")
        .on_key(SLOW_WRITE, "RW update"),
    Command::generic("lrange", 4, lrange)
        .about("list", "1.0.0", "O(log N + M) for M elements", "Get the list elements between two indices")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("ltrim", 4, ltrim)
        .about(
            "list",
            "1.0.0",
            "O(log N + M) for M removed elements",
            "Keep only the list elements between two indices",
        )
        .on_key(SLOW_UPDATE, "RW delete"),
    Command::generic("linsert", 5, linsert)
        .about("list", "2.2.0", "O(N)", "Add a list element next to another")
        .on_key(SLOW_WRITE, "RW insert"),
    Command::generic("lrem", 4, lrem)
        .about("list", "1.0.0", "O(N)", "Remove occurrences of a list element")
        .on_key(SLOW_UPDATE, "RW delete")
        .proof(Proof::Positive),
    Command::generic("lpos", -3, lpos)
        .about("list", "6.0.6", "O(N)", "Find the indices of a list element")
        .on_key(SLOW_READ, "RO access"),
];

fn add(list: &mut Editor<'_>, end: End, elements: &[&[u8]]) {
    for element in elements {
        list.insert(ELEMENTS, end.select([0, usize::MAX]), element, b"");
    }
    list.notify(Classes::LIST, end.select(["lpush", "rpush"]));
}

/// Removes and writes an array of up to `count` elements, or a single element if there is no count.
fn take(list: &mut Editor<'_>, end: End, count: Option<usize>, out: &mut ReplyWriter<'_>) {
    let elements = list.section(ELEMENTS);
    let range = end.window(0..elements.len(), 0, count.unwrap_or(1));
    match count {
        None => out.bulk_or_null(elements.get(range.start).map(|pair| pair.key)),
        Some(_) if elements.is_empty() => out.null_array(),
        Some(_) => {
            out.array(range.len());
            for pair in end.walk(elements.range(range.clone())) {
                out.bulk(pair.key);
            }
        }
    }
    if !range.is_empty() {
        list.remove(ELEMENTS, range);
        list.notify(Classes::LIST, end.select(["lpop", "rpop"]));
    }
}

fn push(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    end: End,
    creates: bool,
) -> Result<(), ErrorText> {
    tx.update(List, |list| {
        if creates || !list.view().is_empty() {
            add(list, end, &args[2..]);
        }
        out.int(list.section(ELEMENTS).len());
        Ok(())
    })
}

fn pop(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>, end: End) -> Result<(), ErrorText> {
    if args.len() > 3 {
        return Err(wrong_arity(end.select(["lpop", "rpop"])));
    }
    let count = args.get(2).map(|count| at_least(count, 0, NOT_POSITIVE)).transpose()?;
    tx.update(List, |list| {
        take(list, end, count, out);
        Ok(())
    })
}

fn pop_first(
    tx: &mut dyn Transaction,
    keys: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    end: End,
    count: Option<usize>,
) -> Result<(), ErrorText> {
    update_first(tx, List, keys, out, |key, list, out| {
        out.array(2);
        out.bulk(key);
        take(list, end, count, out);
    })
}

fn blocking_pop(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    end: End,
) -> Result<(), ErrorText> {
    timeout_ms(args[args.len() - 1])?;
    pop_first(tx, &args[1..args.len() - 1], out, end, None)
}

fn lmpop_keys(args: &[&[u8]]) -> Result<Vec<usize>, ErrorText> {
    Ok(MultiPop::parse(args, ENDS)?.keys.collect())
}

fn lmpop(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let MultiPop { keys, end, count } = MultiPop::parse(args, ENDS)?;
    pop_first(tx, &args[keys], out, end, Some(count))
}

/// `LMOVE`, `RPOPLPUSH` and their blocking forms: `source destination [from to] [timeout]`.
fn lmove(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (from, to) = moves::ends(args)?;
    let source = tx.read(List, Access::Update)?.section(ELEMENTS);
    // Push first: the push can fail, and a list that is rotated must not become empty and lose its expiry time.
    if let Some(element) = source.get(from.window(0..source.len(), 0, 1).start).map(|pair| pair.key.to_vec()) {
        tx.on(args[2], |tx| {
            tx.update(List, |list| {
                add(list, to, &[&element]);
                Ok(())
            })
        })?;
    }
    pop(tx, &args[..2], out, from)
}

fn llen(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    out.int(tx.read(List, Access::Read)?.section(ELEMENTS).len());
    Ok(())
}

fn position(arg: &[u8], len: usize) -> Result<Option<usize>, ErrorText> {
    integer(arg).map(|index| index_range(index, index, len).next())
}

fn lindex(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let elements = tx.read(List, Access::Read)?.section(ELEMENTS);
    let index = if elements.is_empty() { None } else { position(args[2], elements.len())? };
    out.bulk_or_null(index.and_then(|index| elements.get(index)).map(|pair| pair.key));
    Ok(())
}

fn lset(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    tx.update(List, |list| {
        if list.view().is_empty() {
            return Err("ERR no such key".into());
        }
        let index = position(args[2], list.section(ELEMENTS).len())?.ok_or("ERR index out of range")?;
        list.replace(ELEMENTS, index, args[3], b"");
        list.notify(Classes::LIST, "lset");
        out.ok();
        Ok(())
    })
}

fn lrange(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let start = integer(args[2])?;
    let stop = integer(args[3])?;
    let elements = tx.read(List, Access::Read)?.section(ELEMENTS);
    let range = index_range(start, stop, elements.len());
    out.array(range.len());
    for pair in elements.range(range) {
        out.bulk(pair.key);
    }
    Ok(())
}

fn ltrim(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let start = integer(args[2])?;
    let stop = integer(args[3])?;
    tx.update(List, |list| {
        let kept = index_range(start, stop, list.section(ELEMENTS).len());
        list.remove(ELEMENTS, kept.end..usize::MAX);
        list.remove(ELEMENTS, 0..kept.start);
        list.touch();
        list.notify(Classes::LIST, "ltrim");
        out.ok();
        Ok(())
    })
}

/// `LINSERT key BEFORE|AFTER pivot element`
fn linsert(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let offset = End::parse(args[2], ["before", "after"])?.select([0, 1]);
    tx.update(List, |list| {
        match list.section(ELEMENTS).iter().position(|pair| pair.key == args[3]) {
            Some(pivot) => {
                list.insert(ELEMENTS, pivot + offset, args[4], b"");
                list.notify(Classes::LIST, "linsert");
                out.int(list.section(ELEMENTS).len());
            }
            None => out.int(if list.view().is_empty() { 0 } else { -1 }),
        }
        Ok(())
    })
}

fn unlimited_if_zero(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

/// `LREM key count element`
fn lrem(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (end, count) = signed_count(args[2])?;
    tx.update(List, |list| {
        let matches = end.walk(list.section(ELEMENTS).iter().enumerate()).filter(|(_, pair)| pair.key == args[3]);
        let mut runs: Vec<Range<usize>> = Vec::new();
        for (index, _) in matches.take(unlimited_if_zero(count)) {
            match runs.last_mut() {
                Some(run) if run.end == index => run.end += 1,
                Some(run) if run.start == index + 1 => run.start -= 1,
                _ => runs.push(index..index + 1),
            }
        }
        out.int(runs.iter().map(Range::len).sum::<usize>());
        if !runs.is_empty() {
            list.notify(Classes::LIST, "lrem");
        }
        // Remove from the tail, so that the remaining indices stay valid.
        for run in end.select([Back, Front]).walk(runs.into_iter()) {
            list.remove(ELEMENTS, run);
        }
        Ok(())
    })
}

/// `LPOS key element [RANK rank] [COUNT count] [MAXLEN length]`
fn lpos(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let mut end = Front;
    let mut rank = 1;
    let mut count = None;
    let mut max_len = 0;
    for option in args[3..].chunks(2) {
        match option {
            [name, b"0"] if is(name, "rank") => return Err(ZERO_RANK.into()),
            [name, value] if is(name, "rank") => (end, rank) = signed_count(value)?,
            [name, value] if is(name, "count") => count = Some(at_least(value, 0, "ERR COUNT can't be negative")?),
            [name, value] if is(name, "maxlen") => max_len = at_least(value, 0, "ERR MAXLEN can't be negative")?,
            _ => return Err(SYNTAX.into()),
        }
    }

    let elements = tx.read(List, Access::Read)?.section(ELEMENTS);
    let indices: Vec<usize> = end
        .walk(elements.iter().enumerate())
        .take(unlimited_if_zero(max_len))
        .filter_map(|(index, pair)| (pair.key == args[2]).then_some(index))
        .skip(rank - 1)
        .take(count.map_or(1, unlimited_if_zero))
        .collect();

    if count.is_some() {
        out.array(indices.len());
    } else if indices.is_empty() {
        out.null();
    }
    for index in indices {
        out.int(index);
    }
    Ok(())
}
