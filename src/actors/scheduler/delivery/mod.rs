//! Sends a job's payload to its route's target.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::base::hlc::UnixMs;
use crate::protocol::jobs::route::Target;

/// What one attempt sends.
#[derive(Clone, Copy)]
pub(crate) struct Delivery<'a> {
    /// The delivery ID, shared by all attempts of an occurrence.
    pub(crate) id: &'a str,
    pub(crate) collection: &'a str,
    pub(crate) job_id: &'a str,
    pub(crate) trigger_ms: UnixMs,
    /// Counts from 1.
    pub(crate) attempt: u32,
    pub(crate) payload: &'a Bytes,
    pub(crate) now: UnixMs,
}

/// The target's response. The default is a success.
#[derive(Debug, Default)]
pub(crate) struct Response {
    pub(crate) status: Option<u16>,
    /// Stored in the job's history and logged, so it must be short and free of credentials.
    pub(crate) error: Option<String>,
    pub(crate) retry_after_ms: Option<u64>,
}

impl Response {
    pub(crate) fn failed(error: impl Into<String>) -> Self {
        Self { error: Some(error.into()), ..Self::default() }
    }
}

/// Performs deliveries. The simulator supplies its own.
pub(crate) trait Transport {
    /// Dropping the future aborts the delivery.
    fn send<'a>(&'a self, target: &'a Target, delivery: Delivery<'a>) -> LocalBoxFuture<'a, Response>;
}
