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
pub(in crate::search) struct Function(&'static str, RangeInclusive<usize>, Body);

static FUNCTIONS: [Function; 28] = [
    Function("exists", 1..=1, |args| number(!args[0].is_absent())),
    Function("case", 3..=3, |args| Some(args[if args[0].is_true() { 1 } else { 2 }].clone())),
    Function("to_number", 1..=1, |args| number(args[0].to_number()?)),
    Function("to_str", 1..=1, |args| args[0].to_text().map(Datum::Text)),
    Function("abs", 1..=1, |args| number(args[0].to_number()?.abs())),
    Function("ceil", 1..=1, |args| number(args[0].to_number()?.ceil())),
    Function("floor", 1..=1, |args| number(args[0].to_number()?.floor())),
    Function("exp", 1..=1, |args| number(args[0].to_number()?.exp())),
    Function("log", 1..=1, |args| number(args[0].to_number()?.ln())),
    Function("log2", 1..=1, |args| number(args[0].to_number()?.log2())),
    Function("sqrt", 1..=1, |args| number(args[0].to_number()?.sqrt())),
    Function("lower", 1..=1, |args| Some(Datum::Text(lowercase(&args[0].to_text()?).into()))),
    Function("upper", 1..=1, |args| {
        Some(Datum::Text(String::from_utf8_lossy(&args[0].to_text()?).to_uppercase().into()))
    }),
    Function("strlen", 1..=1, |args| number(args[0].to_text()?.len() as f64)),
    Function("startswith", 2..=2, |args| number(args[0].to_text()?.starts_with(&args[1].to_text()?))),
    Function("contains", 2..=2, |args| {
        number(memmem::find_iter(&args[0].to_text()?, &args[1].to_text()?).count() as f64)
    }),
    Function("substr", 3..=3, substring),
    Function("split", 1..=3, split),
    Function("format", 1..=64, format),
    Function("geodistance", 2..=4, distance),
    Function("minute", 1..=1, |args| rounded_down(&args[0], 60.0)),
    Function("hour", 1..=1, |args| rounded_down(&args[0], 3_600.0)),
    Function("day", 1..=1, |args| rounded_down(&args[0], 86_400.0)),
    Function("month", 1..=1, |args| {
        let start = DateTime::from(time(&args[0])?.date().first_of_month());
        number(TimeZone::UTC.to_timestamp(start).ok()?.as_second() as f64)
    }),
    Function("year", 1..=1, |args| number(time(&args[0])?.year())),
    Function("monthofyear", 1..=1, |args| number(time(&args[0])?.month() - 1)),
    Function("dayofmonth", 1..=1, |args| number(time(&args[0])?.day())),
    Function("dayofweek", 1..=1, |args| number(time(&args[0])?.weekday().to_sunday_zero_offset())),
];

impl Function {
    pub(super) fn find(name: &[u8], operands: usize) -> Result<&'static Self, ErrorText> {
        match FUNCTIONS.iter().find(|function| name.eq_ignore_ascii_case(function.0.as_bytes())) {
            Some(function) if function.1.contains(&operands) => Ok(function),
            Some(function) => Err(format!("Invalid arguments for function '{}'", function.0).into()),
            None => Err(format!("Unknown function name '{}'", shown(name)).into()),
        }
    }

    pub(super) fn call(&self, args: &[Datum], budget: &Budget<'_>) -> Result<Datum, ErrorText> {
        let bytes: usize = args.iter().map(Datum::bytes).sum();
        budget.spend(bytes / BYTES_PER_UNIT)?;
        // A list has an element for up to every second byte.
        budget.allow_bytes(if self.0 == "split" { bytes * size_of::<Datum>() / 2 } else { bytes })?;
        Ok((self.2)(args).unwrap_or(Datum::Null))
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
    let start = (if offset < 0.0 { offset + text.len() as f64 } else { offset } as usize).min(text.len());
    let rest = text.len() - start;
    let length = if length < 0.0 { rest as f64 + length + 1.0 } else { length } as usize;
    Some(Datum::Text(text.slice(start..start + length.min(rest))))
}

/// The further arguments are the characters to split at, and those to strip.
fn split(args: &[Datum]) -> Option<Datum> {
    let characters = |n: usize, default: &'static str| {
        let mut set = [false; 256];
        for byte in &args.get(n).map_or(Some(default.into()), Datum::to_text)? {
            set[usize::from(*byte)] = true;
        }
        Some(move |byte: &u8| set[usize::from(*byte)])
    };
    let text = args[0].to_text()?;
    let is_separator = characters(1, ",")?;
    let is_stripped = characters(2, " ")?;
    let strip = |part: &[u8]| {
        let start = part.iter().position(|it| !is_stripped(it))?;
        let last = part.iter().rposition(|it| !is_stripped(it))?;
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
        match if byte == b'%' { Some(bytes.next()?) } else { None } {
            None | Some(b'%') => text.push(byte),
            Some(b's') => text.extend(values.next()?.to_text().unwrap_or("(null)".into())),
            Some(_) => return None,
        }
    }
    Some(Datum::Text(text.into()))
}

/// Meters between two points, each as one text or as two numbers.
fn distance(mut args: &[Datum]) -> Option<Datum> {
    let mut point = || match args.split_off_first()? {
        Datum::Text(text) if let Some(point) = parse_point(text) => Some(point),
        longitude => Some(Point { longitude: longitude.to_number()?, latitude: args.split_off_first()?.to_number()? }),
    };
    number((point()?.meters_to(point()?) * 100.0).round() / 100.0)
}

fn rounded_down(seconds: &Datum, unit: f64) -> Option<Datum> {
    number((seconds.to_number()? / unit).floor() * unit)
}

fn time(seconds: &Datum) -> Option<DateTime> {
    Some(TimeZone::UTC.to_datetime(Timestamp::from_second(seconds.to_number()? as i64).ok()?))
}
