//! Entry IDs and their text form.

use crate::base::error::ErrorText;
use crate::base::number::{self, c_text};

const INVALID: &str = "ERR Invalid stream ID specified as stream command argument";
const TEXT_BYTES_MAX: usize = 127;

/// The milliseconds in the upper half, and the sequence number in the lower half.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(u128);

impl Id {
    pub(crate) const ZERO: Self = Self(0);
    pub(crate) const MAX: Self = Self(u128::MAX);

    pub(crate) fn new(ms: u64, sequence: u64) -> Self {
        Self(u128::from(ms) << 64 | u128::from(sequence))
    }

    pub(crate) fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub(crate) fn sequence(self) -> u64 {
        self.0 as u64
    }

    pub(crate) fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    pub(crate) fn previous(self) -> Option<Self> {
        self.0.checked_sub(1).map(Self)
    }

    /// Parses `ms` or `ms-sequence`.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, ErrorText> {
        Self::parse_with_default(text, 0)
    }

    pub(crate) fn parse_all(texts: &[&[u8]]) -> Result<Vec<Self>, ErrorText> {
        texts.iter().map(|text| Self::parse(text)).collect()
    }

    fn parse_with_default(text: &[u8], default_sequence: u64) -> Result<Self, ErrorText> {
        let mut parts = c_text(text, TEXT_BYTES_MAX).splitn(2, |byte| *byte == b'-').map(unsigned);
        match (parts.next().flatten(), parts.next().unwrap_or(Some(default_sequence))) {
            (Some(ms), Some(sequence)) if text.len() <= TEXT_BYTES_MAX => Ok(Self::new(ms, sequence)),
            _ => Err(INVALID.into()),
        }
    }

    /// Also accepts `-` and `+`.
    pub(crate) fn parse_bound(text: &[u8], default_sequence: u64) -> Result<Self, ErrorText> {
        match text {
            b"-" => Ok(Self::ZERO),
            b"+" => Ok(Self::MAX),
            _ => Self::parse_with_default(text, default_sequence),
        }
    }

    /// Returns the first ID of an interval. `(` excludes the given ID.
    pub(crate) fn parse_start(text: &[u8]) -> Result<Self, ErrorText> {
        let Some(text) = text.strip_prefix(b"(") else { return Self::parse_bound(text, 0) };
        Ok(Self::parse(text)?.next().ok_or("ERR invalid start ID for the interval")?)
    }

    /// Returns the last ID of an interval. `(` excludes the given ID.
    pub(crate) fn parse_end(text: &[u8]) -> Result<Self, ErrorText> {
        let Some(text) = text.strip_prefix(b"(") else { return Self::parse_bound(text, u64::MAX) };
        Ok(Self::parse_with_default(text, u64::MAX)?.previous().ok_or("ERR invalid end ID for the interval")?)
    }
}

/// Like Redis, allows leading whitespace, zeros and a plus sign.
fn unsigned(text: &[u8]) -> Option<u64> {
    number::unsigned_prefix(text).filter(|_| text.trim_ascii_start().iter().skip(1).all(u8::is_ascii_digit))
}
