//! Completes a group of items for an RDB file: reads exact expiry times, and collections too large for one reply.

use bytes::Bytes;

use trellis::base::hlc::UnixMs;
use trellis::client::Error;
use trellis::protocol::backup::ReadPart;

use super::omissions::key_name;
use crate::archive::reader;
use crate::connection::admin::{reason, send_encoded};
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::scan::items::Group;

/// A key that is ready to be written.
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) expires_at: Option<UnixMs>,
    pub(super) content: Content,
}

pub(super) enum Content {
    String(Bytes),
    /// A Trellis payload, or those of all parts.
    Collection(Vec<Bytes>),
}

/// Takes the items out of a group.
pub(super) async fn entries(cluster: &Cluster, group: &mut Group) -> Result<Vec<Entry>, Error> {
    group.correct_ttls(cluster, 0).await?;

    let strings = group.items.drain(..).map(|(key, item)| (key, item.ttl, Content::String(item.value)));
    let others = group.collections.drain(..).map(|(key, item)| (key, item.ttl, Content::Collection(vec![item.value])));
    let mut entries = Vec::new();
    for (key, ttl, content) in strings.chain(others) {
        let expires_at = ttl.map(|ttl| group.at.saturating_add(ttl.as_millis() as UnixMs));
        entries.push(Entry { key, expires_at, content });
    }
    Ok(entries)
}

/// Reads a large collection in parts. Returns `None` if the key must be read whole: it is not a large leaderless
/// collection, the user is not an admin, or the node is too old.
pub(super) async fn in_parts(cluster: &Cluster, key: &Bytes) -> Result<Option<Entry>, Failure> {
    let mut next = Some(ReadPart::first(key.clone()));
    let mut parts = Vec::new();
    let mut expires_at = None;

    while let Some(request) = next {
        let (status, body) = send_encoded(cluster, &request.encode()).await?;
        let part = request.advance(&body).and_then(|(encoded, rest)| Some((reader::entries(&encoded)?.pop()?, rest)));
        let Some((part, rest)) = part else {
            if parts.is_empty() && matches!(status, 403 | 404 | 409) {
                return Ok(None);
            }
            return Err(Failure::Request(format!("cannot export {}: {}", key_name(key), reason(status, &body))));
        };

        parts.push(part.value);
        next = rest;
        expires_at = part.deadline;
    }
    Ok(Some(Entry { key: key.clone(), expires_at, content: Content::Collection(parts) }))
}
