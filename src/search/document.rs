//! Reads a hash or JSON document: the values to index, and the fields to return.

use std::borrow::Cow;

use bytes::Bytes;

use super::args::shown;
use super::datum::{Datum, Fields, parse_point};
use super::definition::{Definition, Field, Flag, Kind, Path};
use super::limits::{Budget, DOCUMENT_BYTES_MAX};
use super::text::{into_bytes, lowercase};
use super::vector::Spec;
use crate::base::error::ErrorText;
use crate::base::hlc::UnixMs;
use crate::types::collection::{CollectionRef, CollectionType};
use crate::types::geo::Point;
use crate::types::json::document::{Document, Kind as JsonKind};
use crate::types::json::number::Number;
use crate::types::json::select::Selector;
use crate::types::json::text;
use crate::types::{double, hash};

/// The work that a path may take on any document, in about nanoseconds. Larger documents allow more.
const PATH_WORK_BASE: usize = 1 << 20;
/// The longest text that the filter of an index may build.
const FILTER_BYTES_MAX: usize = 1 << 20;

/// A stored value. The fields of a hash that have expired by `now` are absent.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: CollectionRef<'a>,
    pub(crate) now: UnixMs,
}

/// The values of one field. A position is a number, as in a sorted set.
pub(super) enum Values<'a> {
    Strings(Vec<Cow<'a, [u8]>>),
    Numbers(Vec<f64>),
    Vectors(Vec<Vec<f64>>),
}

/// Something to load from each document.
#[derive(Clone, Debug)]
pub(super) enum Column {
    Key,
    /// No document has it.
    Nothing,
    Value(Path, Form),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Stored,
    Number,
    Lowercase,
    /// All values that a JSON path selects, as the text of an array. Dialect 3 asks for this.
    Array,
}

impl Column {
    /// A field of the index, a field of a hash, or a JSON path.
    pub(super) fn named(definition: &Definition, name: &Bytes) -> Self {
        match definition.field(name) {
            _ if name == "__key" => Self::Key,
            Some((_, field)) => {
                let form = if field.kind == Kind::Numeric { Form::Number } else { Form::Stored };
                Self::Value(field.path.clone(), form)
            }
            None if definition.key_type == CollectionType::Json && !name.starts_with(b"$") => Self::Nothing,
            None => {
                Path::parse(definition.key_type, name).map_or(Self::Nothing, |path| Self::Value(path, Form::Stored))
            }
        }
    }

    /// Like [`Self::named`], for a field that is sorted or grouped by without being loaded.
    pub(super) fn sortable(definition: &Definition, field: &Field) -> Self {
        let column = Self::named(definition, &field.name);
        if field.has(Flag::Sortable) && !field.has(Flag::Unnormalized) {
            column.in_form(Form::Lowercase)
        } else {
            column
        }
    }

    pub(super) fn in_form(self, form: Form) -> Self {
        if let Self::Value(path, _) = self { Self::Value(path, form) } else { self }
    }
}

impl<'a> Source<'a> {
    fn is_json(self) -> bool {
        self.value.kind == CollectionType::Json
    }

    fn field(self, path: &Path) -> Option<&'a [u8]> {
        hash::Fields::of(self.value, self.now).get(&path.text)
    }

    /// The JSON values at a path, in stored form.
    fn select(self, path: &Path) -> Result<Vec<&'a [u8]>, ErrorText> {
        let matched = Selector::with_base(Document(self.value), PATH_WORK_BASE).values(&path.steps)?;
        Ok(matched.iter().map(|matched| matched.value).collect())
    }

    pub(super) fn load(self, column: &Column) -> Result<Datum, ErrorText> {
        match column {
            Column::Key => Ok(Datum::text(self.key)),
            Column::Nothing => Ok(Datum::Missing),
            Column::Value(path, form) if self.is_json() => self.load_from_json(path, *form),
            Column::Value(path, form) => Ok(self.load_from_hash(path, *form)),
        }
    }

    fn load_from_hash(self, path: &Path, form: Form) -> Datum {
        let Some(value) = self.field(path) else { return Datum::Missing };
        match form {
            Form::Number if let Some(number) = double::parse(value) => Datum::Number(number),
            Form::Lowercase => Datum::Text(lowercase(value).into()),
            _ => Datum::text(value),
        }
    }

    fn load_from_json(self, path: &Path, form: Form) -> Result<Datum, ErrorText> {
        let document = Document(self.value);
        let selected = self.select(path)?;
        let Some(&first) = selected.first() else { return Ok(Datum::Missing) };

        if form == Form::Array {
            let mut array = vec![b'['];
            for value in selected {
                document.write(value, &mut array);
                array.push(b',');
            }
            text::close(&mut array, false);
            return Ok(Datum::Text(array.into()));
        }

        // A float would lose digits of a long integer.
        let is_long_integer = form == Form::Stored && first.len() > f64::DIGITS as usize && !first.contains(&b'.');
        Ok(match JsonKind::of(first) {
            JsonKind::Null => Datum::Null,
            JsonKind::Boolean => Datum::Number(f64::from(first == b"true")),
            JsonKind::Number if !is_long_integer => Datum::Number(Number::of(first).map_or(0.0, Number::to_float)),
            JsonKind::String => Datum::text(text::string(first).unwrap_or_default().as_bytes()),
            _ => Datum::Text(document.text(first).into()),
        })
    }

    /// All fields of a hash, or a whole JSON document under the name `$`.
    pub(super) fn load_all(self, in_array: bool, budget: &Budget<'_>) -> Result<Fields, ErrorText> {
        budget.allow_bytes(self.value.memory())?;
        if !self.is_json() {
            let pairs = hash::Fields::of(self.value, self.now).iter();
            return Ok(pairs.map(|pair| (Bytes::copy_from_slice(pair.key), Datum::text(pair.value))).collect());
        }

        let document = Document(self.value);
        let mut json = if in_array { vec![b'['] } else { Vec::new() };
        document.write(document.root(), &mut json);
        if in_array {
            json.push(b']');
        }
        Ok(vec![(Bytes::from_static(b"$"), Datum::Text(json.into()))])
    }

    /// Returns true if the document passes the filter of the index.
    pub(super) fn is_selected(self, definition: &Definition) -> bool {
        let Some(filter) = &definition.filter else { return true };
        let load = |name| self.load(&Column::named(definition, name)).unwrap_or_default();
        let row = Vec::from_iter(filter.names.iter().map(load));
        let budget = Budget::new(&|| false, FILTER_BYTES_MAX);
        filter.expression.evaluate(&row, &budget).is_ok_and(|result| result.is_true())
    }

    pub(super) fn score(self, definition: &Definition) -> f64 {
        let load_score = |path: &Path| self.load(&Column::Value(path.clone(), Form::Number)).ok()?.to_number();
        let stored = definition.score_field.as_ref().and_then(load_score);
        stored.filter(|score| score.is_finite()).unwrap_or(definition.score)
    }

    /// The values of the fields that the document has, with the position of each field. An error explains why the
    /// document cannot be indexed.
    pub(super) fn values(self, definition: &Definition) -> Result<Vec<(usize, Values<'a>)>, String> {
        let mut by_field = Vec::with_capacity(definition.fields.len());
        let mut bytes = 0;
        for (position, field) in definition.fields.iter().enumerate() {
            let values = self.field_values(field, &mut bytes);
            let values = values.map_err(|reason| format!("{reason} (field `{}`)", shown(&field.name)))?;
            if let Some(values) = values {
                by_field.push((position, values));
            }
        }
        Ok(by_field)
    }

    /// The vectors of an indexed document.
    pub(super) fn vectors(self, field: &Field) -> Vec<Vec<f64>> {
        if let Ok(Some(Values::Vectors(vectors))) = self.field_values(field, &mut 0) { vectors } else { Vec::new() }
    }

    fn field_values(self, field: &Field, bytes: &mut usize) -> Result<Option<Values<'a>>, String> {
        if self.is_json() { self.json_values(field, bytes) } else { self.hash_values(field, bytes) }
    }

    fn json_vector(self, spec: Spec, array: &'a [u8], bytes: &mut usize) -> Result<Vec<f64>, String> {
        if JsonKind::of(array) != JsonKind::Array {
            return Err(format!("Invalid JSON type: {:?} type cannot represent a VECTOR field", JsonKind::of(array)));
        }

        let mut vector = Vec::with_capacity(spec.dimensions);
        for value in Document(self.value).members(array).map(|member| member.value) {
            count_bytes(bytes, value)?;
            let number = if JsonKind::of(value) == JsonKind::Number { Number::of(value) } else { None };
            let number = number.ok_or_else(|| format!("Invalid vector element at index {}", vector.len()))?;
            vector.push(spec.round(number.to_float()));
        }

        if vector.len() != spec.dimensions {
            return Err(format!("Invalid vector length. Expected {}, got {}", spec.dimensions, vector.len()));
        }
        Ok(vector)
    }

    fn hash_values(self, field: &Field, bytes: &mut usize) -> Result<Option<Values<'a>>, String> {
        let Some(value) = self.field(&field.path) else { return Ok(None) };
        count_bytes(bytes, value)?;

        Ok(Some(match field.kind {
            Kind::Text { .. } | Kind::Tag { .. } => Values::Strings(vec![value.into()]),
            Kind::Numeric => match double::parse(value) {
                Some(number) => Values::Numbers(vec![number]),
                None => return Err(format!("Invalid numeric value: '{}'", shown(value))),
            },
            Kind::Geo => Values::Numbers(vec![position_of(value)?]),
            Kind::Vector(spec) => {
                let vector = spec.decode(value).ok_or_else(|| {
                    format!("Could not add vector with blob size {} (expected size {})", value.len(), spec.blob_bytes())
                })?;
                Values::Vectors(vec![vector])
            }
        }))
    }

    fn json_values(self, field: &Field, bytes: &mut usize) -> Result<Option<Values<'a>>, String> {
        let selected = self.select(&field.path).map_err(|_| "The path takes too long for this document")?;
        if selected.is_empty() {
            return Ok(None);
        }

        let Kind::Vector(spec) = field.kind else { return self.json_scalars(field, &selected, bytes).map(Some) };
        let mut vectors = Vec::new();
        for array in selected {
            if JsonKind::of(array) != JsonKind::Null {
                vectors.push(self.json_vector(spec, array, bytes)?);
            }
        }
        Ok(Some(Values::Vectors(vectors)))
    }

    /// The strings or numbers among the values that a field's path selects.
    fn json_scalars(self, field: &Field, selected: &[&'a [u8]], bytes: &mut usize) -> Result<Values<'a>, String> {
        let mut strings = Vec::new();
        let mut numbers = Vec::new();
        let mut add = |value: &'a [u8]| {
            count_bytes(bytes, value)?;
            match (JsonKind::of(value), field.kind) {
                (JsonKind::Null, _) => {}
                (JsonKind::Number, Kind::Numeric) => {
                    if let Some(number) = Number::of(value) {
                        numbers.push(number.to_float());
                    }
                }
                (JsonKind::Boolean, Kind::Tag { .. }) => strings.push(value.into()),
                (JsonKind::String, Kind::Text { .. } | Kind::Tag { .. }) => {
                    if let Some(string) = text::string(value) {
                        strings.push(into_bytes(string));
                    }
                }
                (JsonKind::String, Kind::Geo) => {
                    let coordinates = text::string(value).unwrap_or_default();
                    numbers.push(position_of(coordinates.as_bytes())?);
                }
                (actual, kind) => {
                    return Err(format!("Invalid JSON type: {actual:?} type cannot represent a {} field", kind.name()));
                }
            }
            Ok(())
        };

        // A single array stands for its elements.
        if let [array] = *selected
            && JsonKind::of(array) == JsonKind::Array
        {
            for member in Document(self.value).members(array) {
                add(member.value)?;
            }
        } else {
            for &value in selected {
                add(value)?;
            }
        }

        Ok(if numbers.is_empty() { Values::Strings(strings) } else { Values::Numbers(numbers) })
    }
}

fn count_bytes(total: &mut usize, value: &[u8]) -> Result<(), String> {
    *total += value.len() + 1;
    if *total <= DOCUMENT_BYTES_MAX { Ok(()) } else { Err("The indexed values of a document exceed 8 MiB".into()) }
}

fn position_of(text: &[u8]) -> Result<f64, String> {
    parse_point(text).map(Point::score).ok_or_else(|| format!("Invalid geo coordinates: '{}'", shown(text)))
}
