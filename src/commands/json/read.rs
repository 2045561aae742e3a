//! The JSON commands that only read.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::{NO_KEY, NO_PATH, NOT_A_STRING, NOT_AN_ARRAY, document};
use crate::base::limits::VALUE_BYTES_MAX;
use crate::commands::elements::check_reply_size;
use crate::commands::store::{Access, Transaction, is_wrong_type};
use crate::commands::{Context, ErrorText, Parsed, answer, integer, is, wrong_arity};
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::double;
use crate::types::json::document::{Document, Kind};
use crate::types::json::number::Number;
use crate::types::json::parse::parse;
use crate::types::json::select::{Match, Selector, WORK_BASE, clamp_index};
use crate::types::json::text::{self, Spacing};
use crate::types::json::{edit, path};

pub(super) const NEEDS_RESP3: &str = "ERR FORMAT argument is not supported on RESP2";
const NOT_AN_OBJECT: &str = "ERR Path does not exist or not an object";

/// How a value becomes a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    Text,
    /// The types of RESP3.
    Expanded,
    /// The same, but strings, arrays and objects are text.
    Scalars,
    /// The form of `JSON.RESP`.
    Tagged,
}

impl Style {
    /// `text` is the command's name for [`Self::Text`].
    pub(super) fn parse(name: &[u8], text: &[u8]) -> Result<Self, ErrorText> {
        match name {
            b"EXPAND" => Ok(Self::Expanded),
            b"EXPAND1" => Ok(Self::Scalars),
            _ if name == text => Ok(Self::Text),
            _ => Err("ERR wrong reply format".into()),
        }
    }
}

/// Replies with a value in stored form, or with null if that is empty.
pub(super) fn reply_with<'a>(
    document: Document<'a>,
    value: &'a [u8],
    style: Style,
    out: &mut ReplyWriter<'_>,
) -> Result<(), ErrorText> {
    match (Kind::of(value), style) {
        _ if value.is_empty() => out.null(),
        (_, Style::Text) | (Kind::String | Kind::Array | Kind::Object, Style::Scalars) => {
            out.bulk(&document.text(value))
        }
        (Kind::Null, _) => out.null(),
        (Kind::Boolean, Style::Tagged) => out.status(value),
        (Kind::Boolean, _) => out.boolean(value == b"true"),
        (Kind::String, _) => out.bulk(text::string(value).unwrap_or_default().as_bytes()),
        (Kind::Number, _) => match Number::of(value).ok_or(NO_PATH)? {
            Number::Integer(integer) => out.int(integer),
            Number::Float(float) => out.double(&double::format(float)),
        },
        (kind @ (Kind::Array | Kind::Object), _) => {
            let len = document.len(value);
            let is_object = kind == Kind::Object;
            match (style, is_object) {
                (Style::Tagged, _) => {
                    out.array(1 + if is_object { 2 * len } else { len });
                    out.status(if is_object { b"{" } else { b"[" });
                }
                (_, true) => out.map(len),
                (_, false) => out.array(len),
            }
            for member in document.members(value) {
                if let Some(name) = text::string(member.name) {
                    out.bulk(name.as_bytes());
                }
                reply_with(document, member.value, style, out)?;
            }
        }
    }
    check_size(out.bytes())
}

fn check_size(reply: &[u8]) -> Result<(), ErrorText> {
    check_reply_size(std::iter::once(reply.len()))
}

/// Like [`Selector::values`], for a command that ignores a path with a syntax error.
fn values_if_valid<'a>(selector: &mut Selector<'a>, path: &[u8]) -> Result<Option<Vec<Match<'a>>>, ErrorText> {
    path::parse(path).ok().map(|steps| selector.values(&steps)).transpose()
}

/// Appends the first value for a legacy path, and otherwise an array of all.
fn write_values<'a>(
    document: Document<'a>,
    values: &[Match<'a>],
    is_legacy: bool,
    json: &mut Vec<u8>,
) -> Result<(), ErrorText> {
    if is_legacy {
        document.write(values.first().ok_or(NO_PATH)?.value, json);
        return check_size(json);
    }
    json.push(b'[');
    for found in values {
        document.write(found.value, json);
        json.push(b',');
        check_size(json)?;
    }
    text::close(json, false);
    Ok(())
}

/// `JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [FORMAT format] [path...]`
pub(super) fn get(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let mut paths = smallvec::SmallVec::<[_; 4]>::new();
    let mut spacing = Spacing::default();
    let mut style = Style::Text;
    let mut rest = args[2..].iter().copied();
    while let Some(arg) = rest.next() {
        let mut value = || rest.next().ok_or_else(|| wrong_arity("json.get"));
        match arg {
            _ if is(arg, "format") && paths.is_empty() && !out.is_resp3() => return Err(NEEDS_RESP3.into()),
            _ if is(arg, "format") => style = Style::parse(value()?, b"STRING")?,
            _ if is(arg, "indent") => spacing.indent = value()?,
            _ if is(arg, "newline") => spacing.newline = value()?,
            _ if is(arg, "space") => spacing.space = value()?,
            _ if is(arg, "noescape") => {}
            _ => paths.push(arg),
        }
    }

    if paths.is_empty() {
        paths.push(&b"."[..]);
    }

    let Some(document) = document(tx, Access::Read)? else {
        out.null();
        return Ok(());
    };
    let mut selector = Selector::new(document);

    if style != Style::Text && out.is_resp3() {
        out.array(paths.len());
        for path in paths {
            let values = values_if_valid(&mut selector, path)?.unwrap_or_default();
            out.array(values.len());
            for found in values {
                reply_with(document, found.value, style, out)?;
            }
        }
        return Ok(());
    }

    let json = text_of(&mut selector, &paths)?;
    let indented = match spacing.apply(&json, VALUE_BYTES_MAX).ok_or("ERR the indented reply would exceed 512 MiB")? {
        Cow::Owned(indented) => Some(indented),
        Cow::Borrowed(_) => None,
    };
    out.bulk_owned(indented.unwrap_or(json));
    Ok(())
}

/// The JSON for one path, or an object with that for each of several.
fn text_of(selector: &mut Selector<'_>, paths: &[&[u8]]) -> Result<Vec<u8>, ErrorText> {
    let document = selector.document;
    let is_legacy = paths.iter().all(|path| path::is_legacy(path));
    let mut json = Vec::with_capacity(document.root().len() + 3);
    if let [path] = paths {
        return write_values(document, &selector.values(&path::parse(path)?)?, is_legacy, &mut json).map(|()| json);
    }
    let mut seen = BTreeSet::new();
    json.push(b'{');
    for path in paths.iter().filter(|path| seen.insert(**path)) {
        let Some(values) = values_if_valid(selector, path)? else { continue };
        text::put_string(&mut json, &String::from_utf8_lossy(path));
        json.push(b':');
        write_values(document, &values, is_legacy, &mut json)?;
        json.push(b',');
    }
    text::close(&mut json, true);
    Ok(json)
}

/// `JSON.MGET key... path`. A key of another type counts as absent.
pub(super) fn mget(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let keys = &args[1..args.len() - 1];
    let path = args[args.len() - 1];
    let steps = path::parse(path);
    let is_legacy = path::is_legacy(path);

    let mut base = WORK_BASE;
    out.array(keys.len());
    for key in keys {
        let mut json = Vec::new();
        tx.on(key, |tx| match (document(tx, Access::Read), &steps) {
            (Ok(Some(document)), Ok(steps)) => {
                let mut selector = Selector::with_base(document, base);
                let values = selector.values(steps)?;
                base = base.min(selector.work_left);
                if values.is_empty() && is_legacy {
                    Ok(())
                } else {
                    write_values(document, &values, is_legacy, &mut json)
                }
            }
            (Err(error), _) if !is_wrong_type(&error) => Err(error),
            _ => Ok(()),
        })?;

        out.bulk_or_null(Some(&json[..]).filter(|json| !json.is_empty()));
        check_size(out.bytes())?;
    }
    Ok(())
}

/// How a command answers if there is nothing to describe. Each field is an error, or `None` for a null reply.
#[derive(Clone, Copy)]
struct Query {
    /// The key is absent, for a legacy path and for a JSONPath.
    no_key: [Option<&'static str>; 2],
    /// A legacy path selects nothing.
    no_value: Option<&'static str>,
    /// The kind that the command needs, and the error if a legacy path selects another.
    kind: Option<(Kind, &'static str)>,
}

/// Replies for one value.
type Describe<'a> = &'a dyn Fn(&mut Selector<'_>, &[u8], &mut ReplyWriter<'_>) -> Result<(), ErrorText>;

impl Query {
    const ANY: Self = Self { no_key: [None; 2], no_value: Some(NO_PATH), kind: None };

    fn of(kind: Kind, error: &'static str) -> Self {
        Self { no_key: [None, Some(NO_KEY)], kind: Some((kind, error)), ..Self::ANY }
    }

    /// `args` starts with the path, if there is one.
    fn run(
        self,
        tx: &mut dyn Transaction,
        args: &[&[u8]],
        out: &mut ReplyWriter<'_>,
        describe: Describe<'_>,
    ) -> Result<(), ErrorText> {
        let path = args.first().copied().unwrap_or(b".");
        let is_legacy = path::is_legacy(path);
        let fail = |error: Option<&'static str>, out: &mut ReplyWriter<'_>| {
            out.null();
            error.map_or(Ok(()), |error| Err(error.into()))
        };

        let Some(document) = document(tx, Access::Read)? else {
            return fail(self.no_key[usize::from(!is_legacy)], out);
        };
        let mut selector = Selector::new(document);
        let mut values = match path::parse(path) {
            Err(_) if is_legacy && self.no_value.is_none() => Vec::new(),
            steps => selector.values(&steps?)?,
        };

        match is_legacy {
            true if values.is_empty() => return fail(self.no_value, out),
            true => values.truncate(1),
            false => out.array(values.len()),
        }
        for found in values {
            selector.charge(found.value.len())?;
            match self.kind {
                Some((kind, error)) if kind != Kind::of(found.value) => fail(is_legacy.then_some(error), out)?,
                _ => describe(&mut selector, found.value, out)?,
            }
            check_size(out.bytes())?;
        }
        Ok(())
    }
}

pub(super) fn resp(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    Query::ANY
        .run(tx, &args[2..], out, &|selector, value, out| reply_with(selector.document, value, Style::Tagged, out))
}

pub(super) fn type_name(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    if out.is_resp3() {
        out.array(1);
    }
    Query { no_value: None, ..Query::ANY }.run(tx, &args[2..], out, &|_, value, out| {
        out.bulk(match Kind::of(value) {
            Kind::Null => b"null",
            Kind::Boolean => b"boolean",
            Kind::Number if value.contains(&b'.') || value.contains(&b'e') => b"number",
            Kind::Number => b"integer",
            Kind::String => b"string",
            Kind::Array => b"array",
            Kind::Object => b"object",
        });
        Ok(())
    })
}

fn reply_with_len(selector: &mut Selector<'_>, value: &[u8], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    out.int(text::string(value).map_or_else(|| selector.document.len(value), |content| content.len()));
    Ok(())
}

pub(super) fn string_len(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    Query::of(Kind::String, NOT_A_STRING).run(tx, &args[2..], out, &reply_with_len)
}

pub(super) fn array_len(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    Query::of(Kind::Array, NOT_AN_ARRAY).run(tx, &args[2..], out, &reply_with_len)
}

pub(super) fn object_len(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let kind = Some((Kind::Object, "WRONGTYPE wrong type of path value - expected object"));
    Query { no_key: [None, Some(NOT_AN_OBJECT)], no_value: None, kind }.run(tx, &args[2..], out, &reply_with_len)
}

pub(super) fn object_keys(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
) -> Result<(), ErrorText> {
    let query = Query { no_value: None, ..Query::of(Kind::Object, NOT_AN_OBJECT) };
    query.run(tx, &args[2..], out, &|selector, object, out| {
        out.array(selector.document.len(object));
        for member in selector.document.members(object) {
            out.bulk(text::string(member.name).unwrap_or_default().as_bytes());
        }
        Ok(())
    })
}

/// `JSON.ARRINDEX key path value [start [end]]`. An end of 0 is the end of the array.
pub(super) fn array_index(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
) -> Result<(), ErrorText> {
    let bound = |at: usize| args.get(at).map_or(Ok(0), |arg| integer(arg));
    let start = bound(4)?;
    let end = bound(5)?;
    if args.len() > 6 {
        return Err(wrong_arity("json.arrindex"));
    }

    let value = parse(args[3], None).map_err(|error| format!("ERR {}", error.trim_start_matches("ERR ")))?;
    let stored = edit::build(&value.text);
    let wanted = Document(stored.view());
    let kind = (Kind::Array, "WRONGTYPE wrong type of path value - expected array");

    Query { no_key: [Some(NO_PATH); 2], kind: Some(kind), ..Query::ANY }.run(
        tx,
        &args[2..],
        out,
        &|selector, array, out| {
            let document = selector.document;
            let len = selector.document.len(array);
            let start = clamp_index(start, len).min(len.saturating_sub(1));
            let end = if end == 0 { len } else { clamp_index(end, len) };
            for (position, element) in (start..end).zip(document.members_from(array, start)) {
                if selector.equals(element.value, wanted, wanted.root(), true)? {
                    out.int(position);
                    return Ok(());
                }
            }
            out.int(-1);
            Ok(())
        },
    )
}

/// `JSON.DEBUG MEMORY key [path]`. A value inside the document counts as its text.
pub(super) fn memory(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    if document(tx, Access::Update)?.is_none() {
        if args.get(3).is_none_or(|path| path::is_legacy(path)) {
            out.int(0)
        } else {
            out.array(0)
        }
        return Ok(());
    }
    Query::ANY.run(tx, &args[3..], out, &|selector, value, out| {
        let document = selector.document;
        let bytes = if value == document.root() { document.0.memory() } else { document.text(value).len() };
        out.int(bytes);
        selector.charge(bytes)
    })
}

pub(super) fn help(_: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    answer(Value::Array(["MEMORY <key> [path] - size in bytes", "HELP - this list"].map(Value::bulk).into()))
}
