//! Routes: where jobs and hook events are delivered, and how failures are retried.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::base::slot::Slot;
use crate::base::system_key::{self, Kind};

const HOUR_MS: u64 = 3_600_000;

/// The system key of a route.
pub(crate) fn key(id: &str) -> Bytes {
    system_key::new(Kind::Route, Slot::of(id.as_bytes()), id.as_bytes())
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Route {
    pub(crate) target: Target,
    pub(crate) policy: Policy,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Target {
    /// `secret` is the raw HMAC key.
    Http {
        url: String,
        secret: Option<Vec<u8>>,
        headers: BTreeMap<String, String>,
    },
    Publish {
        channel: String,
    },
    /// `command` names an entry of the node's configuration file.
    Exec {
        command: String,
    },
}

impl Target {
    /// The `type` field in the API.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Http { .. } => "http",
            Self::Publish { .. } => "publish",
            Self::Exec { .. } => "exec",
        }
    }
}

/// Omits the fields, which may hold credentials.
impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind())
    }
}

/// The limits, retries and retention of a route's deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Policy {
    pub(crate) timeout_ms: u64,
    /// Failed attempts after which an occurrence is given up.
    pub(crate) attempts: u32,
    /// The delay after the first failure.
    pub(crate) backoff_ms: u64,
    /// Simultaneous attempts per node.
    pub(crate) concurrency: u32,
    /// How long a delivered job is kept.
    pub(crate) keep_done_ms: u64,
    /// How long a dead job is kept.
    pub(crate) keep_dead_ms: u64,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            timeout_ms: 10_000,
            attempts: 8,
            backoff_ms: 5_000,
            concurrency: 64,
            keep_done_ms: 24 * HOUR_MS,
            keep_dead_ms: 14 * 24 * HOUR_MS,
        }
    }
}

impl Policy {
    /// The delay after failure number `failures`, or `None` if no attempt is left. It doubles up to an hour, has up to
    /// 25% of jitter added, and honours a `Retry-After` of up to a day.
    pub(crate) fn retry_delay_ms(&self, failures: u32, retry_after_ms: Option<u64>, random: u64) -> Option<u64> {
        let doubled = self.backoff_ms.saturating_mul(2u64.saturating_pow(failures.saturating_sub(1)));
        let backoff = doubled.min(self.backoff_ms.max(HOUR_MS));
        let requested = retry_after_ms.unwrap_or(0).min(24 * HOUR_MS);
        (failures < self.attempts).then(|| backoff.max(requested) + random % (backoff / 4 + 1))
    }
}
