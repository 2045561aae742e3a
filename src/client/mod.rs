//! The Rust client. It sends each request directly to the key's coordinator over multiplexed connections.
//!
//! A [`Client`] is cheap to clone, and clones share their connections and routing table. The client discovers the
//! cluster from a list of seed nodes and follows joins and failures automatically.
//!
//! ```no_run
//! use std::time::Duration;
//! use trellis::client::{Client, Level};
//!
//! # async fn example() -> Result<(), trellis::client::Error> {
//! let client = Client::connect(["127.0.0.1:5000", "127.0.0.1:5001"]).await?;
//!
//! client.set("greeting", "hello").ttl(Duration::from_secs(60)).await?;
//! assert_eq!(client.get("greeting").await?.as_deref(), Some(&b"hello"[..]));
//!
//! // A majority of the key's replicas must acknowledge the increment. Retries are deduplicated.
//! let visits = client.incr("visits", 1).consistency(Level::Quorum).await?;
//!
//! // Only one client acquires the lock.
//! let is_mine = client.set("lock", "me").ttl(Duration::from_secs(10)).if_absent().await?;
//! # let _ = (visits, is_mine);
//! # Ok(())
//! # }
//! ```
//!
//! Update a value only if no other client has changed it:
//!
//! ```no_run
//! # async fn example(client: trellis::client::Client) -> Result<(), trellis::client::Error> {
//! while let Some(item) = client.get_item("cart").await? {
//!     let longer = [&item.value[..], b",book"].concat();
//!     if client.set("cart", longer).if_version(item.version).keep_ttl().await? {
//!         break;
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Batches, scans and arbitrary commands:
//!
//! ```no_run
//! # async fn example(client: trellis::client::Client) -> Result<(), trellis::client::Error> {
//! use futures_util::TryStreamExt;
//!
//! client.set_many([("a", "1"), ("b", "2")]).await?;
//! let values = client.get_many(["a", "b", "c"]).await?;
//! let keys: Vec<_> = client.scan("user:*").try_collect().await?;
//! let bits = client.command(["BITCOUNT", "a"]).await?;
//! # let _ = (values, keys, bits);
//! # Ok(())
//! # }
//! ```
//!
//! See [`scheduler`] for jobs, routes and hooks, and [`blob`] for large files.
//!
//! # Errors
//!
//! Each [`Error`] has a kind and reports whether the request was [`Applied`]. If a node is unreachable or overloaded,
//! the client retries within the call's timeout, on another node if necessary. Writes carry a request ID that replicas
//! remember, so a retry is not applied twice. At level `one`, this holds only while the coordinator is alive. A multi-
//! key write sent with [`Client::command`] has no request ID and is not retried once it may have reached a node.
//!
//! # Bounds
//!
//! [`Options`] limits the operations and bytes in flight, the connections per node and the duration of each call. A
//! call waits while a limit is reached. If a node with requests in flight sends nothing for a second, the client
//! disconnects and retries them elsewhere.
//!
//! Use [`Options::user`] to authenticate and [`Options::tls`] to enable TLS.

pub mod blob;
mod call;
pub mod causal;
mod clock;
mod commands;
mod error;
mod inner;
pub mod keyspace;
mod link;
mod node;
mod options;
mod pool;
mod reply;
mod requests;
mod retry;
mod routes;
mod scan;
pub mod scheduler;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use serde_json::Value as Json;
use tokio::time::Instant;

pub use crate::base::hlc::Version;
pub use crate::base::id::ClusterName;
pub use crate::base::level::Level;
use crate::base::limits::KEY_BYTES_MAX;
use crate::base::op::{Op, OpKind};
use crate::commands::restore;
use crate::protocol::native::frame::op_bytes;
use crate::protocol::native::{Answer, Ask};
pub use crate::protocol::resp::value::Value;
pub use error::{Applied, Error, ErrorKind};
pub use options::{Options, TIMEOUT_MAX};
pub use reply::Item;
pub use requests::{Lifetime, Request, Set};

use call::CallOptions;
use inner::Inner;
use reply::Reply;
use requests::RequestOverrides;
use routes::Address;

/// The result of a client call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A client of one cluster.
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<Inner>,
}

impl Client {
    /// Connects with the default [`Options`] to the first seed (`host:port`) that responds, and discovers the other
    /// members from it.
    ///
    /// # Errors
    /// Returns `Unreachable` if no seed responds, or `Refused` if the handshake fails.
    pub async fn connect<S: AsRef<str>>(seeds: impl IntoIterator<Item = S>) -> Result<Self> {
        Options::default().connect(seeds).await
    }

    /// Stops accepting calls on all clones, waits for calls in flight and closes the connections. Dropping the last
    /// clone also closes the connections.
    pub async fn close(self) {
        self.inner.close().await;
    }

    /// Returns the `host:port` of each currently known member.
    pub fn members(&self) -> Vec<String> {
        self.inner.table().members().iter().map(|member| member.to_string()).collect()
    }

    /// Returns the cluster status as seen by one node, in the format of `/v1/status`.
    ///
    /// # Errors
    /// Returns an [`Error`] if the request fails. The request has no side effects.
    pub async fn status(&self) -> Result<Json> {
        self.admin_json("v1/status".into()).await
    }

    /// Returns the slot, partition and replicas of a key, in the format of `/v1/ring/{key}`.
    ///
    /// # Errors
    /// Returns an [`Error`] if the request fails. The request has no side effects.
    pub async fn ring(&self, key: impl AsRef<[u8]>) -> Result<Json> {
        self.admin_json([b"v1/ring/", key.as_ref()].concat()).await
    }

    async fn admin_json(&self, path: Vec<u8>) -> Result<Json> {
        match self.admin(None, path).await? {
            (200..300, page) => Ok(page),
            (status, page) => {
                let reason = page["error"]["message"].as_str().unwrap_or("no reason given");
                Err(Error::not_applied(ErrorKind::Command, format!("{reason} (status {status})")))
            }
        }
    }

    /// Sends an admin request to `node` (`host:port`), or to any node, and returns the HTTP status and body. `path` has
    /// no leading slash. Prefix it with `POST ` to make a change.
    ///
    /// # Errors
    /// Returns an [`Error`] if the request fails. [`Error::applied`] reports whether the change may have been made.
    pub async fn admin(&self, node: Option<&str>, path: impl AsRef<[u8]>) -> Result<(u16, Json)> {
        let deadline = self.deadline(RequestOverrides::default());
        let _permit = self.inner.reserve(1, path.as_ref().len(), deadline).await?;
        let is_change = ["POST ", "PUT ", "DELETE "].iter().any(|method| path.as_ref().starts_with(method.as_bytes()));
        let node = node.map(Address::from);
        let is_retryable = !is_change;
        let read = |answer: Answer<'_>| match answer {
            Answer::Admin { status, body } => Some(Ok((status, serde_json::from_slice(body).ok()?))),
            _ => None,
        };
        self.inner.ask(&Ask::Admin(path.as_ref()), node.as_ref(), is_retryable, deadline, read).await
    }

    fn deadline(&self, overrides: RequestOverrides) -> Instant {
        clock::now() + overrides.timeout.unwrap_or(self.inner.options.timeout).min(TIMEOUT_MAX)
    }

    /// Executes operations and returns one result for each. The outer error applies to all of them.
    async fn execute(&self, ops: Vec<Op>, overrides: RequestOverrides) -> Result<Vec<Result<Reply>>> {
        if ops.is_empty() {
            return Ok(Vec::new());
        }
        let begun = clock::now();
        let deadline = self.deadline(overrides);
        let value_bytes_max = self.inner.table().value_bytes_max;
        for op in &ops {
            check(op, value_bytes_max)?;
        }
        let bytes = ops.iter().map(op_bytes).sum();
        let _permit = self.inner.reserve(ops.len(), bytes, deadline).await?;
        let level = overrides.level.or(self.inner.options.consistency);
        Ok(call::execute(&self.inner, ops, CallOptions { level, begun, deadline }).await)
    }
}

/// Rejects an oversized key or value, which could make the node close a shared connection.
fn check(op @ Op { key, act, value }: &Op, value_bytes_max: usize) -> Result<()> {
    let overhead = if matches!(act, OpKind::Item(_)) { crate::base::item::OPTIONS_BYTES_MAX } else { 0 };
    let message = match () {
        () if crate::base::database::split(key).1.len() > KEY_BYTES_MAX => {
            format!("ERR key exceeds the limit of {KEY_BYTES_MAX} bytes")
        }
        () if value.len() > value_bytes_max.saturating_add(overhead) && !restore::is_op(op) => {
            format!("ERR a value may have at most {value_bytes_max} bytes, nothing was done")
        }
        () => return Ok(()),
    };
    Err(Error::not_applied(ErrorKind::Command, message))
}
