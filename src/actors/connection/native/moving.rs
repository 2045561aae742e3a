//! Moves a peer's connection from an I/O thread to a data thread. Its messages are for the store, and a link must go
//! silent if that thread hangs.

use actix::prelude::*;
use bytes::BytesMut;

use crate::actors::connection::{ConnectionContext, ConnectionPermit, Connections, Role, Service};
use crate::actors::runtime::task::spawn;
use crate::net::{Handover, Stream, shard_port};

/// A peer that has completed its handshake, with the input that followed it.
#[derive(Message)]
#[rtype(result = "()")]
struct ServePeer(Socket, BytesMut);

enum Socket {
    Detached(Handover),
    /// The reactor of the I/O thread keeps watching it.
    Tls(Stream),
}

pub(super) fn to_data_thread(context: &ConnectionContext, stream: Stream, buf: BytesMut) {
    let shards = context.handles.local.stores.len();
    let shard = stream.peer_address().and_then(|from| shard_port::selected_by(from.port(), shards)).unwrap_or(0);
    let socket = match stream {
        Stream::Tls(_) => Ok(Socket::Tls(stream)),
        _ => stream.hand_over().map(Socket::Detached),
    };
    // After an error, the peer connects again.
    if let Ok(socket) = socket {
        context.handles.connection_actors()[shard].do_send(ServePeer(socket, buf));
    }
}

handlers!(
    fn handle(self: &mut Connections, ServePeer(socket, buf): ServePeer) {
        let stream = match socket {
            Socket::Detached(socket) => socket.take_over().ok(),
            Socket::Tls(stream) => Some(stream),
        };
        let permit = ConnectionPermit::acquire(self.context.handles.census.clone());
        let Some((stream, permit)) = stream.zip(permit.filter(|permit| permit.set_role(Role::Peer))) else { return };
        let (entry, registration) = self.register(&stream, Service::Main, permit);
        let context = self.context.clone();
        let served = entry.clone();
        let task = spawn(async move {
            super::serve_frames(&context, &served, stream, buf).await;
            drop(registration);
        });
        entry.task.replace(Some(task.abort_handle()));
    }
);
