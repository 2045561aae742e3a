//! The functions that expressions can call.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use memchr::memmem;

use crate::base::error::ErrorText;
use crate::search::args::shown;
use crate::search::datum::{Datum, parse_point};
use crate::search::limits::Budget;
use crate::search::text::lowercase;
use crate::types::geo::Point;

/// The bytes of its arguments for which a function takes one unit of work.
const BYTES_PER_UNIT: usize = 64;

/// `None` stands for arguments of the wrong type, and gives null.
type Body = fn(&[Datum]) -> Option<Datum>;

#[derive(Debug)]
pub(in crate::search) struct Function {
    name: &'static str,
    arity: RangeInclusive<usize>,
    body: Body,
}

const fn function(name: &'static str, arity: RangeInclusive<usize>, body: Body) -> Function {
    Function { name, arity, body }
}

static FUNCTIONS: [Function; 28] = [
    function("exists", 1..=1, |args| number(!args[0].is_absent())),
    function("case", 3..=3, |args| Some(args[if args[0].is_true() { 1 } else { 2 }].clone())),
    function("to_number", 1..=1, |args| number(args[0].to_number()?)),
    function("to_str", 1..=1, |args| args[0].to_text().map(Datum::Text)),
    function("abs", 1..=1, |args| number(args[0].to_number()?.abs())),
    function("ceil", 1..=1, |args| number(args[0].to_number()?.ceil())),
    function("floor", 1..=1, |args| number(args[0].to_number()?.floor())),
    function("exp", 1..=1, |args| number(args[0].to_number()?.exp())),
    function("log", 1..=1, |args| number(args[0].to_number()?.ln())),
    function("log2", 1..=1, |args| number(args[0].to_number()?.log2())),
    function("sqrt", 1..=1, |args| number(args[0].to_number()?.sqrt())),
    function("lower", 1..=1, |args| Some(Datum::Text(lowercase(&args[0].to_text()?).into()))),
    function("upper", 1..=1, |args| {
        Some(Datum::Text(String::from_utf8_lossy(&args[0].to_text()?).to_uppercase().into()))
    }),
    function("strlen", 1..=1, |args| number(args[0].to_text()?.len() as f64)),
    function("startswith", 2..=2, |args| number(args[0].to_text()?.starts_with(&args[1].to_text()?))),
    function("contains", 2..=2, |args| {
        number(memmem::find_iter(&args[0].to_text()?, &args[1].to_text()?).count() as f64)
    }),
    function("substr", 3..=3, substring),
    function("split", 1..=3, split),
    function("format", 1..=64, format),
    function("geodistance", 2..=4, distance),
    function("minute", 1..=1, |args| rounded_down(&args[0], 60.0)),
    function("hour", 1..=1, |args| rounded_down(&args[0], 3_600.0)),
    function("day", 1..=1, |args| rounded_down(&args[0], 86_400.0)),
    function("month", 1..=1, |args| {
        let start = DateTime::from(time(&args[0])?.date().first_of_month());
        number(TimeZone::UTC.to_timestamp(start).ok()?.as_second() as f64)
    }),
    function("year", 1..=1, |args| number(time(&args[0])?.year())),
    function("monthofyear", 1..=1, |args| number(time(&args[0])?.month() - 1)),
    function("dayofmonth", 1..=1, |args| number(time(&args[0])?.day())),
    function("dayofweek", 1..=1, |args| number(time(&args[0])?.weekday().to_sunday_zero_offset())),
];

impl Function {
    pub(super) fn find(name: &[u8], operands: usize) -> Result<&'static Self, ErrorText> {
        match FUNCTIONS.iter().find(|function| name.eq_ignore_ascii_case(function.name.as_bytes())) {
            Some(function) if function.arity.contains(&operands) => Ok(function),
            Some(function) => Err(format!("Invalid arguments for function '{}'", function.name).into()),
            None => Err(format!("Unknown function name '{}'", shown(name)).into()),
        }
    }

    pub(super) fn call(&self, args: &[Datum], budget: &Budget<'_>) -> Result<Datum, ErrorText> {
        let bytes: usize = args.iter().map(Datum::bytes).sum();
        budget.spend(bytes / BYTES_PER_UNIT)?;
        // A list has an element for up to every second byte.
        budget.allow_bytes(if self.name == "split" { bytes * size_of::<Datum>() / 2 } else { bytes })?;
        Ok((self.body)(args).unwrap_or(Datum::Null))
    }
}

fn number(value: impl Into<f64>) -> Option<Datum> {
    Some(Datum::Number(value.into()))
}

/// A negative offset counts from the end. A length of -1 is the rest.
fn substring(args: &[Datum]) -> Option<Datum> {
    let text = args[0].to_text()?;
    let offset = args[1].to_number()?;
    let length = args[2].to_number()?;

    // The casts turn a negative number into 0.
    let offset = if offset < 0.0 { offset + text.len() as f64 } else { offset };
    let start = (offset as usize).min(text.len());
    let rest = text.len() - start;
    let length = if length < 0.0 { rest as f64 + length + 1.0 } else { length };
    let end = start + (length as usize).min(rest);
    Some(Datum::Text(text.slice(start..end)))
}

/// The further arguments are the characters to split at, and those to strip.
fn split(args: &[Datum]) -> Option<Datum> {
    let characters = |position: usize, default: &'static str| {
        let members = args.get(position).map_or(Some(default.into()), Datum::to_text)?;
        let mut set = [false; 256];
        for byte in &members {
            set[usize::from(*byte)] = true;
        }
        Some(move |byte: &u8| set[usize::from(*byte)])
    };

    let text = args[0].to_text()?;
    let is_separator = characters(1, ",")?;
    let is_stripped = characters(2, " ")?;

    let strip = |part: &[u8]| {
        let start = part.iter().position(|byte| !is_stripped(byte))?;
        let last = part.iter().rposition(|byte| !is_stripped(byte))?;
        Some(Datum::Text(text.slice_ref(&part[start..=last])))
    };
    Some(Datum::List(text.split(is_separator).filter_map(strip).collect()))
}

/// Only `%s` and `%%`.
fn format(args: &[Datum]) -> Option<Datum> {
    let pattern = args[0].to_text()?;
    let mut values = args[1..].iter();

    let mut text = Vec::new();
    let mut bytes = pattern.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            text.push(byte);
            continue;
        }
        match bytes.next()? {
            b'%' => text.push(b'%'),
            b's' => text.extend(values.next()?.to_text().unwrap_or("(null)".into())),
            _ => return None,
        }
    }
    Some(Datum::Text(text.into()))
}

/// Meters between two points, each as one text or as two numbers.
fn distance(mut args: &[Datum]) -> Option<Datum> {
    let mut take_point = || match args.split_off_first()? {
        Datum::Text(text) if let Some(point) = parse_point(text) => Some(point),
        longitude => Some(Point { longitude: longitude.to_number()?, latitude: args.split_off_first()?.to_number()? }),
    };

    let from = take_point()?;
    let to = take_point()?;
    number((from.meters_to(to) * 100.0).round() / 100.0)
}

fn rounded_down(seconds: &Datum, unit: f64) -> Option<Datum> {
    number((seconds.to_number()? / unit).floor() * unit)
}

fn time(seconds: &Datum) -> Option<DateTime> {
    let timestamp = Timestamp::from_second(seconds.to_number()? as i64).ok()?;
    Some(TimeZone::UTC.to_datetime(timestamp))
}
