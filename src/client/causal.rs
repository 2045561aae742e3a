//! Reads and writes in causal keyspaces, which keep concurrent writes as siblings.
//!
//! A context is opaque text that stands for the values of one key that a client has seen.

use std::time::Duration;

use bytes::Bytes;

use super::requests::{bulk, one};
use super::{Client, Error, Request};
use crate::protocol::causal;
#[doc(inline)]
pub use crate::protocol::causal::{Reply, Sibling};

impl Client {
    /// Reads all siblings of a key. With a context, the result is never older than that context.
    pub fn get_causal(&self, key: impl AsRef<[u8]>, context: Option<&str>) -> Request<Reply> {
        self.causal(0, key.as_ref(), &causal::Request::Get { context: context.map(String::from) })
    }

    /// Replaces the siblings that `context` covers. Without a context, adds a sibling.
    pub fn put_causal(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        context: Option<&str>,
        ttl: Option<Duration>,
    ) -> Request<Reply> {
        let ttl_ms = ttl.map(|ttl| i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX).unsigned_abs());
        let put = causal::Request::Put { context: context.map(String::from), value: value.into(), ttl_ms, flags: 0 };
        self.causal(0, key.as_ref(), &put)
    }

    /// Deletes the siblings that `context` covers.
    pub fn delete_causal(&self, key: impl AsRef<[u8]>, context: &str) -> Request<Reply> {
        self.causal(0, key.as_ref(), &causal::Request::Delete { context: Some(context.into()) })
    }

    /// Public only for `trellis-cli`.
    #[doc(hidden)]
    pub fn causal(&self, database: u8, key: &[u8], request: &causal::Request) -> Request<Reply> {
        Request::new(self, vec![request.op(database, key)], |replies| {
            bulk(one(replies)?)?
                .and_then(|bytes| Reply::decode(&bytes))
                .ok_or_else(|| Error::unexpected("malformed siblings"))
        })
    }
}
