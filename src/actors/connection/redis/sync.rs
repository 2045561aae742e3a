//! Executes `SYNC` for `redis-cli --rdb`: relays the output of `trellis-cli export --format rdb` as fast as the client
//! reads it.
//!
//! As in Redis's diskless replication, the file lies between two copies of a random mark. The second copy is sent only
//! once the export has succeeded, so a client cannot mistake a partial file for a complete one.

use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::pin::{Pin, pin};
use std::task::{Poll, ready};

use bytes::{Buf, BytesMut};
use tokio_util::io::poll_read_buf;

use super::blocking::Socket;
use super::functions;
use crate::actors::connection::local_cli::LocalCli;
use crate::actors::connection::{ConnectionContext, ConnectionState, Incoming};
use crate::base::counters::Counter;
use crate::base::reply::ReplyKind;
use crate::base::user::Right;
use crate::commands::ErrorText;
use crate::commands::properties::Special;
use crate::commands::session::SessionCommand;
use crate::commands::session::control::Replies;
use crate::commands::sync::NO_REPLICAS;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;

/// The node holds this much of a file at a time.
const CHUNK_BYTES: usize = 64 * 1024;
const NOT_ADMIN: &str = "NOPERM SYNC needs an admin with access to all keys";
const TOO_MANY: &str = "BUSY this node is sending too many RDB files, nothing was done";
const NOT_ALONE: &str = "ERR SYNC needs a Redis connection, outside a transaction";

/// Executes `REPLCONF`.
pub(super) fn configure(entry: &ConnectionState, action: &SessionCommand) -> Result<Value, ErrorText> {
    entry.sync_options.set(entry.sync_options.get().changed_by(action)?);
    Ok(Value::OK)
}

/// The error for a `SYNC` that [`send`] does not get.
pub(super) fn refusal(entry: &ConnectionState) -> ErrorText {
    if entry.sync_options.get().allows_sync() { NOT_ALONE } else { NO_REPLICAS }.into()
}

pub(super) fn is_requested(entry: &ConnectionState, parsed: &Incoming) -> bool {
    entry.sync_options.get().allows_sync()
        && parsed.as_ref().is_ok_and(|(command, _)| command.special == Special::Sync)
        && entry.session.borrow().replies() == Replies::On
}

/// Sends the file, or an error if none of it is ready. The connection must then close.
pub(super) async fn send(
    context: &ConnectionContext,
    entry: &ConnectionState,
    socket: &mut Socket<'_>,
    out: &mut ReplyBuf,
) {
    entry.session.borrow_mut().note("sync", context.now());
    let user = entry.session.borrow().login().user().cloned();
    if user.is_some_and(|user| user.needs(Right::Admin).and(user.needs_all_keys()).is_err()) {
        context.count(Counter::Denied);
        return out.push_error(NOT_ADMIN.as_bytes());
    } else if entry.sync_options.get().is_functions_only {
        let file = functions::caught_up(context).await.to_rdb();
        out.write(format!("${}\r\n", file.len()).as_bytes());
        out.write(&file);
        return out.close(ReplyKind::Value);
    }

    let Ok(_permit) = context.handles.services().permits.exports.try_acquire() else {
        context.count(Counter::Busy);
        return out.push_error(TOO_MANY.as_bytes());
    };

    let mark = hex::encode(rand::random::<[u8; 20]>());
    let mut header = Some(format!("$EOF:{mark}\r\n"));
    let result = relay(context, entry, socket, &mut header, out).await;
    entry.stalled.set(None);

    let client = entry.session.borrow().address().to_owned();
    match result {
        Ok(warnings) => {
            tracing::info!(client, warnings, "RDB export complete");
            out.write(mark.as_bytes());
            out.close(ReplyKind::Value);
        }
        Err(error) => {
            tracing::warn!(client, %error, "RDB export failed");
            context.count(Counter::CommandErrors);
            if header.is_some() {
                out.push_error(format!("ERR cannot export the data: {error}").as_bytes());
            }
        }
    }
}

/// Takes and sends the header with the first bytes of the file. Returns the warnings of the export.
async fn relay(
    context: &ConnectionContext,
    entry: &ConnectionState,
    socket: &mut Socket<'_>,
    header: &mut Option<String>,
    out: &mut ReplyBuf,
) -> io::Result<String> {
    let handles = &context.handles;
    let args = ["export", "-", "--format", "rdb"].map(Path::new);
    let mut cli = LocalCli::start(handles, &args, handles.live.data_dir.as_deref())?;
    let mut file = cli.take_stdout();
    let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
    let mut finish = pin!(cli.finish(handles));
    let mut output = None;

    poll_fn(|cx| {
        if output.is_none()
            && let Poll::Ready(finished) = finish.as_mut().poll(cx)
        {
            output = Some(finished?);
        }

        loop {
            if socket.poll(cx, context, entry, out).is_ready() {
                return Poll::Ready(Err(io::Error::other("the connection is closing")));
            } else if out.has_remaining() {
                return Poll::Pending;
            }

            let is_end = ready!(poll_read_buf(Pin::new(&mut file), cx, &mut chunk))? == 0;
            // A partial chunk waits for the result, so that an early failure can still be an error reply.
            if chunk.len() >= CHUNK_BYTES || is_end && output.is_some() {
                out.clear();
                out.write(header.take().unwrap_or_default().as_bytes());
                out.write(&chunk);
                out.close(ReplyKind::Value);
                chunk.clear();
            }
            if is_end {
                let Some(output) = &output else { return Poll::Pending };
                return Poll::Ready(Ok(String::from_utf8_lossy(&output.stderr).into_owned()));
            }
        }
    })
    .await
}
