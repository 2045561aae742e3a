//! Reads the function libraries of a cluster or a Redis server.

use bytes::Bytes;

use trellis::client::{Error, Value};

use crate::connection::cluster::Cluster;
use crate::connection::errors::{Reason, ServerError};
use crate::connection::retry::with_retries;

/// Returns the source of each library. A cluster of release 0.2.0 has none.
pub(crate) async fn sources(cluster: &Cluster) -> Result<Vec<Bytes>, Error> {
    match with_retries(async || cluster.client.command(["FUNCTION", "LIST", "WITHCODE"]).await).await {
        Err(error) if ServerError::of(&error).reason == Reason::UnknownCommand => Ok(Vec::new()),
        reply => reply.map(sources_in),
    }
}

/// Reads the reply of `FUNCTION LIST WITHCODE`, in which the source is a library's last field.
pub(crate) fn sources_in(reply: Value) -> Vec<Bytes> {
    let Value::Array(libraries) = reply else { return Vec::new() };
    let last_field = |library| match library {
        Value::Array(mut fields) => fields.pop(),
        Value::Map(mut fields) => fields.pop().map(|(_, value)| value),
        _ => None,
    };
    let source = |library| if let Value::Bulk(source) = last_field(library)? { Some(source) } else { None };
    libraries.into_iter().filter_map(source).collect()
}
