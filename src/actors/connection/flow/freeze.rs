//! Closes the client connections whose requests must not run after the node was frozen.

use crate::actors::connection::{ConnectionContext, ConnectionState};
use crate::actors::runtime::freeze_guard::Verdict;
use crate::base::counters::Counter;

/// Returns if the connection's next request may run. Otherwise it ends the connection, whose task must be the caller.
pub(in crate::actors::connection) async fn check(
    context: &ConnectionContext,
    entry: &ConnectionState,
    expects_reply: bool,
) {
    match entry.freeze.verdict(&context.handles.clock, &context.handles.view).await {
        Verdict::Serve => {}
        Verdict::Abandoned if !expects_reply => {}
        Verdict::Abandoned | Verdict::Replaced => {
            close(context, entry);
            std::future::pending().await
        }
    }
}

/// Closes the connections from before a freeze in which this node was replaced, including idle ones.
pub(in crate::actors::connection) fn close_replaced(context: &ConnectionContext, handled: &mut std::time::Duration) {
    let clock = &context.handles.clock;
    if std::mem::replace(handled, clock.freezes().latest().replaced) != *handled {
        let clients = context.clients.borrow();
        let clients = clients.values().filter(|entry| entry.is_client() && !entry.is_sentinel());
        for entry in clients.filter(|entry| entry.freeze.is_replaced(clock)) {
            close(context, entry);
        }
    }
}

fn close(context: &ConnectionContext, entry: &ConnectionState) {
    context.count(Counter::ConnectionsFrozen);
    if let Some(task) = &*entry.task.borrow() {
        task.abort();
    }
}
