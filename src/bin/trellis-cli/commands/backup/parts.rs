//! Saves leaderless collections that are too large for one payload. Each part is a block of its own.

use bytes::Bytes;

use trellis::protocol::backup::ReadPart;

use crate::archive::blocking;
use crate::archive::writer::Writer;
use crate::connection::admin::{reason, send_encoded};
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::replies::quoted;

/// Returns false if the key must be read whole: it is not a large collection, the user is not an admin, or the node is
/// too old.
pub(super) async fn save(cluster: &Cluster, mut to: Writer, key: &Bytes) -> Result<(Writer, bool), Failure> {
    let mut next = Some(ReadPart::first(key.clone()));
    let mut has_begun = false;

    while let Some(request) = next {
        let (status, body) = send_encoded(cluster, &request.encode()).await?;
        let Some((entry, rest)) = request.advance(&body) else {
            if !has_begun && matches!(status, 403 | 404 | 409) {
                return Ok((to, false));
            }
            return Err(Failure::Request(format!("cannot save {}: {}", quoted(key), reason(status, &body))));
        };

        to = blocking(move || to.add_encoded(&entry, 1)).await?;
        next = rest;
        has_begun = true;
    }
    Ok((to, true))
}
