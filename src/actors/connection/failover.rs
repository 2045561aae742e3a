//! `SENTINEL FAILOVER`: makes the master give up its role, and closes its clients' connections as Redis Sentinel does.

use std::time::Duration;

use tokio::time::sleep;

use super::handles::Handles;
use super::{Connections, Service};
use crate::actors::runtime::task::spawn;
use crate::actors::runtime::visit::Visit;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::protocol::native::{PeerRequest, decode_payload};

/// Time for the Sentinels to learn of the new master, before its clients ask them.
const ANNOUNCE_TIME: Duration = Duration::from_millis(300);

/// Errors are reply lines.
pub(super) async fn fail_over(handles: &Handles) -> Result<(), &'static str> {
    let view = handles.view.load_full();
    let has_stepped_down = match handles.update_sentinel(|statuses, _| statuses.master(&view)) {
        Some((peer, _)) if peer == view.me => step_down(handles).await,
        Some((peer, _)) => {
            let reply = handles.call_peer(peer, PeerRequest::StepDown.to_call(), REQUEST_TIMEOUT).await;
            let reply = reply.and_then(|reply| decode_payload(&reply).ok());
            reply.ok_or("ERR the master does not answer, or runs an older release; restart it to move its clients")?
        }
        None => false,
    };
    has_stepped_down.then_some(()).ok_or("NOGOODSLAVE No suitable replica to promote")
}

/// Returns false if no other member can take over.
pub(super) async fn step_down(handles: &Handles) -> bool {
    let shard = handles.view.load().keyspaces.main_shard();
    let has_stepped_down = match handles.groups().zip(shard) {
        Some((groups, shard)) => groups.step_down(shard).await,
        None => handles.update_sentinel(|statuses, view| statuses.step_down(view, handles.clock.unix_ms())),
    };
    if has_stepped_down {
        tracing::info!("no longer the master (SENTINEL FAILOVER)");
        let connections = handles.connection_actors().to_vec();
        spawn(async move {
            sleep(ANNOUNCE_TIME).await;
            for actor in &connections {
                actor.do_send(Visit::new(dismiss_clients));
            }
        });
    }
    has_stepped_down
}

/// Closes the Redis connections of the main port between two requests.
fn dismiss_clients(Connections { context }: &mut Connections) {
    for entry in context.clients.borrow().values() {
        if entry.service == Service::Main && entry.is_stock_client() && entry.from.is_some() {
            entry.is_dismissed.set(true);
            entry.wake();
        }
    }
}
