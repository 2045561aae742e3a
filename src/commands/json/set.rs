//! The JSON commands that set, merge and delete values of any type.

use std::collections::BTreeMap;

use super::{apply, check_growth, check_room, document};
use crate::base::notify::Classes;
use crate::base::op::When;
use crate::commands::store::{Access, Transaction};
use crate::commands::{Command, ErrorText, SYNTAX, is, wrong_arity};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::{Collection, Editor};
use crate::types::json::document::{Document, Kind};
use crate::types::json::edit;
use crate::types::json::number::Precision;
use crate::types::json::parse::{Parsed, parse};
use crate::types::json::path::{self, Step};
use crate::types::json::select::{Selector, WORK_BASE};
use crate::types::json::text::Member;

pub(super) const MSET: &str = "json.mset";
/// `key path value...`, all of one key: fails if `JSON.MSET` would, but changes nothing.
pub(crate) const CHECK: Command = Command::generic("trellis.json.check", -4, |tx, args, out| {
    out.ok();
    check(tx, args[1..].as_chunks().0, WORK_BASE).map(drop)
});
const NOT_AT_ROOT: &str = "ERR new objects must be created at the root";
/// The text is that of Redis.
const NOT_ONE_MEMBER: &str = "Err wrong static path";
/// The work of merging a byte of a patch at each location after the first.
const MERGE_WORK: usize = 64;
/// Merging a member walks down from the root several times. This is the work of each level beyond the first few.
const MERGE_LEVEL_WORK: usize = 512;
const MERGE_LEVELS_FREE: usize = 8;

/// A key, a path and a value.
type Triple<'a> = [&'a [u8]; 3];

/// `JSON.SET key path value [NX|XX] [FORMAT JSON] [FPHA type]`
pub(super) fn set(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let mut when = When::Always;
    let mut precision = None;
    let mut options = args[4..].iter();
    while let Some(option) = options.next() {
        match option {
            _ if is(option, "nx") && when == When::Always => when = When::Absent,
            _ if is(option, "xx") && when == When::Always => when = When::Present,
            _ if is(option, "format") => check_format(options.next().ok_or_else(|| wrong_arity("json.set"))?)?,
            _ if is(option, "fpha") => {
                precision = Some(parse_precision(options.next().ok_or_else(|| wrong_arity("json.set"))?)?);
            }
            _ => return Err(SYNTAX.into()),
        }
    }
    reply(set_value(tx, args[2], &parse(args[3], precision)?, when, "json.set")?, out);
    Ok(())
}

fn reply(is_changed: bool, out: &mut ReplyWriter<'_>) {
    if is_changed { out.ok() } else { out.null() }
}

fn check_format(name: &[u8]) -> Result<(), ErrorText> {
    match name {
        b"JSON" | b"STRING" => Ok(()),
        b"BSON" => Err("ERR BSON is not supported; send JSON".into()),
        _ => Err("ERR wrong format".into()),
    }
}

fn parse_precision(name: &[u8]) -> Result<Precision, ErrorText> {
    let all = [
        ("fp16", Precision::Half),
        ("bf16", Precision::Brain),
        ("fp32", Precision::Single),
        ("fp64", Precision::Double),
    ];
    Ok(all.into_iter().find(|(known, _)| is(name, known)).ok_or("ERR invalid FPHA type")?.1)
}

/// Returns false if the condition does not hold, or the path selects nothing.
fn set_value(
    tx: &mut dyn Transaction,
    path: &[u8],
    value: &Parsed,
    when: When,
    event: &'static str,
) -> Result<bool, ErrorText> {
    let exists = document(tx, Access::Update)?.is_some();
    match (exists, when, path::is_root(path)) {
        (false, When::Present, _) | (true, When::Absent, true) => Ok(false),
        (false, _, false) => Err(NOT_AT_ROOT.into()),
        (true, _, false) => apply(tx, event, &mut |selector, editor| set_inside(selector, editor, path, value, when)),
        (_, _, true) => {
            let expires_at = tx.get(Access::Update).and_then(|stored| stored.metadata.expires_at);
            tx.put_collection(&edit::build(&value.text), expires_at)?;
            tx.notify(Classes::MODULE, event);
            Ok(true)
        }
    }
}

/// Replaces the values at a path, or else adds a member.
fn set_inside(
    selector: &mut Selector<'_>,
    editor: &mut Editor<'_>,
    path: &[u8],
    value: &Parsed,
    when: When,
) -> Result<bool, ErrorText> {
    let steps = path::parse(path)?;
    let locations = outermost(selector.locations(&steps)?);
    if locations.is_empty() || when == When::Absent {
        return Ok(when != When::Present && add_member(selector, editor, &steps, value)?);
    }
    check_room(selector, &locations, 0, std::slice::from_ref(value))?;
    for location in &locations {
        edit::replace(editor, location, &value.text);
    }
    Ok(true)
}

/// Drops the locations that repeat another or lie inside it. The later ones come first, so that each stays valid.
fn outermost(mut locations: Vec<Vec<usize>>) -> Vec<Vec<usize>> {
    locations.sort_unstable();
    locations.dedup_by(|inner, outer| inner.starts_with(outer));
    locations.reverse();
    locations
}

/// Adds the member that a path names, unless it exists or its object does not.
fn add_member(
    selector: &mut Selector<'_>,
    editor: &mut Editor<'_>,
    steps: &[Step],
    value: &Parsed,
) -> Result<bool, ErrorText> {
    let is_single = |step: &Step| match step {
        Step::Names(names) => names.len() == 1,
        Step::Indices(indices) => indices.len() == 1,
        _ => false,
    };

    let original = selector.document;
    let (name, parents) = match steps.split_last() {
        _ if !steps.iter().all(is_single) => return Err(NOT_ONE_MEMBER.into()),
        Some((Step::Names(names), parents)) => (&names[0], selector.locations(parents)?),
        _ if selector.values(steps)?.is_empty() => return Err("ERR array index out of range".into()),
        _ => return Ok(false),
    };

    let Some(parent) = parents.first() else { return Ok(false) };
    let object = edit::value_at(original, parent);
    if Kind::of(object) != Kind::Object || original.find(object, name).is_some() {
        return Ok(false);
    }

    check_room(selector, &parents, 1, std::slice::from_ref(value))?;
    edit::append(editor, parent, &[Member { name, value: &value.text }]);
    Ok(true)
}

/// The arguments of a `JSON.MSET`, by key.
pub(crate) fn triples_by_key<'a>(args: &[&'a [u8]]) -> Result<BTreeMap<&'a [u8], Vec<Triple<'a>>>, ErrorText> {
    let (triples, []) = args[1..].as_chunks::<3>() else { return Err(wrong_arity(MSET)) };
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for triple in triples {
        by_key.entry(triple[0]).or_default().push(*triple);
    }
    Ok(by_key)
}

/// Sets the values in a copy of the document. Returns what is left of the base of the budget.
fn check(tx: &mut dyn Transaction, triples: &[Triple<'_>], mut base: usize) -> Result<usize, ErrorText> {
    let mut copy = document(tx, Access::Update)?.map(|document| document.0.to_collection());
    let old_bytes = copy.as_ref().map_or(0, Collection::memory);
    for [_, path, json] in triples {
        let value = parse(json, None)?;
        if path::is_root(path) {
            copy = Some(edit::build(&value.text));
        } else {
            let copy = copy.as_mut().ok_or(NOT_AT_ROOT)?;
            let original = copy.clone();
            let mut selector = Selector::with_base(Document(original.view()), base);
            selector.spare_bytes = tx.spare_bytes();
            set_inside(&mut selector, &mut copy.edit(None), path, &value, When::Always)?;
            base = base.min(selector.work_left);
            check_growth(tx, old_bytes, copy.memory())?;
        }
    }
    Ok(base)
}

/// Can run out of memory after some of the keys, so the store must be able to undo it.
pub(super) fn mset(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let mut base = WORK_BASE;
    for (key, triples) in triples_by_key(args)? {
        base = tx.on(key, |tx| check(tx, &triples, base))?;
    }
    for [key, path, json] in args[1..].as_chunks().0 {
        tx.on(key, |tx| set_value(tx, path, &parse(json, None)?, When::Always, MSET))?;
    }
    out.ok();
    Ok(())
}

/// The levels beyond [`MERGE_LEVELS_FREE`] of all members of a patch that is merged at this depth.
fn deep_levels<'a>(patch: Document<'a>, value: &'a [u8], depth: usize) -> usize {
    if Kind::of(value) != Kind::Object {
        return 0;
    }
    let own = depth.saturating_sub(MERGE_LEVELS_FREE);
    patch.members(value).map(|member| own + deep_levels(patch, member.value, depth + 1)).sum()
}

/// `JSON.MERGE key path patch [FORMAT JSON]`. As in Redis, a value that is new keeps the nulls of the patch.
pub(super) fn merge(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    const EVENT: &str = "json.merge";
    for option in args[4..].chunks(2) {
        Some(option[0]).filter(|name| is(name, "format")).ok_or(SYNTAX)?;
        check_format(option.get(1).ok_or_else(|| wrong_arity(EVENT))?)?;
    }
    let value = parse(args[3], None)?;

    let mut merge_all = |selector: &mut Selector<'_>, editor: &mut Editor<'_>| {
        let steps = path::parse(args[2])?;
        let mut locations = selector.locations(&steps)?;
        if locations.is_empty() {
            return add_member(selector, editor, &steps, &value);
        }

        locations.sort_unstable();
        locations.dedup();
        check_room(selector, &locations, 0, std::slice::from_ref(&value))?;
        selector.charge(MERGE_WORK * value.text.len() * (locations.len() - 1))?;

        let stored = edit::build(&value.text);
        let patch = Document(stored.view());
        for location in &locations {
            selector.charge(MERGE_LEVEL_WORK * deep_levels(patch, patch.root(), location.len()))?;
        }
        for location in locations.iter_mut().rev() {
            edit::merge(editor, location, patch, patch.root());
        }
        Ok(true)
    };

    let is_merged = match document(tx, Access::Update)? {
        Some(_) => apply(tx, EVENT, &mut merge_all)?,
        None => set_value(tx, args[2], &value, When::Always, EVENT)?,
    };
    reply(is_merged, out);
    Ok(())
}

/// `JSON.DEL key [path]`. As in Redis, it also deletes a document that it leaves empty.
pub(super) fn delete(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    const EVENT: &str = "json.del";
    let Some(original) = document(tx, Access::Update)? else {
        out.int(0);
        return Ok(());
    };
    let steps = path::parse(args.get(2).unwrap_or(&&b"$"[..]))?;
    let locations = outermost(Selector::new(original).locations(&steps)?);
    out.int(locations.len());
    let top_level = locations.iter().filter(|location| location.len() == 1).count();
    if steps.is_empty() || top_level > 0 && top_level == original.len(original.root()) {
        tx.delete();
        tx.notify(Classes::MODULE, EVENT);
        return Ok(());
    }
    let mut remove_all = |_: &mut Selector<'_>, editor: &mut Editor<'_>| {
        for (position, parent) in locations.iter().filter_map(|location| location.split_last()) {
            edit::splice(editor, parent, *position..position + 1, &[]);
        }
        Ok(!locations.is_empty())
    };
    apply(tx, EVENT, &mut remove_all).map(drop)
}
