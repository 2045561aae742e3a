//! Reads the newest values of leaderless keys from all their replicas, and large values in parts.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::members::{ask, ask_encoded, unavailable};
use super::requests::{Request, ValueRequest};
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::{Error, Result};
use crate::actors::runtime::task::try_join_all;
use crate::base::encoding::Encoding;
use crate::base::entry::{Body, BodyRef, Entry, EntryRef};
use crate::base::id::NodeId;
use crate::base::slot::Partition;
use crate::protocol::backup::{Page, ReadPart};
use crate::protocol::chunk::{Chunk, Cursor};
use crate::protocol::dump::{PART_BYTES, Part};
use crate::protocol::export;
use crate::protocol::journal::Change;
use crate::protocol::native::{decode_payload, encode_payload};

/// Returns each key's newest entry and a member that has it. Fails if a replica is down, unless `skips_down` is set.
pub(super) async fn newest(
    handles: &Handles,
    keys: &[Bytes],
    skips_down: bool,
) -> Result<Vec<Option<(NodeId, Entry)>>> {
    let view = handles.view.load_full();
    let routes: Vec<_> = keys.iter().map(|key| view.route(Partition::of(key))).collect();
    let reads = view.peers().filter(|(peer, _)| !skips_down || view.may_answer(*peer)).map(async |(peer, member)| {
        let indexes: Vec<usize> = (0..keys.len()).filter(|n| routes[*n].replicas().any(|it| it == peer)).collect();
        let entries = entries(handles, &member.member.id, indexes.iter().map(|n| keys[*n].clone()).collect()).await?;
        Result::Ok((&member.member.id, indexes.into_iter().zip(entries)))
    });
    let mut newest: Vec<Option<(&NodeId, Entry)>> = vec![None; keys.len()];
    for (node, entries) in try_join_all(reads).await? {
        for (n, entry) in entries.filter_map(|(n, entry)| Some((n, entry?))) {
            if newest[n].as_ref().is_none_or(|(_, best)| supersedes(&entry, best)) {
                newest[n] = Some((node, entry));
            }
        }
    }
    Ok(newest.into_iter().map(|found| found.map(|(node, entry)| (node.clone(), entry))).collect())
}

/// The tombstone that one replica's eviction leaves does not hide the value on another.
fn supersedes(entry: &Entry, other: &Entry) -> bool {
    let has_evicted = |a: &Entry, b: &Entry| a.body == Body::Tombstone && a.version == b.version.successor();
    has_evicted(other, entry) || !has_evicted(entry, other) && entry.version > other.version
}

async fn entries(handles: &Handles, node: &NodeId, keys: Vec<Bytes>) -> Result<Vec<Option<Entry>>> {
    let mut all = Vec::with_capacity(keys.len());
    while all.len() < keys.len() {
        let request = Request::Values(ValueRequest::Entries(keys[all.len()..].to_vec()));
        let reply = Bytes::from(ask_encoded(handles, node, &request).await?);
        let entries = decode_payload::<Vec<Option<EntryRef<'_>>>>(&reply).ok().filter(|entries| !entries.is_empty());
        let owned = |entry: Option<EntryRef<'_>>| Some(entry?.to_entry_with(|value| reply.slice_ref(value)));
        all.extend(entries.ok_or_else(|| unavailable(node, "sent an invalid response"))?.into_iter().map(owned));
    }
    Ok(all)
}

/// The position in one version of a large value, on the member that has it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Position {
    node: NodeId,
    cursor: Cursor,
}

impl Position {
    pub(super) fn start(node: NodeId) -> Self {
        Self { node, cursor: Cursor::default() }
    }
}

/// Reads the next part of a value, and returns the position after it unless it is the last. The entry holds a whole
/// string, or the payload of a [`Part`]. Returns `None` if the value is gone.
pub(super) async fn read_part(
    handles: &Handles,
    key: &Bytes,
    from: Position,
) -> Result<Option<(Entry, Option<Position>)>> {
    let Position { node, mut cursor } = from;
    let mut bytes = Vec::new();
    let is_first = cursor.snapshot == 0;

    loop {
        let request = Request::Values(ValueRequest::Chunk(key.clone(), cursor));
        let Some(encoded) = ask::<Option<Bytes>>(handles, &node, &request).await? else {
            return if cursor.snapshot == 0 {
                Ok(None)
            } else {
                Err(unavailable(&node, "interrupted the copy of a value"))
            };
        };
        let Ok(Chunk {
            entry: entry @ EntryRef { body: BodyRef::Live { value, marks, .. }, .. }, checksum, next, ..
        }) = decode_payload(&encoded)
        else {
            return Err(unavailable(&node, "sent an invalid response"));
        };

        bytes.extend_from_slice(value);
        let value = match (marks.encoding(), next) {
            (Encoding::Collection(kind), _) if next.is_none() || bytes.len() >= PART_BYTES => {
                let checksum = next.is_none().then_some(checksum);
                let wall = handles.clock.wall_offset();
                Part { is_first, checksum, edits: &bytes, wall }.pack(kind)
            }
            (_, None) => bytes.into(),
            (_, Some(next)) => {
                cursor = next;
                continue;
            }
        };
        return Ok(Some((entry.to_entry_with(|_| value), next.map(|cursor| Position { node, cursor }))));
    }
}

impl Handles {
    /// Returns an HTTP status and a JSON body. The caller must have checked that the user is an admin.
    pub(crate) async fn backup_part(&self, request: ReadPart) -> (u16, serde_json::Value) {
        match backup_part(self, request).await {
            Ok(page) => (200, page.to_json()),
            Err(error) => (error.status, serde_json::json!({ "error": error })),
        }
    }
}

async fn backup_part(handles: &Handles, ReadPart { key, position }: ReadPart) -> Result<Page> {
    let from = match position {
        Some(position) => decode_payload(&position).map_err(|_| Error::invalid("position", "is malformed"))?,
        None => {
            let found = newest(handles, std::slice::from_ref(&key), true).await?.pop().flatten();
            let large = found.filter(|(_, entry)| entry.as_ref().encoding() == Some(Encoding::Reference));
            Position::start(large.ok_or_else(|| Error::not_found("collection"))?.0)
        }
    };
    let part = read_part(handles, &key, from).await?;
    let (mut entry, next) = part
        .filter(|(entry, _)| matches!(entry.as_ref().encoding(), Some(Encoding::Collection(_))))
        .ok_or_else(|| Error::not_found("collection"))?;
    if let Body::Live { value, marks, deadline } = &mut entry.body {
        *marks = export::metadata(value);
        *deadline = deadline.map(|at| handles.clock.wall_offset().to_wall(at));
    }
    let mut encoded = Vec::new();
    Change::Entry { key: &key, entry: entry.as_ref() }.encode(&mut encoded);
    Ok(Page { records: vec![(key, encoded.into())], cursor: next.map(|next| encode_payload(&next).into()) })
}
