//! A value in a result: a loaded field, or what an expression or a reducer has computed.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::protocol::resp::value::Value;
use crate::types::double;
use crate::types::geo::Point;

/// Redis prints a fraction with this many significant digits.
const DIGITS: usize = 12;

/// This is a wire format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Datum {
    /// The document has no such field. Replies omit it.
    #[default]
    Missing,
    Null,
    Number(f64),
    Text(Bytes),
    List(Vec<Datum>),
}

/// The names and values of one result.
pub(super) type Fields = Vec<(Bytes, Datum)>;

pub(super) fn fields_bytes(fields: &Fields) -> usize {
    fields.iter().map(|(name, value)| size_of::<Bytes>() + name.len() + value.bytes()).sum()
}

impl Datum {
    pub(super) fn text(text: &[u8]) -> Self {
        Self::Text(Bytes::copy_from_slice(text))
    }

    pub(super) fn is_absent(&self) -> bool {
        matches!(self, Self::Missing | Self::Null)
    }

    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Missing | Self::Null => false,
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(list) => !list.is_empty(),
        }
    }

    pub(super) fn to_number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) => double::parse(text),
            _ => None,
        }
    }

    pub(super) fn to_text(&self) -> Option<Bytes> {
        match self {
            Self::Number(number) => Some(format_number(*number).into()),
            Self::Text(text) => Some(text.clone()),
            _ => None,
        }
    }

    /// The memory that it takes.
    pub(super) fn bytes(&self) -> usize {
        let heap_bytes = match self {
            Self::Text(text) => text.len(),
            Self::List(list) => list.iter().map(Self::bytes).sum(),
            _ => 0,
        };
        size_of::<Self>() + heap_bytes
    }

    /// The order of `SORTBY`, in which missing values come last in both directions.
    #[inline]
    pub(super) fn sort_order(&self, other: &Self, is_descending: bool) -> Ordering {
        match (matches!(self, Self::Missing), matches!(other, Self::Missing)) {
            (false, false) if is_descending => other.cmp(self),
            (false, false) => self.cmp(other),
            (is_missing, other_is_missing) => is_missing.cmp(&other_is_missing),
        }
    }

    pub(super) fn into_value(self) -> Value {
        match self {
            Self::Missing | Self::Null => Value::Null,
            Self::Number(number) => Value::Bulk(format_number(number).into()),
            Self::Text(text) => Value::Bulk(text),
            Self::List(list) => Value::Array(list.into_iter().map(Self::into_value).collect()),
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Self::Missing => 0,
            Self::Null => 1,
            Self::Number(_) => 2,
            Self::Text(_) => 3,
            Self::List(_) => 4,
        }
    }
}

impl Ord for Datum {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            // Adding zero turns -0 into 0.
            (Self::Number(a), Self::Number(b)) => (a + 0.0).total_cmp(&(b + 0.0)),
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::List(a), Self::List(b)) => a.cmp(b),
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl PartialOrd for Datum {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Datum {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Datum {}

/// Parses `longitude,latitude`.
pub(super) fn parse_point(text: &[u8]) -> Option<Point> {
    let separator = text.iter().position(|byte| b", ".contains(byte))?;
    let longitude = double::parse(&text[..separator])?;
    let latitude = double::parse(text[separator + 1..].trim_ascii())?;
    Some(Point { longitude, latitude }).filter(|point| point.is_valid())
}

/// An integer in full, and any other number as C's `%.12g`.
pub(super) fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }

    let scientific = format!("{number:.0$e}", DIGITS - 1);
    let parts = scientific.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>()));
    let Some((digits, Ok(exponent))) = parts else {
        // Infinity, or not a number.
        return scientific.to_ascii_lowercase();
    };

    if (-4..DIGITS as i32).contains(&exponent) {
        // Parsing the text again gives the rounded number, which prints without an exponent.
        scientific.parse().unwrap_or(number).to_string()
    } else {
        format!("{}e{exponent:+03}", digits.trim_end_matches('0').trim_end_matches('.'))
    }
}
