//! Parses binary keys and query parameters from URLs. Parsing is strict, so that a URL is never ambiguous.

use bytes::Bytes;

use super::error::ApiError;
use crate::base::database::DATABASES;
use crate::base::limits::KEY_BYTES_MAX;

/// Percent-decodes `text`. A `%` that is not followed by two hexadecimal digits is an error.
pub(super) fn decoded(text: &str) -> Result<Vec<u8>, ApiError> {
    let lone =
        |at: usize| !text.as_bytes().get(at + 1..at + 3).is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit));
    if memchr::memchr_iter(b'%', text.as_bytes()).any(lone) {
        return Err(ApiError::malformed("a percent sign must be followed by two hexadecimal digits"));
    }
    Ok(percent_encoding::percent_decode_str(text).collect())
}

/// Decodes the rest of a path, including slashes, as a key.
pub(super) fn key(text: &str) -> Result<Bytes, ApiError> {
    let key = decoded(text)?;
    check_key(&key)?;
    Ok(key.into())
}

/// Checks the length and the prefix of a key.
pub(super) fn check_key(key: &[u8]) -> Result<(), ApiError> {
    if key.is_empty() {
        return Err(ApiError::malformed("the key must not be empty"));
    }
    if crate::base::database::is_reserved(key) {
        return Err(ApiError::malformed("the key starts with a prefix that is reserved for internal use"));
    }
    if key.len() > KEY_BYTES_MAX {
        return Err(ApiError::LongKey);
    }
    Ok(())
}

/// The form-encoded query parameters of a request.
#[derive(Debug)]
pub(super) struct Query(Vec<(&'static str, Vec<u8>)>);

impl Query {
    /// Parses a query string. Each parameter must be in `names` and appear at most once.
    pub(super) fn parse(text: &str, names: &[&'static str]) -> Result<Self, ApiError> {
        let mut query = Self(Vec::new());
        for part in text.split('&').filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let Some(name) = names.iter().find(|known| **known == name) else {
                let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
                return Err(ApiError::Malformed(format!("unknown parameter; supported parameters: {known}")));
            };
            if query.0.iter().any(|(known, _)| known == name) {
                return Err(ApiError::Malformed(format!("`{name}` is given twice")));
            }
            query.0.push((name, decoded(&value.replace('+', " "))?));
        }
        Ok(query)
    }

    /// Returns the value of a parameter, or `None` if it is absent or empty.
    pub(super) fn value(&self, name: &str) -> Option<&[u8]> {
        let found = self.0.iter().find(|(known, value)| *known == name && !value.is_empty());
        found.map(|(_, value)| value.as_slice())
    }

    /// Returns the parameter `db`, or 0 if it is absent.
    pub(super) fn database(&self) -> Result<u8, ApiError> {
        let database = self.read("db", "a number from 0 to 15", |text| text.parse().ok().filter(|db| *db < DATABASES));
        Ok(database?.unwrap_or(0))
    }

    /// Parses a parameter with `read`, even if its value is empty. Fails if `read` returns `None`.
    pub(super) fn read<T>(
        &self,
        name: &str,
        wanted: &str,
        read: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, ApiError> {
        let Some((_, value)) = self.0.iter().find(|(known, _)| *known == name) else { return Ok(None) };
        let read = std::str::from_utf8(value).ok().and_then(read);
        read.map(Some).ok_or_else(|| ApiError::Malformed(format!("`{name}` must be {wanted}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_binary_non_empty_and_bounded() {
        for (text, bytes) in
            [("a", &b"a"[..]), ("a/b", b"a/b"), ("a%2Fb", b"a/b"), ("%00%ff%FF", b"\0\xff\xff"), ("a+b", b"a+b")]
        {
            assert_eq!(key(text).expect("a key"), bytes);
        }
        for bad in ["", "%", "%4", "a%zz", "%%41", "%+1"] {
            assert!(matches!(key(bad), Err(ApiError::Malformed(_))), "{bad}");
        }
        assert!(key(&"k".repeat(KEY_BYTES_MAX)).is_ok());
        assert!(matches!(key(&"k".repeat(KEY_BYTES_MAX + 1)), Err(ApiError::LongKey)));
    }

    #[test]
    fn parameters_are_parsed_strictly() {
        let query = Query::parse("a=x+y%ff&&b=&", &["a", "b", "c"]).expect("a query");
        assert_eq!((query.value("a"), query.value("b"), query.value("c")), (Some(&b"x y\xff"[..]), None, None));
        for bad in ["d=1", "a=1&a=2", "a=%", "A=1", "=1"] {
            assert!(Query::parse(bad, &["a", "b"]).is_err(), "{bad}");
        }
        let number = |text: &str| text.parse::<u8>().ok();
        let query = Query::parse("a=7&b=x&c=%ff", &["a", "b", "c", "d"]).expect("a query");
        assert_eq!(query.read("a", "a number", number).expect("one"), Some(7));
        assert_eq!(query.read("d", "a number", number).expect("none"), None);
        assert!(query.read("b", "a number", number).is_err() && query.read("c", "a number", number).is_err());
    }
}
