//! The parameters and cursors of listings.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::actors::control::error::{Error, Result};
use crate::jobs::cron::{check_milliseconds, parse_rfc3339};
use crate::jobs::list::{Filter, Position};
use crate::protocol::record::{decode, encode};

const DEFAULT_LIMIT: usize = 100;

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

    /// Checks and sets one parameter. An empty value counts as absent.
    pub(crate) fn with(mut self, (name, value): (&str, &str)) -> Result<Self> {
        let invalid = |reason| Error::invalid(name, reason);
        let time = || match value.parse() {
            Ok(ms) => check_milliseconds(ms).map_err(|reason| Error::invalid(name, reason)),
            Err(_) => parse_rfc3339(value).map_err(|_| invalid("must be Unix milliseconds or RFC 3339")),
        };

        match name {
            _ if value.is_empty() => {}
            "cursor" => {
                let position = URL_SAFE_NO_PAD.decode(value).ok().and_then(|bytes| decode(&bytes));
                self.after = position.ok_or_else(|| invalid("must be the cursor of an earlier page"))?;
            }
            "limit" => {
                let limit = value.parse().ok().filter(|limit| *limit > 0);
                self.limit = limit.ok_or_else(|| invalid("must be a positive integer"))?;
            }
            "state" => {
                let state = serde_json::from_value(value.into());
                self.filter.state = state.map_err(|_| invalid("must be scheduled, running, done or dead"))?;
            }
            "from" => self.filter.from = time()?,
            "to" => self.filter.to = Some(time()?),
            _ => return Err(invalid("unknown parameter")),
        }
        Ok(self)
    }
}

/// The cursor of the page that follows `last`.
pub(super) fn cursor(last: Position) -> String {
    URL_SAFE_NO_PAD.encode(encode(&last))
}
