//! Serves Redis clients. This file has the connection loop: read, decode, execute, write.

mod acl;
mod batch;
mod blocking;
pub(super) mod cursors;
pub(super) mod database;
pub(super) mod execute;
mod fast_path;
mod functions;
mod observe;
mod save;
pub(super) mod script_members;
pub(crate) mod script_node;
mod scripts;
mod search;
mod sentinel;
mod session;
pub(super) mod statistics;
mod sync;
pub mod topology;
mod transaction;
mod wait;
pub(super) mod waiters;

use std::rc::Rc;

use bytes::{Buf, BytesMut};

use self::blocking::Socket;
use super::flow::drain;
use super::io::{IoState, finish, wait_for_io};
use super::push::pubsub;
use super::{ConnectionContext, ConnectionState, WaitState, login};
use crate::base::counters::Counter;
use crate::net::Stream;
use crate::protocol::resp::decode::Decoder;
use crate::protocol::resp::encode::ReplyBuf;

/// Serves the connection until the client disconnects, violates the protocol or sends `QUIT`.
pub(super) async fn serve(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    mut stream: Stream,
    buf: BytesMut,
) -> std::io::Result<()> {
    entry.subscriber.allow();
    let mut decoder = Decoder::new(context.handles.settings.value_bytes_max);
    decoder.replaces_oversized = true;
    if entry.is_sentinel() {
        decoder = Decoder::new(sentinel::ARGUMENT_BYTES_MAX);
        sentinel::admit(context, entry);
    }
    let out = ReplyBuf::new(entry.session.borrow().wire());
    let mut state = IoState::new(context, entry, decoder, buf, out).await;
    let mut unchecked = None;
    while process_input(context, entry, &mut stream, &mut state, &mut unchecked).await
        && wait_for_io(context, entry, &mut stream, &mut state).await?
    {}
    state.decoder = Decoder::new(0);
    finish(context, entry, stream, state).await
}

/// Executes the complete commands in the buffer. Returns false if the connection must close.
async fn process_input(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    stream: &mut Stream,
    state: &mut IoState<Decoder>,
    unchecked: &mut sentinel::Unchecked,
) -> bool {
    let mut commands = Vec::new();
    if state.has_deferred && !state.has_room() {
        return true;
    }

    loop {
        if drain::must_close(context, entry) {
            return false;
        }

        let ops_max = login::ops_max(entry, &mut state.decoder).min(state.batch_size.get());
        let mut leading = None;
        let mut found = 0;
        let decoded = state.decoder.decode_with(&mut state.buf, ops_max, &mut commands, |raw| {
            // Only the general path makes a request wait for the confirmation.
            if entry.subscriber.unconfirmed.is_empty() {
                leading = fast_path::leading_requests(context, entry, raw);
            }
            found = raw.len();
            leading.as_ref().map_or(0, |run| run.requests.len())
        });

        let buffered = state.buf.len();
        if found > 0 {
            entry.wait_state.set(WaitState::Processing);
            let before = state.out.remaining();
            let socket = Socket { stream, input: &mut state.buf, share: &state.share };
            let open = if entry.is_sentinel() {
                Box::pin(sentinel::batch(context, entry, unchecked, &mut commands, &mut state.out)).await
            } else if let Some(run) = leading.as_mut().filter(|_| commands.is_empty()) {
                batch::flush(context, entry, run, &mut state.out).await;
                true
            } else {
                execute::batch(context, entry, leading, &mut commands, &mut state.out, Some(socket)).await
            };

            state.batch_size.adapt(found, state.out.remaining().saturating_sub(before));
            state.queued = entry.transaction.borrow().held_bytes() + entry.subscriber.held_bytes();
            if !open {
                return false;
            }
            pubsub::append_pending(entry, &mut state.out);
        }

        if let Err(error) = decoded {
            context.count(Counter::RespErrors);
            state.out.push_value(&error.reply());
            return false;
        }

        // A blocking command may have read more input.
        state.has_deferred = found == ops_max || state.buf.len() > buffered;
        if !state.has_deferred || !state.has_room() {
            return true;
        }
    }
}
