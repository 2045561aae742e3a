//! Serves chunks of values to replicas that fetch them.
//!
//! The first request opens a *snapshot* of the one value, so that all chunks have the same version while writes
//! continue.

use actix::prelude::*;
use bytes::Bytes;

use crate::actors::store::deferred::NeedsValues;
use crate::actors::store::{DeferredReply, StoreActor, Unread};
use crate::base::counters::Counter;
use crate::base::hlc::UnixMs;
use crate::base::vec_map::VecMap;
use crate::protocol::chunk::Cursor;
use crate::storage::Snapshot;

/// Open snapshots per store. A further one replaces the least recently used.
const SNAPSHOTS_MAX: usize = 64;
/// A snapshot is closed after this long without a request.
const IDLE_MS_MAX: u64 = 3_000;
/// The snapshot number in the cursor of a transfer's first request.
const NEW_SNAPSHOT: u64 = 0;

#[derive(Default)]
pub(super) struct Snapshots {
    /// By key and number.
    open: VecMap<(Bytes, u64), OpenSnapshot>,
    last_number: u64,
}

struct OpenSnapshot {
    snapshot: Snapshot,
    last_used: UnixMs,
}

impl Snapshots {
    pub(super) fn expire(&mut self, now: UnixMs) {
        self.open.retain(|_, open| now < open.last_used + IDLE_MS_MAX);
    }
}

/// Returns an encoded chunk, or `None` if the value or the snapshot is gone.
#[derive(Message)]
#[rtype(result = "Result<Option<Vec<u8>>, Unread>")]
pub(crate) struct ReadChunk {
    pub(crate) key: Bytes,
    pub(crate) cursor: Cursor,
}

impl NeedsValues for ReadChunk {
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        (self.cursor.snapshot == NEW_SNAPSHOT).then_some(&self.key).into_iter()
    }

    fn refused(&self, _: &'static str) -> Self::Result {
        Err(Unread)
    }
}

handlers!(
    fn handle(self: &mut StoreActor, read: ReadChunk, ctx: &mut Context<Self>) -> DeferredReply<ReadChunk> {
        match self.with_values(read, ctx) {
            Ok(read) => DeferredReply::now(Ok(self.read_chunk(read))),
            Err(deferred) => deferred,
        }
    }
);

impl StoreActor {
    fn read_chunk(&mut self, ReadChunk { key, mut cursor }: ReadChunk) -> Option<Vec<u8>> {
        let Snapshots { open, last_number } = &mut self.transfers.snapshots;
        let snapshot = if cursor.snapshot == NEW_SNAPSHOT {
            *last_number += 1;
            cursor.snapshot = *last_number;
            self.core.snapshot_value(&key)?
        } else {
            open.remove(&(key.clone(), cursor.snapshot))?.snapshot
        };

        let (chunk, is_last) = snapshot.chunk(cursor)?;
        if !is_last {
            if open.len() == SNAPSHOTS_MAX {
                let oldest = open.iter().min_by_key(|(_, open)| open.last_used).map(|(id, _)| id.clone())?;
                open.remove(&oldest);
            }
            open.insert((key, cursor.snapshot), OpenSnapshot { snapshot, last_used: self.clock.unix_ms() });
        }

        self.counters.add(Counter::ChunkBytes, chunk.len() as u64);
        Some(chunk)
    }
}
