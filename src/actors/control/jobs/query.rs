//! The query parameters and cursors of listings.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::percent_decode_str;

use super::error::{Error, Result};
use crate::jobs::cron::{check_milliseconds, parse_rfc3339};
use crate::jobs::list::{Filter, Position};
use crate::protocol::record::{decode, encode};

const DEFAULT_LIMIT: usize = 100;

pub(super) struct Query {
    pub(super) filter: Filter,
    pub(super) after: Position,
    pub(super) limit: usize,
}

impl Query {
    /// Parses the query of `target`. Each parameter must be in `names` and appear at most once. Empty means absent.
    pub(super) fn parse(target: &str, names: &[&str]) -> Result<Self> {
        let mut query = Self { filter: Filter::default(), after: Position::default(), limit: DEFAULT_LIMIT };
        let mut seen = Vec::new();
        for part in target.split_once('?').unwrap_or_default().1.split('&').filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            if !names.contains(&name) {
                return Err(Error::invalid(name, "unknown parameter"));
            }
            if seen.contains(&name) {
                return Err(Error::invalid(name, "is given twice"));
            }
            seen.push(name);
            if !value.is_empty() {
                let value = percent_decode_str(value).decode_utf8_lossy();
                query.set(name, &value).map_err(|reason| Error::invalid(name, reason))?;
            }
        }
        Ok(query)
    }

    fn set(&mut self, name: &str, value: &str) -> std::result::Result<(), &'static str> {
        let time = || match value.parse() {
            Ok(time) => check_milliseconds(time),
            Err(_) => parse_rfc3339(value).or(Err("must be Unix milliseconds or RFC 3339")),
        };
        match name {
            "cursor" => self.after = position(value).ok_or("must be the cursor of an earlier page")?,
            "limit" => self.limit = value.parse().ok().filter(|n| *n > 0).ok_or("must be a positive integer")?,
            "state" => {
                let state = serde_json::from_value(value.into());
                self.filter.state = state.or(Err("must be scheduled, running, done or dead"))?;
            }
            "from" => self.filter.from = time()?,
            "to" => self.filter.to = Some(time()?),
            _ => return Err("unknown parameter"),
        }
        Ok(())
    }
}

/// The cursor of the page that follows `last`.
pub(super) fn cursor(last: Position) -> String {
    URL_SAFE_NO_PAD.encode(encode(&last))
}

fn position(cursor: &str) -> Option<Position> {
    decode(&URL_SAFE_NO_PAD.decode(cursor).ok()?)
}
