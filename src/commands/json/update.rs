//! The JSON commands that change values of one type, such as `JSON.NUMINCRBY` and `JSON.ARRPOP`.

use std::cell::Cell;
use std::cmp::Reverse;

use super::read::{self, Style};
use super::{NOT_A_STRING, NOT_AN_ARRAY, apply, check_room};
use crate::base::number;
use crate::commands::elements::check_reply_size;
use crate::commands::store::Transaction;
use crate::commands::{ErrorText, integer, is, wrong_arity};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::Editor;
use crate::types::json::document::{Document, Kind};
use crate::types::json::number::Number;
use crate::types::json::parse::{Parsed, parse};
use crate::types::json::select::{Selector, clamp_index};
use crate::types::json::text::{self, Member};
use crate::types::json::{edit, path};

/// What a command changes.
struct Update<'a> {
    event: &'static str,
    path: &'a [u8],
    kind: Kind,
    /// The error if a legacy path selects no value of that kind.
    missing: Option<&'static str>,
    /// The values that the command adds to each.
    added: &'a [Parsed],
    /// Whether it moves the elements of arrays. Redis then uses another order, which decides a legacy path's result.
    shifts: bool,
}

/// Changes the value at a location, and returns the result as JSON. An empty result stands for none.
type ChangeOne<'a> = &'a dyn Fn(&mut Editor<'_>, &[usize]) -> Result<Vec<u8>, ErrorText>;

impl<'a> Update<'a> {
    fn new(event: &'static str, path: &'a [u8], kind: Kind, missing: &'static str) -> Self {
        Self { event, path, kind, missing: path::is_legacy(path).then_some(missing), added: &[], shifts: false }
    }

    fn of_arrays(event: &'static str, path: &'a [u8]) -> Self {
        Self { shifts: true, ..Self::new(event, path, Kind::Array, NOT_AN_ARRAY) }
    }

    /// Returns a result for each selected value, or only the last one if `missing` is set.
    fn run(&self, tx: &mut dyn Transaction, change: ChangeOne<'_>) -> Result<Vec<Vec<u8>>, ErrorText> {
        let mut results = Vec::new();
        apply(tx, self.event, &mut |selector, editor| {
            let original = selector.document;
            let mut indices = Vec::new();
            let mut locations = Vec::new();
            for (n, location) in selector.locations(&path::parse(self.path)?)?.into_iter().enumerate() {
                results.push(Vec::new());
                if Kind::of(edit::value_at(original, &location)) == self.kind {
                    indices.push(n);
                    locations.push(location);
                }
            }
            check_room(selector, &locations, usize::from(self.kind == Kind::Array), self.added)?;

            // A change can move only the values inside it.
            let mut order = Vec::from_iter(0..locations.len());
            order.sort_by_key(|n| Reverse(locations[*n].len()));
            for n in order {
                selector.charge(current(editor, &locations[n]).len())?;
                results[indices[n]] = change(editor, &locations[n])?;
            }

            if let Some(missing) = self.missing {
                let last =
                    (0..locations.len()).max_by_key(|n| self.shifts.then(|| redis_order(original, &locations[*n])));
                results = vec![results.swap_remove(indices[last.ok_or(missing)?])];
            }
            Ok(self.missing.is_some() || results.iter().any(|result| !result.is_empty()))
        })?;
        Ok(results)
    }

    /// Replies with the result, or an array of them.
    fn reply(&self, results: &[Vec<u8>], style: Style, out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
        if self.missing.is_none() {
            out.array(results.len());
        }
        for result in results {
            read::reply_with(Document::default(), result, style, out)?;
        }
        Ok(())
    }

    /// Runs a change whose result is a length.
    fn run_and_reply(
        &self,
        tx: &mut dyn Transaction,
        out: &mut ReplyWriter<'_>,
        change: ChangeOne<'_>,
    ) -> Result<(), ErrorText> {
        self.reply(&self.run(tx, change)?, Style::Expanded, out)
    }
}

/// Redis changes arrays in the order of this key, and answers a legacy path with the last result.
fn redis_order<'a>(document: Document<'a>, location: &[usize]) -> Vec<(u8, &'a [u8], Reverse<usize>)> {
    let mut key = Vec::new();
    let mut value = document.root();
    for position in location {
        let Some(member) = document.members_from(value, *position).next() else { break };
        let name = member.name.strip_suffix(b"\"").unwrap_or_default();
        key.push((u8::from(name.is_empty()), name, Reverse(*position)));
        value = member.value;
    }
    key.push((2, &[], Reverse(0)));
    key
}

fn current<'a>(editor: &'a Editor<'_>, location: &[usize]) -> &'a [u8] {
    edit::value_at(Document(editor.view()), location)
}

fn current_len(editor: &Editor<'_>, location: &[usize]) -> usize {
    Document(editor.view()).len(current(editor, location))
}

fn to_text(count: usize) -> Vec<u8> {
    itoa::Buffer::new().format(count).into()
}

/// `JSON.NUMINCRBY`, `JSON.NUMMULTBY` and `JSON.NUMPOWBY`, each with `key path number`.
pub(super) fn calculate(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    type Operation = (&'static str, fn(i64, i64) -> Option<i64>, fn(f64, f64) -> f64);
    let (event, on_integers, on_floats): Operation = match args[0] {
        name if is(name, "json.numincrby") => ("json.numincrby", i64::checked_add, |a, b| a + b),
        name if is(name, "json.nummultby") => ("json.nummultby", i64::checked_mul, |a, b| a * b),
        _ => ("json.numpowby", |a, b| a.checked_pow(b.try_into().ok()?), f64::powf),
    };

    // The error texts are those of Redis.
    let operand = parse(args[3], None).and_then(|value| Ok(Number::of(&value.text).ok_or("bad input number")?));
    let mut update = Update::new(event, args[2], Kind::Number, "ERR Path does not exist or does not contains a number");
    update.missing.take_if(|_| out.is_resp3());

    let results = update.run(tx, &|editor, location| {
        let result = match (Number::of(current(editor, location)).ok_or(super::NO_PATH)?, operand.clone()?) {
            (Number::Integer(a), Number::Integer(b)) => {
                Number::Integer(on_integers(a, b).ok_or("ERR numeric overflow")?)
            }
            (a, b) => {
                let result = Some(on_floats(a.to_float(), b.to_float())).filter(|result| result.is_finite());
                Number::Float(result.ok_or("ERR result is not a number")?)
            }
        };

        let mut text = Vec::new();
        result.write(&mut text);
        edit::replace(editor, location, &text);
        Ok(text)
    })?;

    if out.is_resp3() || update.missing.is_some() {
        return update.reply(&results, if out.is_resp3() { Style::Expanded } else { Style::Text }, out);
    }
    let elements = results.iter().map(|text| Member { name: b"", value: if text.is_empty() { b"null" } else { text } });
    out.bulk(&text::join(&elements.collect::<Vec<_>>(), false));
    Ok(())
}

/// `JSON.TOGGLE key path`
pub(super) fn toggle(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let update = Update::new("json.toggle", args[2], Kind::Boolean, "ERR Path does not exist or not a bool");
    let is_legacy = update.missing.is_some();
    let results = update.run(tx, &|editor, location| {
        let truth = current(editor, location) != b"true";
        let text = truth.to_string().into_bytes();
        edit::replace(editor, location, &text);
        Ok(if is_legacy { text } else { to_text(truth.into()) })
    })?;
    update.reply(&results, if is_legacy { Style::Text } else { Style::Expanded }, out)
}

/// `JSON.STRAPPEND key [path] string`
pub(super) fn append_string(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
) -> Result<(), ErrorText> {
    let (path, json) = if args.len() > 3 { (args[2], args[3]) } else { (&b"."[..], args[2]) };
    // Redis reports a bad argument only if there is a string to append it to.
    let suffix = parse(json, None);
    let update = Update::new("json.strappend", path, Kind::String, "ERR Path does not exist or not a string");
    let added = suffix.as_ref().map_or(&[][..], std::slice::from_ref);
    Update { added, ..update }.run_and_reply(tx, out, &|editor, location| {
        let rest = suffix.as_ref().map_err(String::clone)?.text.strip_prefix(b"\"").ok_or(NOT_A_STRING)?;
        let text = [current(editor, location).strip_suffix(b"\"").unwrap_or_default(), rest].concat();
        edit::replace(editor, location, &text);
        Ok(to_text(text::string(&text).map_or(0, |content| content.len())))
    })
}

/// `JSON.ARRAPPEND key path value...` and `JSON.ARRINSERT key path index value...`
pub(super) fn insert(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let index = is(args[0], "json.arrinsert").then(|| integer(args[3])).transpose()?;
    let event = if index.is_some() { "json.arrinsert" } else { "json.arrappend" };
    let mut added = Vec::new();
    for json in &args[3 + usize::from(index.is_some())..] {
        added.push(parse(json, None)?);
    }
    if added.is_empty() {
        return Err(wrong_arity(event));
    }
    let elements: Vec<_> = added.iter().map(|value| Member { name: b"", value: &value.text }).collect();
    let update = Update { added: &added, shifts: index.is_some(), ..Update::of_arrays(event, args[2]) };
    update.run_and_reply(tx, out, &|editor, location| {
        let len = current_len(editor, location);
        if index.is_some_and(|index| index.unsigned_abs() > len as u64) {
            return Err("ERR index out of bounds".into());
        }
        let position = index.map_or(len, |index| clamp_index(index, len));
        edit::splice(editor, location, position..position, &elements);
        Ok(to_text(len + elements.len()))
    })
}

/// `JSON.ARRPOP key [FORMAT format] [path [index]]`
pub(super) fn pop(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (style, rest) = match &args[2..] {
        [option, name, rest @ ..] if is(option, "format") => (Style::parse(name, b"STRINGS")?, rest),
        rest => (Style::Text, rest),
    };

    let update = Update::of_arrays("json.arrpop", rest.first().unwrap_or(&&b"."[..]));
    if rest.len() < args.len() - 2 && !out.is_resp3() {
        return Err(read::NEEDS_RESP3.into());
    } else if style != Style::Text && update.missing.is_some() {
        return Err("Legacy paths are supported only with FORMAT STRINGS".into());
    }

    let index = rest.get(1).and_then(|index| number::integer(index)).unwrap_or(-1);
    let reply_bytes = Cell::new(0);
    let results = update.run(tx, &|editor, location| {
        let document = Document(editor.view());
        let array = current(editor, location);
        let len = document.len(array);
        let position = clamp_index(index, len).min(len.saturating_sub(1));
        let Some(element) = document.members_from(array, position).next() else { return Ok(Vec::new()) };
        let text = document.text(element.value);

        // The reply must not fail after the change. An expanded value is under three times as long as its text.
        reply_bytes.set(reply_bytes.get() + 16 + text.len() * if style == Style::Text { 1 } else { 3 });
        check_reply_size(std::iter::once(reply_bytes.get()))?;
        edit::splice(editor, location, position..position + 1, &[]);
        Ok(text)
    })?;
    update.reply(&results, style, out)
}

/// `JSON.ARRTRIM key path start stop`
pub(super) fn trim(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let start = integer(args[3])?;
    let stop = integer(args[4])?;
    Update::of_arrays("json.arrtrim", args[2]).run_and_reply(tx, out, &|editor, location| {
        let len = current_len(editor, location);
        let end = (clamp_index(stop, len) + 1).min(len);
        let start = clamp_index(start, len).min(end);
        edit::splice(editor, location, end..len, &[]);
        edit::splice(editor, location, 0..start, &[]);
        Ok(to_text(end - start))
    })
}

/// `JSON.CLEAR key [path]`
pub(super) fn clear(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    const EVENT: &str = "json.clear";
    if args.len() > 3 {
        return Err(wrong_arity(EVENT));
    }

    let cleared = |value: &[u8]| match Kind::of(value) {
        Kind::Array => Some(&b"[]"[..]).filter(|empty| value != *empty),
        Kind::Object => Some(&b"{}"[..]).filter(|empty| value != *empty),
        _ => Number::of(value).filter(|number| number.to_float() != 0.0).map(|_| &b"0"[..]),
    };

    let mut clear_all = |selector: &mut Selector<'_>, editor: &mut Editor<'_>| {
        let original = selector.document;
        let mut locations = selector.locations(&path::parse(args.get(2).unwrap_or(&&b"$"[..]))?)?;
        locations.retain(|location| cleared(edit::value_at(original, location)).is_some());
        out.int(locations.len());

        locations.sort_unstable();
        for location in locations.iter().rev() {
            if let Some(text) = cleared(current(editor, location)) {
                edit::replace(editor, location, text);
            }
        }
        Ok(!locations.is_empty())
    };

    apply(tx, EVENT, &mut clear_all).map(drop)
}
