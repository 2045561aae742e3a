//! Reads every member's log of changed keys while this node has a tracking client.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{sleep, sleep_until, timeout};

use crate::actors::connection::handles::Handles;
use crate::actors::connection::services::tracking::Poller;
use crate::actors::runtime::task::{join_all, spawn};
use crate::cluster::view::PeerIx;
use crate::protocol::watch::{INVALIDATIONS, MemberCursor, Page, Poll, Position};

/// The interval between checks for new members, and the minimum between polls that find nothing.
const INTERVAL: Duration = Duration::from_millis(100);

/// Returns the node's poller once every reachable member logs its changes.
pub(super) async fn shared(handles: &Handles) -> Arc<Poller> {
    let mut shared = handles.services().tracking.poller.lock().await;
    if let Some(poller) = shared.upgrade() {
        return poller;
    }
    let first = members(handles).into_iter().map(|peer| poll(handles, peer, MemberCursor::default()));
    let cursors = join_all(first).await;
    let poller = Arc::new(Poller(spawn(run(handles.clone(), cursors)).abort_handle()));
    *shared = Arc::downgrade(&poller);
    poller
}

/// The members that can coordinate.
fn members(handles: &Handles) -> BTreeSet<PeerIx> {
    let view = handles.view.load();
    let members =
        view.current_members().filter(|(_, peer)| peer.member.weight > 0 || !peer.member.held_now().is_empty());
    members.map(|(index, _)| index).collect()
}

async fn run(handles: Handles, cursors: Vec<(PeerIx, MemberCursor)>) {
    let mut polled: BTreeSet<PeerIx> = cursors.iter().map(|(peer, _)| *peer).collect();
    let mut polls: FuturesUnordered<_> =
        cursors.into_iter().map(|(peer, cursor)| poll(&handles, peer, cursor)).collect();
    loop {
        let members = members(&handles);
        for peer in members.iter().filter(|peer| polled.insert(**peer)) {
            polls.push(poll(&handles, *peer, MemberCursor::default()));
        }
        match timeout(INTERVAL, polls.next()).await {
            Ok(Some((peer, cursor))) if members.contains(&peer) => polls.push(poll(&handles, peer, cursor)),
            Ok(Some((peer, _))) => {
                polled.remove(&peer);
                handles.services().tracking.table().invalidate_all();
            }
            Ok(None) => sleep(INTERVAL).await,
            Err(_) => {}
        }
    }
}

/// Invalidates the keys that a member has logged since `cursor`, or all keys if some may be missing.
async fn poll(handles: &Handles, peer: PeerIx, cursor: MemberCursor) -> (PeerIx, MemberCursor) {
    let started = handles.clock.monotonic();
    let tracking = &handles.services().tracking;
    let poll = Poll { prefix: Bytes::from_static(INVALIDATIONS), from: cursor.position, waits: true };

    let Some(pages) = handles.poll_member(peer, &poll).await else {
        // A member that is not down may still answer reads.
        if !cursor.is_unreachable || handles.view.load().may_answer(peer) {
            tracking.table().invalidate_all();
        }
        sleep(INTERVAL).await;
        return (peer, MemberCursor { position: None, is_unreachable: true });
    };

    if poll.from.is_none() || pages.iter().any(|page| page.gap.is_some()) {
        tracking.table().invalidate_all();
    } else if pages.iter().all(Page::is_empty) {
        sleep_until(started + INTERVAL).await;
    } else {
        let mut table = tracking.table();
        for (_, change) in pages.iter().flat_map(|page| &page.changes) {
            table.changed(&change.key);
        }
    }

    let position = Position { origin: pages[0].origin, next: pages.iter().map(|page| page.end).collect() };
    (peer, MemberCursor { position: Some(position), is_unreachable: false })
}
