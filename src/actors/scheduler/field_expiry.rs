//! Removes expired hash fields in the background.
//!
//! A removal gives the hash a new version. It runs at `quorum`, because a version derived from a stale copy would
//! replace acknowledged writes.
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

use std::time::Duration;

use actix::MailboxError;
use bytes::Bytes;

use crate::actors::connection::handles::Handles;
use crate::actors::router::Batch;
use crate::actors::runtime::task::join_all;
use crate::base::level::Level;
use crate::base::reply::Wire;
use crate::commands::hash::expiry::purge_op;
use crate::commands::request::Request;
use crate::storage::values::field_expiry::Cursor;

/// The pauses after each step of a search, and after a search that has caught up.
const STEP_PAUSE: Duration = Duration::from_millis(1);
const SEARCH_PAUSE: Duration = Duration::from_millis(200);

/// Runs until the stores stop.
pub(super) async fn run(handles: Handles) {
    join_all((0..handles.local.stores.len()).map(|shard| run_shard(&handles, shard))).await;
}

async fn run_shard(handles: &Handles, shard: usize) -> Result<(), MailboxError> {
    loop {
        let mut next = Some(Cursor::default());
        let mut has_backlog = false;
        while let Some(cursor) = next {
            let found = handles.local.expired_fields(shard, cursor).await?;
            if !found.keys.is_empty() {
                has_backlog |= purge(handles, shard, &found.keys).await? && found.is_full();
            }
            next = found.next;
            tokio::time::sleep(if next.is_some() || has_backlog { STEP_PAUSE } else { SEARCH_PAUSE }).await;
        }
    }
}

/// Returns true if any removal succeeded.
async fn purge(handles: &Handles, shard: usize, keys: &[Bytes]) -> Result<bool, MailboxError> {
    let requests = keys.iter().cloned().map(purge_op).map(Request::One).collect();
    let now = handles.clock.monotonic();
    let batch = Batch::new(requests, Wire::Resp3, Level::Quorum, now);
    let replies = handles.routers[shard].send(batch).await?;
    Ok((0..keys.len()).any(|n| replies.error(n).is_none()))
}
