//! Commands on sets, such as `SADD` and `SINTER`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::elements::{ScanOptions, check_inputs, check_reply_size, sample, sample_count, scan_cursor, scan_header};
use super::properties::{Class, Proof, Span};
use super::sequence::store_result;
use super::store::{Access, Transaction};
use super::{Command, ErrorText, SYNTAX, is};
use crate::base::notify::Classes;
use crate::base::number;
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::Collection;
use crate::types::collection::CollectionType::Set;
use crate::types::collection::dict::{self, Dict};
use crate::types::set::{INTSET_LEN_MAX, is_intset, members};

const FAST_READ: Class = Class("readonly fast", "@read @set @fast");
const SLOW_READ: Class = Class("readonly", "@read @set @slow");
const FAST_UPDATE: Class = Class("write fast", "@write @set @fast");

pub(super) const COMMANDS: &[Command] = &[
    Command::generic("sadd", -3, |tx, args, out| add(tx, &args[2..]).map(|added| out.int(added)))
        .about("set", "1.0.0", "O(N)", "Add members")
        .on_key(Class("write denyoom fast", "@write @set @fast"), "RW insert")
        .proof(Proof::Positive),
    Command::generic("srem", -3, |tx, args, out| remove(tx, &args[2..]).map(|removed| out.int(removed)))
        .about("set", "1.0.0", "O(N)", "Remove members")
        .on_key(FAST_UPDATE, "RW delete")
        .proof(Proof::Positive),
    Command::generic("smove", 4, smove)
        .about("set", "1.0.0", "O(1)", "Move a member to another set")
        .on_keys(FAST_UPDATE, 2, "RW access delete")
        .span(Span::MoveMember),
    Command::generic("spop", -2, spop)
        .about("set", "1.0.0", "O(N)", "Remove and return random members")
        .on_key(FAST_UPDATE, "RW access delete")
        .tips("nondeterministic_output"),
    Command::generic("scard", 2, scard).about("set", "1.0.0", "O(1)", "Count the members").on_key(FAST_READ, "RO"),
    Command::generic("sismember", 3, |tx, args, out| read(tx).map(|set| out.int(set.get(args[2]).is_some())))
        .about("set", "1.0.0", "O(1)", "Test whether a set has a member")
        .on_key(FAST_READ, "RO"),
    Command::generic("smismember", -3, smismember)
        .about("set", "6.2.0", "O(N)", "Test whether a set has each of several members")
        .on_key(FAST_READ, "RO access"),
    Command::generic("smembers", 2, smembers)
        .about("set", "1.0.0", "O(N)", "List the members")
        .on_key(SLOW_READ, "RO access")
        .tips("nondeterministic_output_order"),
    Command::generic("srandmember", -2, srandmember)
        .about("set", "1.0.0", "O(N)", "Select random members")
        .on_key(SLOW_READ, "RO access")
        .tips("nondeterministic_output"),
    Command::generic("sscan", -3, sscan)
        .about("set", "2.8.0", "O(1)", "List the members page by page")
        .on_key(SLOW_READ, "RO access")
        .tips("nondeterministic_output"),
    Command::generic("sinter", -2, |tx, args, out| combine(tx, args, out, intersection))
        .about("set", "1.0.0", "O(N*M)", "List the members that every set has")
        .on_keys(SLOW_READ, -1, "RO access")
        .tips("nondeterministic_output_order")
        .span(Span::Combine),
    Command::generic("sunion", -2, |tx, args, out| combine(tx, args, out, union))
        .about("set", "1.0.0", "O(N)", "List the members that any set has")
        .on_keys(SLOW_READ, -1, "RO access")
        .tips("nondeterministic_output_order")
        .span(Span::Combine),
    Command::generic("sdiff", -2, |tx, args, out| combine(tx, args, out, difference))
        .about("set", "1.0.0", "O(N)", "List the members that only the first set has")
        .on_keys(SLOW_READ, -1, "RO access")
        .tips("nondeterministic_output_order")
        .span(Span::Combine),
    Command::generic("sinterstore", -3, |tx, args, out| store(tx, args, out, intersection, "sinterstore"))
        .about("set", "1.0.0", "O(N*M)", "Store the members that every set has")
        .on_keys(Class("write denyoom", "@write @set @slow"), -1, "OW update")
        .span(Span::Combine),
    Command::generic("sunionstore", -3, |tx, args, out| store(tx, args, out, union, "sunionstore"))
        .about("set", "1.0.0", "O(N)", "Store the members that any set has")
        .on_keys(Class("write denyoom", "@write @set @slow"), -1, "OW update")
        .span(Span::Combine),
    Command::generic("sdiffstore", -3, |tx, args, out| store(tx, args, out, difference, "sdiffstore"))
        .about("set", "1.0.0", "O(N)", "Store the members that only the first set has")
        .on_keys(Class("write denyoom", "@write @set @slow"), -1, "OW update")
        .span(Span::Combine),
    Command::generic("sintercard", -3, sintercard)
        .about("set", "7.0.0", "O(N*M)", "Count the members that every set has")
        .flags("readonly movablekeys", "@read @set @slow")
        .find_keys(|args| Ok(sintercard_args(args)?.0.collect()))
        .span(Span::Combine),
];

/// Sorts the members if they are a small set of integers.
pub(super) fn in_reply_order(mut members: Vec<&[u8]>) -> Vec<&[u8]> {
    if is_intset(members.iter().copied()) {
        members.sort_by_cached_key(|member| number::integer(member));
    }
    members
}

fn write_set(out: &mut ReplyWriter<'_>, members: Vec<&[u8]>) {
    out.set(members.len());
    for member in in_reply_order(members) {
        out.bulk(member);
    }
}

fn read(tx: &mut dyn Transaction) -> Result<Dict<'_>, ErrorText> {
    tx.read(Set, Access::Read).map(Dict::of)
}

fn add(tx: &mut dyn Transaction, members: &[&[u8]]) -> Result<usize, ErrorText> {
    tx.update(Set, |set| {
        let added = members.iter().filter(|member| dict::put(set, member, &[])).count();
        if added > 0 {
            set.notify(Classes::SET, "sadd");
        }
        Ok(added)
    })
}

fn remove(tx: &mut dyn Transaction, members: &[&[u8]]) -> Result<usize, ErrorText> {
    tx.update(Set, |set| {
        let removed = members.iter().filter(|member| dict::delete(set, member)).count();
        if removed > 0 {
            set.notify(Classes::SET, "srem");
        }
        Ok(removed)
    })
}

/// `SMOVE source destination member`
fn smove(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let source = Dict::of(tx.read(Set, Access::Update)?);
    let is_member = source.get(args[3]).is_some();
    if source.len() > 0 {
        tx.on(args[2], |tx| tx.read(Set, Access::Update).map(|_| ()))?;
    }
    if is_member && args[1] != args[2] {
        remove(tx, &args[3..])?;
        tx.on(args[2], |tx| add(tx, &args[3..]))?;
    }
    out.int(is_member);
    Ok(())
}

/// `SPOP key [count]`
fn spop(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let count = match args[2..] {
        [] => 1,
        [count] => {
            number::integer(count).filter(|count| *count >= 0).ok_or("ERR value is out of range, must be positive")?
        }
        _ => return Err(SYNTAX.into()),
    };

    let rng = tx.rng();
    tx.update(Set, |editor| {
        let set = Dict::of(editor.view());
        let mut indices = sample(rng, count, set.len(), 0, Some)?;

        let mut popped = indices.iter().filter_map(|index| Some(set.at(*index)?.key));
        if args.len() == 2 {
            out.bulk_or_null(popped.next());
        } else if indices.len() == set.len() {
            write_set(out, members(set).collect());
        } else {
            out.set(indices.len());
            for member in popped {
                out.bulk(member);
            }
        }

        let section = if set.is_large { dict::LARGE } else { dict::SMALL };
        indices.sort_unstable();
        for run in indices.chunk_by(|a, b| a + 1 == *b).rev() {
            editor.remove(section, run[0]..run[0] + run.len());
        }
        if !indices.is_empty() {
            editor.notify(Classes::SET, "spop");
        }
        Ok(())
    })
}

fn scard(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    read(tx).map(|set| out.int(set.len()))
}

fn smismember(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let set = read(tx)?;
    out.array(args.len() - 2);
    for member in &args[2..] {
        out.int(set.get(member).is_some());
    }
    Ok(())
}

fn smembers(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    read(tx).map(|set| write_set(out, members(set).collect()))
}

/// `SRANDMEMBER key [count]`
fn srandmember(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let count = match args[2..] {
        [] => 1,
        [count] => sample_count(count)?,
        _ => return Err(SYNTAX.into()),
    };
    let rng = tx.rng();
    let set = read(tx)?;
    let mut selected = sample(rng, count, set.len(), 0, |index| Some(set.at(index)?.key))?;
    if args.len() == 2 {
        out.bulk_or_null(selected.pop());
        return Ok(());
    }
    check_reply_size(selected.iter().map(|member| member.len()))?;
    if count > 0 && selected.len() == set.len() {
        selected = in_reply_order(selected);
    }
    out.array(selected.len());
    for member in selected {
        out.bulk(member);
    }
    Ok(())
}

fn sscan(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let cursor = scan_cursor(args[2])?;
    let set = read(tx)?;
    // Redis ignores the options if the key is absent.
    let options = ScanOptions::parse(if set.len() == 0 { &[] } else { &args[3..] }, Set)?;
    let (pairs, next) = set.scan(cursor, if is_intset(members(set)) { INTSET_LEN_MAX } else { options.count });
    let mut page = in_reply_order(pairs.into_iter().map(|pair| pair.key).collect());
    page.retain(|member| options.matches(member));
    scan_header(out, next, page.len());
    for member in page {
        out.bulk(member);
    }
    Ok(())
}

/// The sets that a command combines. A key that is repeated in `others` appears once.
struct Operands {
    first: Collection,
    others: Vec<Collection>,
}

impl Operands {
    fn read(tx: &mut dyn Transaction, keys: &[&[u8]]) -> Result<Self, ErrorText> {
        let mut read = |key| tx.on(key, |tx| Ok(tx.read(Set, Access::Read)?.to_collection()));
        let first = read(keys[0])?;
        let mut others = BTreeMap::new();
        for key in &keys[1..] {
            others.insert(key, read(key)?);
        }
        Ok(Self { first, others: others.into_values().collect() })
    }

    fn all(&self) -> impl Iterator<Item = Dict<'_>> + Clone {
        std::iter::once(&self.first).chain(&self.others).map(|set| Dict::of(set.view()))
    }

    fn check_sizes(&self, is_intersection: bool) -> Result<(), ErrorText> {
        check_inputs(self.all().map(|set| set.len()), is_intersection)
    }

    fn members_of_all(&self) -> Result<impl Iterator<Item = &[u8]>, ErrorText> {
        self.check_sizes(true)?;
        let mut sets: Vec<_> = self.all().collect();
        sets.sort_by_key(|set| set.len());
        Ok(members(sets[0]).filter(move |member| sets[1..].iter().all(|set| set.get(member).is_some())))
    }
}

type Operation = fn(&Operands) -> Result<Vec<&[u8]>, ErrorText>;

fn intersection(sets: &Operands) -> Result<Vec<&[u8]>, ErrorText> {
    sets.members_of_all().map(Iterator::collect)
}

fn union(sets: &Operands) -> Result<Vec<&[u8]>, ErrorText> {
    sets.check_sizes(false)?;
    let mut seen = BTreeSet::new();
    Ok(sets.all().flat_map(members).filter(|member| seen.insert(*member)).collect())
}

fn difference(sets: &Operands) -> Result<Vec<&[u8]>, ErrorText> {
    // Merging the smaller sets and probing the larger ones bounds the work by the total number of members.
    let first = Dict::of(sets.first.view());
    check_inputs(sets.all().map(|set| set.len().min(first.len())), false)?;
    let (smaller, larger): (Vec<_>, Vec<_>) = sets.all().skip(1).partition(|set| set.len() < first.len());
    let excluded: BTreeSet<_> = smaller.into_iter().flat_map(members).collect();
    Ok(members(first)
        .filter(|member| !excluded.contains(member) && larger.iter().all(|set| set.get(member).is_none()))
        .collect())
}

fn combine(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    operation: Operation,
) -> Result<(), ErrorText> {
    operation(&Operands::read(tx, &args[1..])?).map(|members| write_set(out, members))
}

fn store(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    operation: Operation,
    event: &'static str,
) -> Result<(), ErrorText> {
    let sets = Operands::read(tx, &args[2..])?;
    let mut result = Collection::new(Set);
    let members = operation(&sets)?;
    for member in &members {
        dict::put(&mut result.edit(None), member, &[]);
    }
    store_result(tx, &result, Classes::SET, event)?;
    out.int(members.len());
    Ok(())
}

/// Parses `SINTERCARD count key... [LIMIT limit]` into the indices of the keys and the limit.
fn sintercard_args(args: &[&[u8]]) -> Result<(Range<usize>, usize), ErrorText> {
    let unsigned = |arg| usize::try_from(number::integer(arg)?).ok();
    let count = unsigned(args[1]).filter(|count| *count > 0).ok_or("ERR numkeys should be greater than 0")?;
    let options = args[2..].get(count..).ok_or("ERR Number of keys can't be greater than number of args")?;
    let mut limit = 0;
    for option in options.chunks(2) {
        limit = match *option {
            [name, value] if is(name, "limit") => unsigned(value).ok_or("ERR LIMIT can't be negative")?,
            _ => return Err(SYNTAX.into()),
        };
    }
    Ok((2..2 + count, if limit == 0 { usize::MAX } else { limit }))
}

fn sintercard(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (keys, limit) = sintercard_args(args)?;
    out.int(Operands::read(tx, &args[keys])?.members_of_all()?.take(limit).count());
    Ok(())
}
