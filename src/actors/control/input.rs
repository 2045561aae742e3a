//! The fields of a typed request, and their checks, which are the same for every protocol.

use std::fmt;
use std::ops::RangeInclusive;

use super::error::{Error, Result};
use crate::config::quantity::{DURATION_SYNTAX, parse_duration};
use crate::jobs::endpoint::check_name;

pub(super) const HOUR_MS: u64 = 3_600_000;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;

/// A decoded field that has not been checked.
#[derive(Default)]
pub(crate) enum Input<T> {
    #[default]
    Absent,
    /// Counts as absent, except where the field is not allowed.
    Null,
    /// A value of another type. The check reports it, because only the check knows what is allowed.
    Malformed,
    Given(T),
}

impl<T> From<Option<T>> for Input<T> {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Absent, Self::Given)
    }
}

impl<T> Input<T> {
    /// Converts the value, which is malformed if that fails.
    pub(crate) fn and_then<U>(self, convert: impl FnOnce(T) -> Option<U>) -> Input<U> {
        match self {
            Self::Absent => Input::Absent,
            Self::Null => Input::Null,
            Self::Malformed => Input::Malformed,
            Self::Given(value) => convert(value).map_or(Input::Malformed, Input::Given),
        }
    }

    /// Returns the value. If it is malformed, the error says that the field must be `expected`.
    pub(super) fn get(self, name: &str, expected: &dyn fmt::Display) -> Result<Option<T>> {
        match self {
            Self::Absent | Self::Null => Ok(None),
            Self::Malformed => Err(Error::invalid(name, format!("must be {expected}"))),
            Self::Given(value) => Ok(Some(value)),
        }
    }

    pub(super) fn is_present(&self) -> bool {
        !matches!(self, Self::Absent)
    }
}

impl Input<String> {
    pub(super) fn text(self, name: &str, bytes_max: usize) -> Result<Option<String>> {
        let text = self.and_then(|text| (text.len() <= bytes_max).then_some(text));
        text.get(name, &format_args!("a string of at most {bytes_max} bytes"))
    }

    /// Checks the ID of a job, route or hook.
    pub(super) fn id(self, name: &str) -> Result<Option<String>> {
        let id = self.get(name, &"a string")?;
        id.as_deref().map_or(Ok(()), check_name).map_err(|reason| Error::invalid(name, reason))?;
        Ok(id)
    }

    pub(super) fn duration_ms(self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>> {
        let min = Millis(*range.start());
        let max = Millis(*range.end());
        self.and_then(|text| parse_duration(&text)?.as_millis().try_into().ok().filter(|ms| range.contains(ms)))
            .get(name, &format_args!("a duration from \"{min}\" to \"{max}\": {DURATION_SYNTAX}"))
    }
}

impl Input<u64> {
    /// `range` must end below 2^53, where JSON numbers lose precision.
    pub(super) fn within(self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>> {
        let number = self.and_then(|n| range.contains(&n).then_some(n));
        number.get(name, &format_args!("an integer from {} to {}", range.start(), range.end()))
    }
}

pub(super) fn required<T>(name: &str, value: Option<T>) -> Result<T> {
    value.ok_or_else(|| Error::invalid(name, "is required"))
}

pub(super) fn refuse_unknown(name: Option<String>) -> Result<()> {
    name.map_or(Ok(()), |name| Err(Error::invalid(&name, "unknown field")))
}

/// Displays a duration in the largest unit that divides it.
pub(crate) struct Millis(pub(crate) u64);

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
