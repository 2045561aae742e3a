//! The JSON lines format: `{"key":"k","value":"v","ttl_ms":1000,"flags":1}`. Data that is not UTF-8, or is shorter in
//! base64, uses `key_base64` or `value_base64`. A key outside database 0 has a `db` field. A collection has a `type`, and
//! either a `value` (see `protocol::export`) or its `RESTORE` payload in `dump_base64`.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use trellis::base::database::{DATABASES, is_reserved, split, stored_key};
use trellis::base::limits::VALUE_BYTES_MAX;
use trellis::client::Item;
use trellis::options::text;
use trellis::protocol::{base64, export, rdb};

const ONE_PER_LINE: &str = "expected one JSON object per line";

/// A decoded line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The stored key, which includes the database.
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) ttl: Option<Duration>,
    pub(crate) flags: u32,
    /// The value is the Trellis payload of a collection.
    pub(crate) is_collection: bool,
}

#[derive(Debug, Default, Serialize)]
struct Line<'a> {
    #[serde(skip_serializing_if = "is_zero")]
    db: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<std::borrow::Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    type_name: Option<&'a str>,
    #[serde(rename = "value", skip_serializing_if = "Option::is_none")]
    elements: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dump_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<std::borrow::Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "is_zero")]
    flags: u32,
}

/// A line as read. Types are checked afterwards, so that errors can name the field.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Fields<'a> {
    key: Json,
    key_base64: Json,
    #[serde(rename = "type")]
    type_name: Json,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    dump_base64: Json,
    value_base64: Json,
    ttl_ms: Json,
    flags: Json,
    db: Json,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// Encodes an item as a line, without the newline.
pub(crate) fn of_item(key: &[u8], item: &Item) -> String {
    let (value, value_base64) = text_or_base64(&item.value);
    encode(key, item, Line { value, value_base64, ..Line::default() })
}

/// Like [`of_item`], for the Trellis payload of a collection.
pub(crate) fn of_collection(key: &[u8], item: &Item) -> String {
    let elements = export::to_json(&item.value);
    let dump_base64 = elements.is_none().then(|| base64::encode(&item.value));
    encode(key, item, Line { type_name: export::type_name(&item.value), elements, dump_base64, ..Line::default() })
}

fn encode(key: &[u8], item: &Item, content: Line<'_>) -> String {
    let (db, key) = split(key);
    let (key, key_base64) = text_or_base64(key);
    let ttl_ms = item.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1));
    let line = Line { db: db.into(), key, key_base64, ttl_ms, flags: item.flags, ..content };
    serde_json::to_string(&line).expect("strings and numbers serialize as JSON")
}

fn text_or_base64(bytes: &[u8]) -> (Option<std::borrow::Cow<'_, str>>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) if json_bytes(bytes) <= base64_bytes(bytes) => (Some(text.into()), None),
        _ => (None, Some(base64::encode(bytes))),
    }
}

/// Returns the length of `text` as a JSON string, without quotes (RFC 8259, section 7).
fn json_bytes(text: &[u8]) -> usize {
    let escaped = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0C => 2,
        0..0x20 => 6,
        _ => 1,
    };
    text.iter().map(escaped).sum()
}

/// Returns the length in base64, including the suffix of the field name.
fn base64_bytes(bytes: &[u8]) -> usize {
    "_base64".len() + bytes.len().div_ceil(3) * 4
}

/// Parses a line. The error is a message for the user.
pub(crate) fn read(line: &[u8]) -> Result<Entry, String> {
    if !line.starts_with(b"{") {
        return Err(text::hint(line).unwrap_or(ONE_PER_LINE).into());
    }

    let mut line: Fields<'_> = serde_json::from_slice(line).map_err(|error| describe(line, &error))?;
    let flags = whole_number("flags", &line.flags)?.unwrap_or(0);
    let ttl = match whole_number("ttl_ms", &line.ttl_ms)? {
        Some(0) => return Err("`ttl_ms` must be positive".into()),
        Some(ms) if i64::try_from(ms).is_err() => return Err("`ttl_ms` is too large".into()),
        ttl_ms => ttl_ms.map(Duration::from_millis),
    };

    let Ok(db @ 0..DATABASES) = u8::try_from(whole_number("db", &line.db)?.unwrap_or(0)) else {
        return Err(format!("`db` must be below {DATABASES}"));
    };
    let key = bytes("key", line.key.take(), line.key_base64.take())?;
    if is_reserved(&key) {
        return Err("the key starts with a prefix that is reserved for internal use".into());
    }

    let is_collection = !line.dump_base64.is_null() || !(line.type_name.is_null() || line.type_name == "string");
    if is_collection && (flags != 0 || !line.value_base64.is_null()) {
        return Err("only a string can have `flags` or `value_base64`".into());
    }

    Ok(Entry {
        key: stored_key(db, &key),
        value: if is_collection { collection(line)? } else { string(line)? },
        is_collection,
        ttl,
        flags: flags.try_into().map_err(|_| "`flags` is too large")?,
    })
}

fn string(line: Fields<'_>) -> Result<Bytes, String> {
    let text = serde_json::from_str(line.value.map_or("null", RawValue::get));
    bytes("value", text.map_err(|error| format!("invalid `value`: {error}"))?, line.value_base64)
}

/// Returns Trellis's own payload.
fn collection(line: Fields<'_>) -> Result<Bytes, String> {
    let type_name = line.type_name.as_str().unwrap_or_default();
    match (line.value, line.dump_base64) {
        (Some(value), Json::Null) => export::from_json(type_name, value),
        (Some(_), _) | (None, Json::Null) => Err("a collection needs either `value` or `dump_base64`".into()),
        (None, encoded) => Some(bytes("dump", Json::Null, encoded)?)
            .map(|payload| match rdb::decode_dump(&payload, VALUE_BYTES_MAX as u64) {
                Some(Ok(rdb::Value::Collection(converted, None))) => converted,
                _ => payload,
            })
            .filter(|payload| export::type_name(payload) == Some(type_name))
            .ok_or_else(|| "`dump_base64` is not a `DUMP` payload of this `type`".into()),
    }
}

/// Describes a parse error without the parser's line number, which is always 1.
fn describe(line: &[u8], error: &serde_json::Error) -> String {
    let message = error.to_string().replace(" at line 1 column ", " at column ");
    if error.is_data() { message } else { format!("{message}; {}", text::hint(line).unwrap_or(ONE_PER_LINE)) }
}

fn bytes(name: &str, text: Json, encoded: Json) -> Result<Bytes, String> {
    match (text, encoded) {
        (Json::String(text), Json::Null) => Ok(text.into()),
        (Json::Null, Json::String(encoded)) if encoded.is_empty() => Ok(Bytes::new()),
        (Json::Null, Json::Null) => Err(format!("neither `{name}` nor `{name}_base64`")),
        (Json::Null, encoded) => {
            let decoded = encoded.as_str().and_then(|encoded| base64::decode(encoded.as_bytes()));
            decoded.map(Bytes::from).ok_or_else(|| format!("`{name}_base64` is not valid base64"))
        }
        (_, Json::Null) => Err(format!("invalid type: `{name}` must be a string in quotes")),
        _ => Err(format!("both `{name}` and `{name}_base64`")),
    }
}

/// Also accepts `60000.0` and `"60000"`, which data frames and spreadsheets produce.
fn whole_number(name: &str, field: &Json) -> Result<Option<u64>, String> {
    let number = match field {
        Json::Null => return Ok(None),
        Json::String(digits) => digits.parse().ok(),
        _ => field.as_u64().or_else(|| field.as_f64().filter(|n| *n >= 0.0 && n.fract() == 0.0).map(|n| n as u64)),
    };
    number.map(Some).ok_or_else(|| format!("`{name}` must be a non-negative whole number"))
}

/// Converts bytes to a JSON string, or to `{"base64": ...}` if they are not UTF-8.
pub(crate) fn json_of(bytes: &[u8]) -> Json {
    std::str::from_utf8(bytes).map_or_else(|_| json!({ "base64": base64::encode(bytes) }), Json::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use trellis::client::Version;

    fn item(value: &[u8], ttl_ms: Option<u64>) -> Item {
        let ttl = ttl_ms.map(Duration::from_millis);
        Item {
            value: Bytes::copy_from_slice(value),
            version: Version::ZERO,
            ttl,
            flags: 0,
            is_stale: false,
            is_promised: false,
        }
    }

    #[test]
    fn lines_round_trip() {
        let values: [&[u8]; 6] = [b"", b"v", "\u{1F600}\n\"".as_bytes(), b"\xff\0", b"\r\n", &[0; 99]];
        for key in values {
            for value in values {
                for ttl_ms in [None, Some(1), Some(99_999)] {
                    let flags = ttl_ms.map_or(0, |_| u32::MAX);
                    let line = of_item(key, &Item { flags, ..item(value, ttl_ms) });
                    assert!(!line.contains('\n'), "{line}");
                    let ttl = ttl_ms.map(Duration::from_millis);
                    let key = Bytes::copy_from_slice(key);
                    let value = Bytes::copy_from_slice(value);
                    assert_eq!(
                        read(line.as_bytes()),
                        Ok(Entry { key, value, ttl, flags, is_collection: false }),
                        "{line}"
                    );
                }
            }
        }
        assert_eq!(of_item(b"k", &item(b"v", Some(5))), r#"{"key":"k","value":"v","ttl_ms":5}"#);
        assert_eq!(of_item(b"k", &item(b"\xff", None)), r#"{"key":"k","value_base64":"/w=="}"#);
        // A key with less than a millisecond left must still expire.
        assert!(of_item(b"k", &item(b"", Some(0))).contains("\"ttl_ms\":1"));
    }

    #[test]
    fn no_line_is_longer_than_base64_makes_it() {
        for unit in ["\u{1}", "\n", "\"", "\\", "\u{7f}", "\u{80}", "\u{2028}", "a"] {
            let value = unit.repeat(3000);
            let line = of_item(b"k", &item(value.as_bytes(), None));
            let value_bytes = line.len() - r#"{"key":"k","value":""}"#.len();
            assert_eq!(value_bytes, json_bytes(value.as_bytes()).min(base64_bytes(value.as_bytes())), "{unit:?}");
        }
    }

    #[test]
    fn invalid_lines_report_the_cause() {
        for (line, why) in [
            ("{", "EOF"),
            ("[]", "one JSON object per line"),
            ("{}", "neither `key`"),
            (r#"{"key":"k"}"#, "neither `value`"),
            (r#"{"key":"k","key_base64":"aw==","value":"v"}"#, "both `key`"),
            (r#"{"key":"k","value_base64":"x"}"#, "not valid base64"),
            (r#"{"key":"k","value":1}"#, "invalid type"),
            (r#"{"key":"k","value":"v","ttl_ms":0}"#, "must be positive"),
            (r#"{"key":"k","value":"v","ttl":"5s"}"#, "unknown field `ttl`"),
            (r#"{"key":"k","value":"v"} x"#, "trailing"),
        ] {
            let message = read(line.as_bytes()).unwrap_err();
            assert!(message.contains(why), "{line}: {message}");
        }
    }
}
