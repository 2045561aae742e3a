//! Reads JSON objects field by field. The errors of a derived parser would omit the field and quote its value.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::error::{Error, Result};
use super::input::Input;
use crate::config::secrets::BOM;

/// Maximum fields of one object.
const FIELDS_MAX: usize = 64;

/// Checks the syntax of a request body.
pub(super) fn parse_body(body: &[u8]) -> Result<&RawValue> {
    serde_json::from_slice(body.strip_prefix(BOM.as_bytes()).unwrap_or(body))
        .map_err(|error| Error::invalid("body", format!("must be JSON in UTF-8: {error}")))
}

/// The fields of an object that have not been read yet.
pub(super) struct Fields<'a> {
    /// The enclosing field, if the object is nested.
    parent: Option<&'static str>,
    unread: BTreeMap<String, &'a RawValue>,
}

impl<'a> Fields<'a> {
    pub(super) fn new(object: &'a RawValue, parent: Option<&'static str>) -> Result<Self> {
        let entries = object.deserialize_map(Entries).map_err(|_| {
            Error::invalid(parent.unwrap_or("body"), format!("must be an object with at most {FIELDS_MAX} fields"))
        })?;
        let mut fields = Self { parent, unread: BTreeMap::new() };
        for (name, value) in entries {
            if fields.unread.contains_key(&name) {
                return Err(Error::invalid(&fields.path(&name), "is given twice"));
            }
            fields.unread.insert(name, value);
        }
        Ok(fields)
    }

    fn path(&self, name: &str) -> String {
        self.parent.map_or_else(|| name.to_owned(), |parent| format!("{parent}.{name}"))
    }

    /// Takes a field's text as it was sent.
    pub(super) fn raw(&mut self, name: &str) -> Option<&'a RawValue> {
        self.unread.remove(name)
    }

    pub(super) fn take<T: Deserialize<'a>>(&mut self, name: &str) -> Input<T> {
        match self.raw(name).map(RawValue::get) {
            None => Input::Absent,
            Some("null") => Input::Null,
            Some(text) => serde_json::from_str(text).map_or(Input::Malformed, Input::Given),
        }
    }

    /// Takes a field and converts it. If that fails, the error says that the field must be `expected`.
    pub(super) fn read<T: Deserialize<'a>, U>(
        &mut self,
        name: &str,
        expected: &str,
        convert: impl FnOnce(T) -> Option<U>,
    ) -> Result<Option<U>> {
        self.take(name).and_then(convert).get(name, &expected)
    }

    /// Takes a field that may only repeat a name from the path.
    pub(super) fn same_as_path(&mut self, name: &str, expected: &str) -> Result<()> {
        self.read(name, "the same as in the path", |text: String| (text == expected).then_some(())).map(drop)
    }

    /// Takes a whole number in any notation, such as `5.0` or `1e3`.
    pub(super) fn integer(&mut self, name: &str) -> Input<u64> {
        self.take(name).and_then(|number: f64| Some(number as u64).filter(|n| *n as f64 == number))
    }

    /// Takes a nested object, which is empty if the field is absent.
    pub(super) fn object(&mut self, name: &'static str) -> Result<Self> {
        match self.read(name, "an object", Some)? {
            Some(object) => Self::new(object, Some(name)),
            None => Ok(Self { parent: Some(name), unread: BTreeMap::new() }),
        }
    }

    /// The first field that was not read.
    pub(super) fn unknown(&self) -> Option<String> {
        self.unread.keys().next().map(|name| self.path(name))
    }
}

/// Adds a warning to the description of a hook or keyspace whose prefix looks like a pattern.
pub(super) fn warn_about_pattern(mut description: serde_json::Value) -> serde_json::Value {
    if let Some((start, _)) = description["prefix"].as_str().and_then(|prefix| prefix.split_once('*')) {
        let start = start.escape_debug();
        description["warning"] = format!("`*` is not a wildcard in a prefix; you may want the prefix `{start}`").into();
    }
    description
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
pub(super) struct Elements(pub(super) usize);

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
