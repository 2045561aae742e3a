//! `get`, `put` and `delete` with siblings and contexts.

use std::time::Duration;

use serde_json::{Value as Json, json};

use trellis::client::causal::{Reply, Sibling};
use trellis::protocol::base64;

use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::terminal::{escape, line};

/// Prints the context, even of a missing key, and then the siblings.
pub(crate) async fn get_siblings(cluster: &Cluster, key: &[u8], context: Option<&str>) -> Result<(), Failure> {
    let reply = cluster.send(cluster.client.get_causal(key, context.filter(|text| !text.is_empty()))).await?;
    if cluster.json {
        let siblings: Json = reply.siblings.iter().map(describe).collect();
        line(&json!({ "context": reply.context, "siblings": siblings }).to_string())?;
    } else {
        line(&reply.context)?;
        for sibling in &reply.siblings {
            line(&escape(&sibling.value))?;
        }
    }

    if reply.siblings.is_empty() { Err(Failure::Request("key not found".into())) } else { Ok(()) }
}

/// Stores `value`, or deletes if there is none, and prints the new context.
pub(crate) async fn write_causal(
    cluster: &Cluster,
    key: &[u8],
    value: Option<Vec<u8>>,
    context: &str,
    ttl: Option<Duration>,
) -> Result<(), Failure> {
    let request = match value {
        Some(value) => cluster.client.put_causal(key, value, (!context.is_empty()).then_some(context), ttl),
        None => cluster.client.delete_causal(key, context),
    };

    let Reply { context, count, replaced, .. } = cluster.send(request).await?;
    let json = json!({ "context": context, "count": count, "replaced": replaced });
    line(&if cluster.json { json.to_string() } else { context })
}

fn describe(sibling: &Sibling) -> Json {
    let value = base64::encode(&sibling.value);
    let version = sibling.version.to_text();
    json!({ "value_base64": value, "version": version, "expires_ms": sibling.expires_ms })
}
