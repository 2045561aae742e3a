//! `SORT` and `SORT_RO`.

use std::borrow::Cow;
use std::cmp::Ordering;

use bytes::Bytes;

use super::properties::{Class, Span};
use super::sequence::{End, store_result};
use super::store::{Access, Transaction};
use super::{Command, ErrorText, integer, is};
use crate::base::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::base::notify::Classes;
use crate::base::number::c_text;
use crate::protocol::resp::Args;
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::{Hash, List, Set, SortedSet};
use crate::types::collection::dict::Dict;
use crate::types::collection::{Collection, CollectionRef};
use crate::types::double;
use crate::types::hash::Fields;
use crate::types::list::ELEMENTS;
use crate::types::sorted_set::Ranking;

/// Patterns can repeat values, so the size of the source does not bound the work.
const LOOKUPS_MAX: usize = 1 << 24;
/// The constant `BY` pattern with which [`mark_scripted`] marks a command.
const SCRIPTED: &[u8] = b"\0script";
const NOT_A_SCORE: &str = "ERR One or more scores can't be converted into double";

pub(super) const COMMANDS: &[Command] = &[
    Command::generic("sort", -2, sort)
        .about("generic", "1.0.0", "O(N log N)", "Order the elements of a collection, and return or store them")
        .on_key(Class("write denyoom movablekeys", "@write @set @sortedset @list @slow @dangerous"), "RO access")
        .find_keys(keys)
        .span(Span::Sort)
        .access("RO access", "OW update"),
    Command::generic("sort_ro", -2, sort)
        .about("generic", "7.0.0", "O(N log N)", "Order the elements of a collection and return them")
        .on_key(Class("readonly movablekeys", "@read @set @sortedset @list @slow @dangerous"), "RO access")
        .span(Span::Sort),
];

/// Finds a command of this family. Routing asks for every generic operation, so this avoids the table.
#[inline]
pub(super) fn lookup_command(name: &[u8]) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| is(name, command.name))
}

/// `[BY pattern] [LIMIT offset count] [GET pattern]... [ASC|DESC] [ALPHA] [STORE destination]`
struct Options<'a> {
    by: Option<&'a [u8]>,
    /// False if a `BY` pattern is a constant.
    sorts: bool,
    alpha: bool,
    from: End,
    skip: usize,
    count: usize,
    get: Vec<&'a [u8]>,
    /// The index of the destination among the arguments.
    store: Option<usize>,
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<Self, ErrorText> {
        let mut options = Self {
            by: None,
            sorts: true,
            alpha: false,
            from: End::Front,
            skip: 0,
            count: usize::MAX,
            get: Vec::new(),
            store: None,
        };

        let mut rest = args.get(2..).unwrap_or_default();
        while let Some(name) = rest.split_off_first() {
            match rest {
                [skip, count, after @ ..] if is(name, "limit") => {
                    options.skip = integer(skip)?.try_into().unwrap_or(0);
                    options.count = integer(count)?.try_into().unwrap_or(usize::MAX);
                    rest = after;
                }
                [pattern, after @ ..] if is(name, "by") => {
                    options.sorts &= wildcard(pattern).is_some();
                    options.by = options.sorts.then_some(*pattern);
                    rest = after;
                }
                [pattern, after @ ..] if is(name, "get") => {
                    options.get.push(pattern);
                    rest = after;
                }
                [_, after @ ..] if is(name, "store") && is(args[0], "sort") => {
                    options.store = Some(args.len() - rest.len());
                    rest = after;
                }
                _ if is(name, "alpha") => options.alpha = true,
                _ => options.from = End::parse(name, ["asc", "desc"])?,
            }
        }

        if options.get.is_empty() {
            options.get.push(b"#");
        }
        Ok(options)
    }
}

fn wildcard(pattern: &[u8]) -> Option<usize> {
    memchr::memchr(b'*', c_text(pattern, usize::MAX))
}

/// Marks a script's `SORT` that asks for no order, because it must still sort a set.
pub(crate) fn mark_scripted(args: &mut Args) {
    let words: Vec<&[u8]> = args.iter().map(|arg| &arg[..]).collect();
    if Options::parse(&words).is_ok_and(|options| !options.sorts) {
        args.extend([b"by", SCRIPTED].map(Bytes::from_static));
    }
}

fn keys(args: &[&[u8]]) -> Result<Vec<usize>, ErrorText> {
    Ok(Options::parse(args)?.store.into_iter().chain([1]).collect())
}

/// The text before the wildcard of each pattern.
pub(super) fn pattern_prefixes<'a>(args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let patterns = Options::parse(args).into_iter().flat_map(|options| options.by.into_iter().chain(options.get));
    patterns.filter_map(|pattern| Some(&pattern[..wildcard(pattern)?])).collect()
}

type Found<'a> = Option<Cow<'a, [u8]>>;

/// Resolves `#`, `prefix*suffix` or `prefix*suffix->field` for an element. A key of another type counts as absent.
fn lookup<'a>(tx: &mut dyn Transaction, pattern: &[u8], element: &'a [u8]) -> Result<Found<'a>, ErrorText> {
    let Some(star) = wildcard(pattern) else { return Ok((pattern == b"#").then_some(element.into())) };
    let rest = &pattern[star + 1..];
    let arrow = memchr::memmem::find(rest, b"->").filter(|arrow| arrow + 2 < rest.len());
    let key = [&pattern[..star], element, &rest[..arrow.unwrap_or(rest.len())]].concat();
    if key.len() > KEY_BYTES_MAX {
        return Ok(None);
    }
    let now = tx.now();
    tx.on(&key, |tx| {
        let value = match (tx.get(Access::Read).map(|stored| stored.kind), arrow) {
            (Some(None), None) => tx.string(Access::Update)?.map(|stored| stored.value),
            (Some(Some(Hash)), Some(arrow)) => Fields::of(tx.read(Hash, Access::Update)?, now).get(&rest[arrow + 2..]),
            _ => None,
        };
        Ok(value.map(|value| value.to_vec().into()))
    })
}

/// Resolves every pattern for each element in turn.
fn lookup_all<'a>(
    tx: &mut dyn Transaction,
    patterns: &[&[u8]],
    elements: &[&'a [u8]],
) -> Result<Vec<Found<'a>>, ErrorText> {
    if patterns.len().saturating_mul(elements.len()) > LOOKUPS_MAX {
        return Err(format!("ERR SORT would exceed the limit of {LOOKUPS_MAX} values").into());
    }
    let mut values = Vec::new();
    let mut bytes = 0;
    for element in elements {
        for pattern in patterns {
            let value = lookup(tx, pattern, element)?;
            bytes += pattern.len() + value.as_deref().map_or(0, <[u8]>::len);
            if bytes > VALUE_BYTES_MAX {
                return Err(format!("ERR SORT would exceed the limit of {VALUE_BYTES_MAX} bytes").into());
            }
            values.push(value);
        }
    }
    Ok(values)
}

/// Some elements in the collection's own order.
fn elements(source: CollectionRef<'_>, from: End, skip: usize, count: usize) -> Vec<&[u8]> {
    if source.kind == List {
        let list = source.section(ELEMENTS);
        from.walk(list.range(from.window(0..list.len(), skip, count))).map(|pair| pair.key).collect()
    } else if source.kind == SortedSet {
        let ranks = from.window(0..Dict::of(source).len(), skip, count);
        from.walk(Ranking::of(source).range(ranks)).map(|(_, member)| member).collect()
    } else {
        Dict::of(source).iter().skip(skip).take(count).map(|pair| pair.key).collect()
    }
}

#[derive(PartialEq, PartialOrd)]
enum Weight<'a> {
    Text(Found<'a>),
    /// The element breaks a tie.
    Number(f64, &'a [u8]),
}

fn sorted<'a>(
    tx: &mut dyn Transaction,
    source: CollectionRef<'a>,
    options: &Options<'_>,
) -> Result<Vec<&'a [u8]>, ErrorText> {
    let elements = elements(source, End::Front, 0, usize::MAX);
    let mut rows = Vec::with_capacity(elements.len());
    for (value, element) in lookup_all(tx, &[options.by.unwrap_or(b"#")], &elements)?.into_iter().zip(elements) {
        let weight = if options.alpha {
            Weight::Text(value)
        } else {
            let Some((number, true)) = double::parse_lenient(&value.unwrap_or_default()) else {
                return Err(NOT_A_SCORE.into());
            };
            Weight::Number(number, element)
        };
        rows.push((weight, element));
    }
    rows.sort_by(|(a, _), (b, _)| {
        let order = a.partial_cmp(b).unwrap_or(Ordering::Equal);
        options.from.select([order, order.reverse()])
    });
    Ok(rows.into_iter().skip(options.skip).take(options.count).map(|(_, element)| element).collect())
}

fn sort(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let mut options = Options::parse(args)?;
    let snapshot = tx.on(args[1], |tx| {
        let kind = tx.get(Access::Update).and_then(|stored| stored.kind).filter(|kind| matches!(kind, Set | SortedSet));
        Ok(tx.read(kind.unwrap_or(List), Access::Read)?.to_collection())
    })?;
    let source = snapshot.view();

    if !options.sorts && source.kind == Set && (options.store.is_some() || args.ends_with(&[SCRIPTED])) {
        // A set has no order of its own, so Redis sorts it to make stored lists and scripts deterministic.
        options.sorts = true;
        options.alpha = true;
    }

    let selected = if options.sorts {
        sorted(tx, source, &options)?
    } else {
        elements(source, options.from, options.skip, options.count)
    };
    let values = lookup_all(tx, &options.get, &selected)?;

    if options.store.is_none() {
        out.array(values.len());
        for value in &values {
            out.bulk_or_null(value.as_deref());
        }
        return Ok(());
    }

    out.int(values.len());
    let mut list = Collection::new(List);
    for value in values {
        list.edit(None).push(ELEMENTS, &value.unwrap_or_default(), b"");
    }
    store_result(tx, &list, Classes::LIST, "sortstore")
}
