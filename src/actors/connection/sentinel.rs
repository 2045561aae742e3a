//! Updates the node's Sentinel state, and publishes its changes to subscribers.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::time::timeout;

use super::Connections;
use super::handles::Handles;
use crate::actors::replication::{PeerError, call_peer_within};
use crate::actors::runtime::wait::wait_until;
use crate::base::mutex::lock;
use crate::cluster::sentinel::{Announcement, Statuses};
use crate::cluster::view::View;
use crate::protocol::native::Ask;
use crate::protocol::native::frame::Call;

/// Longest wait for each step of [`confirm_master`]. Clients often give a Sentinel only 100 ms.
const CONFIRM_MAX: Duration = Duration::from_millis(30);
/// Longest wait for the successor of a leader whose process has ended.
const ELECTION_MAX: Duration = Duration::from_millis(1_500);

impl Handles {
    /// Reads or changes the members' statuses, and publishes the events that result.
    pub(crate) fn update_sentinel<T>(&self, change: impl FnOnce(&mut Statuses, &View) -> T) -> T {
        // The lock keeps the events in order.
        let mut statuses = lock(&self.services().sentinel.statuses);
        let view = self.view.load();
        let result = change(&mut statuses, &view);
        self.publish_topology(&statuses, &view);
        result
    }

    fn publish_topology(&self, statuses: &Statuses, view: &View) {
        let state = &self.services().sentinel;
        let Some(port) = state.port.get() else { return };
        let Some(new) = statuses.topology(view, self.settings.consistency).map(Arc::new) else { return };
        let Some(old) = state.topology.swap(Some(new.clone())).filter(|old| *old != new) else { return };
        if !new.master.has_address_of(&old.master) {
            tracing::info!(host = new.master.host, port = new.master.port, "sentinel names a new master");
        }
        let events = port.config.names.iter().flat_map(|name| new.events_since(&old, name));
        let events = Events(events.map(|(channel, message)| (channel, message.into())).collect());
        for actor in self.connections.get().into_iter().flatten() {
            actor.do_send(events.clone());
        }
    }
}

/// Replaces a master whose process has ended, without waiting for gossip. Its clients ask for the master at once, and
/// many retry only a few times, or after seconds. Concurrent callers share one check.
pub(super) async fn confirm_master(handles: &Handles) {
    let state = &handles.services().sentinel;
    let asked_at = handles.clock.monotonic();
    let mut confirmed_at = state.confirmed_at.lock().await;
    if *confirmed_at > Some(asked_at) {
        return;
    }
    *confirmed_at = Some(handles.clock.monotonic());
    let view = handles.view.load_full();
    let master = handles.update_sentinel(|statuses, _| statuses.master(&view)).filter(|(peer, _)| *peer != view.me);
    let Some((peer, Some(address))) = master.map(|(peer, known)| (peer, known.address)) else { return };
    let ping = call_peer_within(&handles.local.replications[0], peer, Call::ask(&Ask::Ping), CONFIRM_MAX);
    // A link also fails if the member is only busy, but then its port is still open.
    if let Err(PeerError::Link(_)) = ping.await
        && let Err(error) = handles.identity.net.connect(address, CONFIRM_MAX).await
        && error.kind() == ErrorKind::ConnectionRefused
    {
        let had_failed = lock(&state.statuses).has_failed(peer);
        handles.update_sentinel(|statuses, _| statuses.mark_failed(peer));
        if !had_failed {
            await_election(handles, &view).await;
        }
    }
}

/// In strong mode, waits for a leader after that of `before`.
async fn await_election(handles: &Handles, before: &View) {
    let Some((groups, shard)) = handles.groups().zip(before.keyspaces.main_shard()) else { return };
    groups.wake(shard);
    let _ = timeout(ELECTION_MAX, wait_until(CONFIRM_MAX / 6, &|| handles.view.load().roles() != before.roles())).await;
    handles.update_sentinel(|_, _| ());
}

/// Handles another member's announcement.
pub(super) fn answer(handles: &Handles, request: &[u8]) -> Result<Vec<u8>, &'static str> {
    let announcement = Announcement::decode(request).ok_or("ERR invalid announcement")?;
    handles.services().sentinel.asked.notify_one();
    let receive = |statuses: &mut Statuses, view: &View| {
        if statuses.reports_failure(&announcement) {
            handles.clock.freezes().note_replaced(handles.clock.uptime(), "a Sentinel reported this node as failed");
        }
        statuses.receive(view, &announcement, handles.clock.unix_ms())
    };
    Ok(announcement.encode_answer(handles.update_sentinel(receive).ok_or("ERR unknown member")?))
}

/// Channels and messages for the subscribers on the Sentinel port.
#[derive(Clone, Message)]
#[rtype(result = "()")]
struct Events(Arc<[(&'static str, Bytes)]>);

handlers!(
    fn handle(self: &mut Connections, Events(events): Events) {
        for entry in self.context.clients.borrow().values().filter(|entry| entry.is_sentinel()) {
            for (channel, message) in events.iter() {
                entry.subscriber.deliver(channel, message);
            }
        }
    }
);
