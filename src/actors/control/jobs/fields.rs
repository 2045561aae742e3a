//! Reads JSON objects field by field. The errors of a derived parser would omit the field and quote its value.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::error::{Error, Result};
use crate::config::quantity::{DURATION_SYNTAX, parse_duration};
use crate::config::secrets::BOM;
use crate::jobs::endpoint::check_name;

pub(crate) const HOUR_MS: u64 = 3_600_000;
pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;
/// Maximum fields of one object.
const FIELDS_MAX: usize = 64;

/// Checks the syntax of a request body.
pub(crate) fn parse_body(body: &[u8]) -> Result<&RawValue> {
    serde_json::from_slice(body.strip_prefix(BOM.as_bytes()).unwrap_or(body))
        .map_err(|error| Error::invalid("body", format!("must be JSON in UTF-8: {error}")))
}

/// The fields of an object that have not been read yet. The typed methods treat `null` as absent.
pub(crate) struct Fields<'a> {
    /// The enclosing field, if the object is nested.
    parent: Option<&'static str>,
    unread: BTreeMap<String, &'a RawValue>,
}

impl<'a> Fields<'a> {
    pub(crate) fn new(object: &'a RawValue, parent: Option<&'static str>) -> Result<Self> {
        let entries = object.deserialize_map(Entries).map_err(|_| {
            Error::invalid(parent.unwrap_or("body"), format!("must be an object with at most {FIELDS_MAX} fields"))
        })?;
        let mut fields = Self { parent, unread: BTreeMap::new() };
        for (name, value) in entries {
            if fields.unread.contains_key(&name) {
                return Err(fields.invalid(&name, "is given twice"));
            }
            fields.unread.insert(name, value);
        }
        Ok(fields)
    }

    fn invalid(&self, name: &str, reason: impl fmt::Display) -> Error {
        Error::invalid(&self.parent.map_or_else(|| name.to_owned(), |parent| format!("{parent}.{name}")), reason)
    }

    /// Takes a field's text as it was sent.
    pub(crate) fn raw(&mut self, name: &str) -> Option<&'a RawValue> {
        self.unread.remove(name)
    }

    /// Takes a field and converts it. If that fails, the error says that the field must be `expected`.
    pub(crate) fn read<T: Deserialize<'a>, U>(
        &mut self,
        name: &str,
        expected: impl fmt::Display,
        convert: impl FnOnce(T) -> Option<U>,
    ) -> Result<Option<U>> {
        let Some(raw) = self.raw(name).filter(|raw| raw.get() != "null") else { return Ok(None) };
        let value = serde_json::from_str(raw.get()).ok().and_then(convert);
        value.map(Some).ok_or_else(|| self.invalid(name, format!("must be {expected}")))
    }

    pub(crate) fn text(&mut self, name: &str, bytes_max: usize) -> Result<Option<String>> {
        let fits = |text: String| (text.len() <= bytes_max).then_some(text);
        self.read(name, format_args!("a string of at most {bytes_max} bytes"), fits)
    }

    /// Takes the ID of a job, route or hook.
    pub(crate) fn id(&mut self, name: &str) -> Result<Option<String>> {
        let id: Option<String> = self.read(name, "a string", Some)?;
        id.as_deref().map_or(Ok(()), check_name).map_err(|reason| self.invalid(name, reason))?;
        Ok(id)
    }

    /// Takes a field that may only repeat a name from the path.
    pub(crate) fn same_as_path(&mut self, name: &str, expected: &str) -> Result<()> {
        self.read(name, "the same as in the path", |text: String| (text == expected).then_some(())).map(drop)
    }

    /// Takes a whole number in any notation, such as `5.0` or `1e3`. `range` must end below 2^53.
    pub(crate) fn integer(&mut self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>> {
        let whole = |number: f64| Some(number as u64).filter(|n| *n as f64 == number && range.contains(n));
        self.read(name, format_args!("an integer from {} to {}", range.start(), range.end()), whole)
    }

    pub(crate) fn duration_ms(&mut self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>> {
        let (min, max) = (Millis(*range.start()), Millis(*range.end()));
        self.read(name, format_args!("a duration from \"{min}\" to \"{max}\": {DURATION_SYNTAX}"), |text: String| {
            parse_ms(&text).filter(|ms| range.contains(ms))
        })
    }

    /// Takes a nested object, which is empty if the field is absent.
    pub(crate) fn object(&mut self, name: &'static str) -> Result<Self> {
        match self.read(name, "an object", Some)? {
            Some(object) => Self::new(object, Some(name)),
            None => Ok(Self { parent: Some(name), unread: BTreeMap::new() }),
        }
    }

    /// Fails if a field was not read.
    pub(crate) fn finish(self) -> Result<()> {
        self.unread.keys().next().map_or(Ok(()), |name| Err(self.invalid(name, "unknown field")))
    }
}

pub(crate) fn required<T>(name: &str, value: Option<T>) -> Result<T> {
    value.ok_or_else(|| Error::invalid(name, "is required"))
}

/// Adds a warning to the description of a hook or keyspace whose prefix looks like a pattern.
pub(crate) fn warn_about_pattern(mut description: serde_json::Value) -> serde_json::Value {
    if let Some((start, _)) = description["prefix"].as_str().and_then(|prefix| prefix.split_once('*')) {
        let start = start.escape_debug();
        description["warning"] = format!("`*` is not a wildcard in a prefix; you may want the prefix `{start}`").into();
    }
    description
}

fn parse_ms(text: &str) -> Option<u64> {
    parse_duration(text)?.as_millis().try_into().ok()
}

/// Displays a duration in the largest unit that divides it.
pub(crate) struct Millis(pub(super) u64);

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [("d", DAY_MS), ("h", HOUR_MS), ("m", 60_000), ("s", 1_000)];
        match units.into_iter().find(|(_, ms)| self.0.is_multiple_of(*ms)) {
            _ if self.0 == 0 => f.write_str("0s"),
            Some((unit, ms)) => write!(f, "{}{unit}", self.0 / ms),
            None => write!(f, "{}ms", self.0),
        }
    }
}

/// Splits an object, and fails as soon as it has more than [`FIELDS_MAX`] fields.
struct Entries;

impl<'a> Visitor<'a> for Entries {
    type Value = Vec<(String, &'a RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> std::result::Result<Self::Value, A::Error> {
        collect_up_to(FIELDS_MAX, || map.next_entry())
    }
}

/// Splits an array, and fails as soon as it has more than this many elements.
pub(crate) struct Elements(pub(super) usize);

impl<'a> Visitor<'a> for Elements {
    type Value = Vec<&'a RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut array: A) -> std::result::Result<Self::Value, A::Error> {
        collect_up_to(self.0, || array.next_element())
    }
}

fn collect_up_to<T, E: de::Error>(
    max: usize,
    mut next: impl FnMut() -> std::result::Result<Option<T>, E>,
) -> std::result::Result<Vec<T>, E> {
    let mut items = Vec::new();
    while let Some(item) = next()? {
        if items.len() == max {
            return Err(E::custom("too many items"));
        }
        items.push(item);
    }
    Ok(items)
}
