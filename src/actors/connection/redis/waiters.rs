//! Tracks this node's blocked clients, registers them with the replicas of their keys, and delivers their wake-ups.
//! The rules are in `cluster::blocked`.

use std::collections::BTreeSet;
use std::sync::MutexGuard;
use std::task::{Poll, Waker};
use std::time::Duration;

use crate::actors::connection::handles::Handles;
use crate::actors::connection::services::blocked::{Blocked, State};
use crate::actors::connection::{ConnectionState, Connections};
use crate::actors::replication::notify_peer;
use crate::actors::store::{UpdateWaits, WakeWaits};
use crate::base::vec_map::VecMap;
use crate::cluster::blocked::Events;
use crate::cluster::raft::placement::wanted_nodes;
use crate::cluster::view::PeerIx;
use crate::protocol::keyspace::{GroupId, Scope};
use crate::protocol::native::frame::Call;
use crate::protocol::native::{Answer, Ask};
use crate::protocol::record::{decode, encode};
use crate::protocol::waiters::{Wait, WaitEvent, WaitMessage, Wanted};

/// Renewals also reach new and restarted replicas, and make up for lost messages.
pub(in crate::actors::connection) const RENEW_EVERY: Duration = Duration::from_secs(1);
const WAITS_PER_MESSAGE: usize = 512;

/// Why a blocked command resumes.
pub(super) enum Signal {
    /// The key with this index may have data.
    Ready(usize),
    Unblocked {
        with_error: bool,
    },
}

/// A command in the queues of its keys, which it leaves when dropped.
pub(super) struct Waiter<'a> {
    handles: &'a Handles,
    entry: &'a ConnectionState,
    /// One for each key, and never empty.
    waits: &'a [Wait],
}

impl<'a> Waiter<'a> {
    /// `tried` has the indexes of the keys that the client has tried, or is `None` if it has tried all.
    pub(super) fn register(
        handles: &'a Handles,
        entry: &'a ConnectionState,
        waits: &'a [Wait],
        tried: Option<&[usize]>,
    ) -> Self {
        let client = entry.session.borrow().id();
        entry.session.borrow_mut().is_blocked = true;
        update(handles, &mut |state, events| {
            let blocked = Blocked { client, ready: BTreeSet::new(), unblocked: None, waker: Waker::noop().clone() };
            state.commands.insert(waits[0].ticket, blocked);
            for (n, wait) in waits.iter().enumerate() {
                state.queues.join(wait, tried.is_none_or(|tried| tried.contains(&n)), events);
            }
        });
        Self { handles, entry, waits }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.handles.services().blocked.lock()
    }

    pub(super) fn poll(&self, waker: &Waker) -> Poll<Signal> {
        let mut state = self.state();
        let Some(blocked) = state.commands.get_mut(&self.waits[0].ticket) else { return Poll::Pending };
        blocked.waker.clone_from(waker);
        let unblocked = blocked.unblocked.map(|with_error| Signal::Unblocked { with_error });
        let ready = || self.waits.iter().position(|wait| blocked.ready.remove(&wait.key)).map(Signal::Ready);
        unblocked.or_else(ready).map_or(Poll::Pending, Poll::Ready)
    }

    /// Signals the key again, because the attempt could not run.
    pub(super) fn repeat(&self, wait: &Wait) {
        self.state().signal(wait.ticket, &wait.key);
    }

    pub(super) fn found_nothing(&self, wait: &Wait) {
        update(self.handles, &mut |state, events| state.queues.found_nothing(wait, events));
    }

    /// See [`crate::cluster::blocked::ClientQueues::note_empty`].
    pub(super) fn note_empty(&self, wait: &Wait, sequence: u64) {
        self.state().queues.note_empty(wait, sequence);
    }

    /// See [`crate::cluster::blocked::ClientQueues::was_empty`].
    pub(super) fn was_empty(&self, wait: &Wait) -> bool {
        self.state().queues.was_empty(wait)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.entry.session.borrow_mut().is_blocked = false;
        update(self.handles, &mut |state, events| {
            state.commands.remove(&self.waits[0].ticket);
            for wait in self.waits {
                state.queues.leave(wait, events);
            }
        });
    }
}

pub(in crate::actors::connection) fn renew(handles: &Handles) {
    update(handles, &mut |state, events| state.queues.renew(events));
}

/// Changes the state, and tells the replicas of the keys.
fn update(handles: &Handles, change: &mut dyn FnMut(&mut State, &mut Events)) {
    let mut state = handles.services().blocked.lock();
    let mut events = Events::new();
    change(&mut state, &mut events);
    if !events.is_empty() && handles.is_paused(true) {
        // Paused clients must not delay those of other nodes.
        events.retain(|(event, wait)| *event == WaitEvent::Ended || matches!(wait.wanted, Wanted::StreamEntry(_)));
    }

    let view = handles.view.load();
    // A change may end a registration and make it again.
    for kind in [WaitEvent::Ended, WaitEvent::FoundNothing, WaitEvent::Waiting] {
        let mut by_peer: VecMap<PeerIx, Vec<Wait>> = VecMap::new();
        for (_, wait) in events.iter().filter(|(event, _)| *event == kind) {
            let mut add = |peer| by_peer.entry(peer).or_default().push(wait.clone());
            match view.keyspaces.scope(&wait.key) {
                Scope::Partition(partition) => {
                    for replica in view.route(partition).replicas() {
                        add(replica);
                    }
                }
                Scope::Group(group) => {
                    for node in &wanted_nodes(&view, group) {
                        if let Some((peer, _)) = view.find(node) {
                            add(peer);
                        }
                    }
                }
            }
        }

        for (peer, waits) in &by_peer {
            send(handles, *peer, kind, waits);
        }
    }
}

/// Uses one link per peer, which keeps the events of a wait in order.
fn send(handles: &Handles, peer: PeerIx, event: WaitEvent, waits: &[Wait]) {
    let view = handles.view.load();
    for waits in waits.chunks(WAITS_PER_MESSAGE).map(<[Wait]>::to_vec) {
        if peer == view.me {
            receive(handles, peer, event, waits);
        } else if view.may_answer(peer) {
            let message = encode(&WaitMessage { sender: handles.identity.node.to_string(), event, waits });
            notify_peer(&handles.local.replications[0], peer, Call::ask(&Ask::Waiters(&message)));
        }
    }
}

/// Handles `Ask::Waiters`.
pub(in crate::actors::connection) fn answer(handles: &Handles, message: &[u8]) -> Answer<'static> {
    let received = decode(message).and_then(|WaitMessage { sender, event, waits }| {
        let (node, _) = handles.view.load().find(&sender.parse().ok()?)?;
        receive(handles, node, event, waits);
        Some(Answer::Done)
    });
    received.unwrap_or(Answer::Failed("ERR invalid message or unknown member"))
}

fn receive(handles: &Handles, node: PeerIx, event: WaitEvent, mut waits: Vec<Wait>) {
    if event == WaitEvent::Woken {
        let mut state = handles.services().blocked.lock();
        waits.retain(|wait| state.queues.wake(wait).map(|client| state.signal(client, &wait.key)).is_none());
        return send(handles, node, WaitEvent::Ended, &waits);
    }

    let Some(connections) = handles.connections.get() else { return };
    let view = handles.view.load();
    let mut by_shard: VecMap<usize, Vec<Wait>> = VecMap::new();
    let mut by_group: VecMap<GroupId, Vec<Wait>> = VecMap::new();
    for wait in waits {
        match view.keyspaces.scope(&wait.key) {
            Scope::Partition(partition) => by_shard.entry(handles.local.shard_of(partition)).or_default().push(wait),
            Scope::Group(group) => by_group.entry(group).or_default().push(wait),
        }
    }

    for (shard, waits) in by_shard {
        let waker = connections[shard].clone().recipient();
        handles.local.stores[shard].do_send(UpdateWaits { node, event, waits, waker });
    }

    let Some(groups) = handles.groups() else { return };
    for (group, waits) in by_group {
        let waker = connections[group.spread(connections.len())].clone().recipient();
        groups.update_waits(group, UpdateWaits { node, event, waits, waker });
    }
}

handlers!(
    fn handle(self: &mut Connections, WakeWaits(node, waits): WakeWaits) {
        send(&self.context.handles, node, WaitEvent::Woken, &waits);
    }
);
