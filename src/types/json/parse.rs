//! Converts a client's JSON to canonical text in one pass, without building a tree.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use xxhash_rust::xxh3::xxh3_64;

use super::number::{Number, Precision};
use super::text::{self, Member, Members};
use super::{DEPTH_MAX, TOO_DEEP};

/// A value as canonical text.
#[derive(Clone, Debug, Default)]
pub(crate) struct Parsed {
    pub(crate) text: Vec<u8>,
    /// The levels of arrays and objects.
    pub(crate) depth: usize,
}

/// Rounds the arrays of numbers to `precision`, if there is one. The error has Redis's wording.
pub(crate) fn parse(json: &[u8], precision: Option<Precision>) -> Result<Parsed, String> {
    let json = str::from_utf8(json).map_err(|error| format!("ERR JSON must be UTF-8: {error}"))?;
    let mut writer = Writer { out: Vec::with_capacity(json.len() + 1), precision, ..Writer::default() };
    let mut input = serde_json::Deserializer::from_str(json);
    input.disable_recursion_limit();
    writer.deserialize(&mut input).and_then(|()| input.end()).map_err(|error| error.to_string())?;
    Ok(Parsed { text: writer.out, depth: writer.deepest })
}

#[derive(Default)]
struct Writer {
    out: Vec<u8>,
    depth: usize,
    deepest: usize,
    /// The hashes of the names so far in the open objects.
    names: Vec<u64>,
    precision: Option<Precision>,
}

impl Writer {
    /// Returns where the container starts.
    fn open(&mut self, bracket: u8) -> Result<usize, &'static str> {
        self.depth += 1;
        self.deepest = self.deepest.max(self.depth);
        self.out.push(bracket);
        if self.depth > DEPTH_MAX { Err(TOO_DEEP) } else { Ok(self.out.len() - 1) }
    }

    fn close(&mut self, is_object: bool) {
        self.depth -= 1;
        text::close(&mut self.out, is_object);
    }

    /// A name that the last object repeats keeps its first place and gets its last value.
    fn remove_repeated_names(&mut self, start: usize) {
        let object = self.out.split_off(start);
        let mut members = Vec::<Member<'_>>::new();
        let mut places = BTreeMap::new();
        for member in Members::of(&object) {
            let place = *places.entry(member.name).or_insert(members.len());
            match members.get_mut(place) {
                Some(earlier) => *earlier = member,
                None => members.push(member),
            }
        }
        self.out.extend(text::join(&members, true));
    }

    /// Rounds the last array, if it has only numbers.
    fn round(&mut self, start: usize, precision: Precision) -> Result<(), &'static str> {
        let mut rounded = vec![b'['];
        for member in Members::of(&self.out[start..]) {
            let Some(number) = Number::of(member.value) else { return Ok(()) };
            let number = precision.shorten(number.to_float()).ok_or("ERR value out of range for the FPHA type")?;
            Number::Float(number).write(&mut rounded);
            rounded.push(b',');
        }
        text::close(&mut rounded, false);
        self.out.truncate(start);
        self.out.extend(rounded);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Writer {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Writer {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.out.extend_from_slice(b"null");
        Ok(())
    }

    fn visit_bool<E>(self, truth: bool) -> Result<(), E> {
        self.out.extend_from_slice(if truth { b"true" } else { b"false" });
        Ok(())
    }

    fn visit_u64<E>(self, integer: u64) -> Result<(), E> {
        self.out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
        Ok(())
    }

    fn visit_i64<E>(self, integer: i64) -> Result<(), E> {
        Number::Integer(integer).write(&mut self.out);
        Ok(())
    }

    fn visit_f64<E>(self, float: f64) -> Result<(), E> {
        Number::Float(float).write(&mut self.out);
        Ok(())
    }

    /// A borrowed string has no escapes, so it is already canonical.
    fn visit_borrowed_str<E>(self, content: &'de str) -> Result<(), E> {
        self.out.push(b'"');
        self.out.extend_from_slice(content.as_bytes());
        self.out.push(b'"');
        Ok(())
    }

    fn visit_str<E>(self, content: &str) -> Result<(), E> {
        text::put_string(&mut self.out, content);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        let start = self.open(b'[').map_err(de::Error::custom)?;
        while array.next_element_seed(&mut *self)?.is_some() {
            self.out.push(b',');
        }
        self.close(false);
        self.precision.map_or(Ok(()), |precision| self.round(start, precision)).map_err(de::Error::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let start = self.open(b'{').map_err(de::Error::custom)?;
        let first_name = self.names.len();
        let mut name_start = self.out.len();
        while object.next_key_seed(&mut *self)?.is_some() {
            self.names.push(xxh3_64(&self.out[name_start..]));
            self.out.push(b':');
            object.next_value_seed(&mut *self)?;
            self.out.push(b',');
            name_start = self.out.len();
        }
        self.close(true);
        self.names[first_name..].sort_unstable();
        if !self.names[first_name..].is_sorted_by(|a, b| a < b) {
            self.remove_repeated_names(start);
        }
        self.names.truncate(first_name);
        Ok(())
    }
}
