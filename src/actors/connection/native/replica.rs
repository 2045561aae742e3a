//! Passes the records of a `Replicate` frame to the stores and acknowledges them.

use std::rc::Rc;

use bytes::Bytes;

use super::response_queue::InFlightFrame;
use crate::actors::connection::ConnectionContext;
use crate::actors::runtime::task::try_join_all;
use crate::actors::store::MergeFrame;
use crate::base::slot::{PARTITIONS, Partition};
use crate::protocol::native::frame::{self, FrameError};
use crate::protocol::native::{Message, RecordRef};

/// Starts merging `records`, which were decoded from `payload`.
///
/// # Errors
/// A record names an invalid partition. Nothing is applied.
pub(in crate::actors::connection) fn merge(
    context: Rc<ConnectionContext>,
    payload: &Bytes,
    sequence: u64,
    records: &[RecordRef<'_>],
    work: InFlightFrame,
) -> Result<(), FrameError> {
    let local = &context.handles.local;
    let mut shards: Vec<Option<MergeFrame>> = local.stores.iter().map(|_| None).collect();
    for (n, record) in (0u32..).zip(records) {
        let partition = match *record {
            RecordRef::Entry { key, .. } => Partition::of(key),
            RecordRef::Floor { partition, .. } if partition < PARTITIONS => Partition(partition),
            RecordRef::Floor { .. } => return Err(FrameError::Malformed("no such partition".into())),
        };
        let new = || MergeFrame::with_capacity(payload.clone(), records.len() - n as usize);
        shards[local.shard_of(partition)].get_or_insert_with(new).push(n, partition, record);
    }

    // Lease requests also reach the stores from a task. Sending the records sooner would let them overtake their lease.
    tokio::task::spawn_local(async move {
        let stores = context.handles.local.stores.iter();
        let merges = stores.zip(shards).filter_map(|(store, records)| Some(store.send(records?)));
        // If a store has stopped, the node is shutting down and must not acknowledge.
        let Ok(results) = try_join_all(merges).await else { return };

        let mut newer = Vec::new();
        let mut refused = Vec::new();
        for merged in results {
            newer.extend(merged.newer);
            refused.extend(merged.refused);
        }

        // An oversized acknowledgement is dropped as if lost.
        if let Ok(frame) = frame::try_to_bytes(&Message::Acknowledge { sequence, newer, refused }) {
            work.send(frame);
        }
    });
    Ok(())
}
