//! Takes clients off a node that is about to stop. Stock clients reconnect after a closed connection but do not retry
//! an error reply, so their requests are answered until the connection closes between two of them.
//!
//! Peers are served until the clients are gone. If they were refused earlier, they would choose another coordinator for
//! keys that this node still coordinates for its own clients. Tested in `tests/integration/clients/stock.rs`.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::time::{sleep, timeout};

use crate::actors::connection::handles::Handles;
use crate::actors::connection::{ConnectionContext, ConnectionState, Connections, READ_BYTES_FIRST};
use crate::actors::runtime::query::ask;
use crate::actors::runtime::wait::wait_until_async;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::net::Stream;

/// How long the node serves as usual after readiness has begun to fail.
const NOTICE: Duration = Duration::from_millis(400);
/// Longest wait for clients to finish a request, pipeline or transaction, and later to read their last replies.
const CLOSE_MAX: Duration = Duration::from_millis(500);
const POLL_EVERY: Duration = Duration::from_millis(10);
/// A half-closed connection is dropped once its client has sent nothing for this long.
const LINGER: Duration = Duration::from_millis(100);

/// Drains the node's clients, then the requests of its peers. After `announce`, which tells clients where else to go,
/// this takes at most `NOTICE + CLOSE_MAX + REQUEST_TIMEOUT`.
pub(in crate::actors) async fn drain(
    handles: &Handles,
    announce: impl Future<Output = ()>,
    close_listeners: impl FnOnce(),
) {
    let drain = &handles.services().drain;
    drain.begin();
    announce.await;
    sleep(NOTICE).await;
    close_listeners();
    drain.begin_closing();
    wait_for_clients(handles).await;
    handles.census.stopping.store(true, Relaxed);
    let finished = async {
        wait_for_ops(handles, POLL_EVERY).await;
        wait_for_clients(handles).await;
    };
    let _ = timeout(REQUEST_TIMEOUT, finished).await;
}

/// Waits until no client operation is in flight.
pub(in crate::actors) async fn wait_for_ops(handles: &Handles, interval: Duration) {
    let stats = || ask(handles.connection_actors(), || crate::actors::connection::AskStats);
    wait_until_async(interval, &|| Box::pin(async { stats().await.iter().all(|stats| stats.inflight_ops == 0) })).await;
}

async fn wait_for_clients(handles: &Handles) {
    let are_gone = async || {
        handles.visit_connections(wake_clients).await.iter().all(|open| *open == 0)
            && !handles.services().drain.has_http_requests()
    };
    let _ = timeout(CLOSE_MAX, wait_until_async(POLL_EVERY, &|| Box::pin(are_gone()))).await;
}

/// Makes RESP and memcached connections check whether they should close. Returns how many are open.
fn wake_clients(Connections { context }: &mut Connections) -> usize {
    let clients = context.clients.borrow();
    for entry in clients.values() {
        entry.wake();
    }
    clients.values().filter(|entry| entry.is_stock_client()).count()
}

/// Returns true if the connection must close instead of starting another request. Native clients get `SHUTDOWN`
/// instead, which they retry on another node.
pub(in crate::actors::connection) fn must_close(context: &ConnectionContext, entry: &ConnectionState) -> bool {
    context.is_stopping() && entry.is_stock_client()
}

/// Discards input after the last reply, at the longest until the node stops. Closing a socket with unread input resets
/// the connection, which can destroy replies that the client has not received yet.
pub(in crate::actors::connection) async fn linger(stream: &mut Stream) {
    let mut discarded = vec![0; READ_BYTES_FIRST];
    while let Ok(Ok(1..)) = timeout(LINGER, stream.read(&mut discarded)).await {}
}
