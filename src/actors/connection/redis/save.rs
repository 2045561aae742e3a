//! Executes `SAVE`, `BGSAVE` and `BGREWRITEAOF`. The log has every write, so the first two only wait until it is on
//! disk.

use std::time::Duration;

use futures_util::future::{OptionFuture, join};
use tokio::sync::oneshot;

use crate::actors::connection::ConnectionContext;
use crate::commands::ErrorText;
use crate::protocol::resp::value::Value;

/// With `--fsync os`, gigabytes may be waiting for the disk.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
const NO_DATA_DIR: &str =
    "ERR this node has no data directory; start it with --data-dir, or run `trellis-cli backup DIR` for a copy";
const FAILED: &str = "ERR cannot sync the data directory; see the server log";

pub(super) async fn sync_log(context: &ConnectionContext) -> Result<(), ErrorText> {
    let disk = context.handles.disk.as_ref().ok_or(NO_DATA_DIR)?;
    if disk.is_failed() {
        return Err(FAILED.into());
    }
    let (done, synced) = oneshot::channel();
    disk.sync(Box::new(move |result| _ = done.send(result)));
    let shards = OptionFuture::from(context.handles.groups().map(|groups| groups.sync_local_logs()));
    match tokio::time::timeout(SYNC_TIMEOUT, join(synced, shards)).await {
        Ok((Ok(Ok(())), None | Some(true))) => Ok(()),
        _ => Err(FAILED.into()),
    }
}

/// Starts to replace the log with a snapshot.
pub(super) fn rewrite_log(context: &ConnectionContext) -> Result<Value, ErrorText> {
    context.handles.disk.as_ref().ok_or(NO_DATA_DIR)?.request_snapshot();
    if let Some(groups) = context.handles.groups() {
        groups.request_snapshots();
    }
    Ok(Value::simple("Background append only file rewriting started"))
}
