//! The parameters and cursors of listings.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::actors::control::error::{Error, Result};
use crate::base::hlc::UnixMs;
use crate::jobs::cron::{check_milliseconds, parse_rfc3339};
use crate::jobs::list::{Filter, Position};
use crate::protocol::record::{decode, encode};

const DEFAULT_LIMIT: usize = 100;

pub(crate) enum Parameter {
    Cursor(String),
    Limit(usize),
    State(String),
    From(Time),
    To(Time),
}

pub(crate) enum Time {
    Ms(UnixMs),
    Rfc3339(String),
}

pub(crate) struct Query {
    pub(super) filter: Filter,
    pub(super) after: Position,
    pub(super) limit: usize,
}

/// The items of a page, and the cursor of the next one.
pub(crate) type Page<T> = (Vec<T>, Option<String>);

impl Query {
    pub(crate) fn first_page() -> Self {
        Self { filter: Filter::default(), after: Position::default(), limit: DEFAULT_LIMIT }
    }

    pub(crate) fn with(mut self, parameter: Parameter) -> Result<Self> {
        let time = |name, time| match time {
            Time::Ms(ms) => check_milliseconds(ms).map_err(|reason| Error::invalid(name, reason)),
            Time::Rfc3339(text) => {
                parse_rfc3339(&text).map_err(|_| Error::invalid(name, "must be Unix milliseconds or RFC 3339"))
            }
        };
        match parameter {
            Parameter::Cursor(text) => {
                let position = URL_SAFE_NO_PAD.decode(text).ok().and_then(|bytes| decode(&bytes));
                self.after =
                    position.ok_or_else(|| Error::invalid("cursor", "must be the cursor of an earlier page"))?;
            }
            Parameter::Limit(0) => return Err(Error::invalid("limit", "must be a positive integer")),
            Parameter::Limit(limit) => self.limit = limit,
            Parameter::State(name) => {
                let unknown = |_| Error::invalid("state", "must be scheduled, running, done or dead");
                self.filter.state = serde_json::from_value(name.into()).map_err(unknown)?;
            }
            Parameter::From(from) => self.filter.from = time("from", from)?,
            Parameter::To(to) => self.filter.to = Some(time("to", to)?),
        }
        Ok(self)
    }
}

/// The cursor of the page that follows `last`.
pub(super) fn cursor(last: Position) -> String {
    URL_SAFE_NO_PAD.encode(encode(&last))
}
