//! Executes `WAITAOF`, and `WAIT` in a transaction of strong mode.

use std::rc::Rc;
use std::time::Duration;

use super::batch::{self, PendingBatch};
use crate::actors::connection::{ConnectionContext, ConnectionState};
use crate::actors::runtime::task::join_all;
use crate::base::limits::WAIT_MAX;
use crate::base::reply::ReplyKind;
use crate::commands::properties::Special;
use crate::commands::request::{ClusterOp, Request};
use crate::commands::session::SessionCommand;
use crate::commands::session::transaction::ReadyTransaction;
use crate::commands::{ErrorText, Parsed};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;

/// Redisson uses `WAIT` instead only after an error that starts like this one.
const LEADERLESS: &str = "ERR unknown command 'WAITAOF': it needs strong mode without leaderless keyspaces; start the nodes with \
    --fsync always, and use WAIT or TRELLIS CONSISTENCY quorum";

/// Syncs the logs of all shards. Replies with 1 if their leaders have, and with the lowest number of followers that have.
pub(super) async fn wait_for_disks(context: &ConnectionContext, action: &SessionCommand) -> Result<Value, ErrorText> {
    let handles = &context.handles;
    let keyspaces = context.handles.view.load().keyspaces.clone();
    let (Some(groups), false) = (handles.groups(), keyspaces.has_leaderless_keys()) else {
        return Err(LEADERLESS.into());
    };
    let SessionCommand::Answer(Value::Array(arguments)) = action else { return Err(LEADERLESS.into()) };
    let [Value::Int(replicas), Value::Int(timeout_ms)] = arguments[..] else { return Err(LEADERLESS.into()) };
    let timeout = if timeout_ms == 0 { WAIT_MAX } else { Duration::from_millis(timeout_ms as u64).min(WAIT_MAX) };
    let until = handles.clock.monotonic() + timeout;
    let shards = keyspaces.active().flat_map(|rule| rule.groups());
    let counts = join_all(shards.map(|group| groups.sync_logs(group, replicas as usize, until))).await;
    let leaders = counts.iter().all(|(has_leader, _)| *has_leader);
    let followers = counts.iter().map(|(_, followers)| *followers).min().unwrap_or(0);
    Ok(Value::Array(vec![Value::Int(leaders.into()), Value::Int(followers as i64)]))
}

/// As in Redis, waits in a transaction do not block, and concern only the writes before it. In strong mode, `WAIT` is
/// answered here, so that the rest can run in the shard.
pub(super) async fn resolve_queued(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    taken: &mut ReadyTransaction,
) {
    for queued in &mut taken.queue {
        match &mut queued.parsed {
            Ok(Parsed::Session(SessionCommand::Answer(Value::Array(arguments))))
                if queued.command.special == Special::WaitAof =>
            {
                arguments[1] = Value::Int(1);
            }
            Ok(Parsed::Request(Request::Cluster(ClusterOp::Wait { replicas, .. }))) => {
                let requests = vec![Request::Cluster(ClusterOp::Wait { replicas: *replicas, timeout_ms: 1 })];
                let mut reply = ReplyBuf::default();
                batch::flush(context, entry, &mut PendingBatch { requests, ..PendingBatch::default() }, &mut reply)
                    .await;
                let count = if let Some(ReplyKind::Int(count)) = reply.kind(0) { count } else { 0 };
                queued.parsed = Ok(Parsed::Session(SessionCommand::Answer(Value::Int(count))));
            }
            _ => {}
        }
    }
}
