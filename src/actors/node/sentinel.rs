//! Binds the Sentinel and replica ports, and exchanges statuses with the other members. The rules are in
//! `cluster::sentinel`.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join;
use tokio::time::{sleep, timeout};

use super::StartError;
use crate::actors::connection::handles::Handles;
use crate::actors::connection::{SentinelPort, Service};
use crate::actors::runtime::task::{join_all, spawn};
use crate::actors::runtime::wait::wait_until;
use crate::cluster::sentinel::{Announcement, Status, Statuses};
use crate::cluster::view::PeerIx;
use crate::config::{Config, Services};
use crate::net::{Listener, Net};
use crate::protocol::native::PeerRequest;

/// Interval between checks of the view, and of the readiness of a node that is not ready.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// Interval between readiness checks of a node that is ready.
const RECHECK_EVERY: Duration = Duration::from_millis(500);
/// A suspect member that does not answer for this long has failed.
const ANSWER_MAX: Duration = Duration::from_millis(700);
/// Longest wait at shutdown for the other members to choose a new master.
const ANNOUNCE_STOP_MAX: Duration = Duration::from_millis(300);
/// Longest delay of the first clients while the node learns the members' statuses.
const STARTUP_MAX: Duration = Duration::from_secs(3);
/// How long a node whose actors do not answer stays ready. A script may block them this long by default.
const BUSY_MAX: Duration = Duration::from_secs(10);

/// The Sentinel port and the replica port, if the node has them.
pub(super) struct BoundSentinel {
    sentinel: Option<(Listener, SentinelPort)>,
    replica: Option<(Listener, SocketAddr)>,
}

pub(super) async fn bind(config: &Config, net: Net, services: &Services) -> Result<BoundSentinel, StartError> {
    let listen = async |port: Option<u16>, flag: &str| {
        let Some(wanted) = port.map(|port| SocketAddr::new(config.host, port)) else { return Ok(None) };
        let refused = |error| StartError::Listen { what: format!("{wanted} ({flag})"), error };
        let listener = net.listen(wanted).await.map_err(refused)?;
        let address = listener.address().ok().flatten().unwrap_or(wanted);
        Ok::<_, StartError>(Some((listener, address)))
    };
    let failure_timeout_ms = config.failure_timeout.as_millis() as u64;
    let sentinel = listen(services.sentinel.as_ref().map(|it| it.port), "--sentinel-port").await?;
    let sentinel = sentinel.zip(services.sentinel.clone());
    Ok(BoundSentinel {
        sentinel: sentinel
            .map(|((listener, address), config)| (listener, SentinelPort { config, address, failure_timeout_ms })),
        replica: listen(services.replica_port, "--replica-port").await?,
    })
}

/// Sets the initial state, and returns the listeners and the task that keeps the state current. Without a port, the
/// task is idle until a member that has one asks.
pub(super) fn start(handles: Handles, bound: BoundSentinel) -> (Listeners, impl Future<Output = ()>) {
    let (sentinel, port) = bound.sentinel.unzip();
    let (replica, address) = bound.replica.unzip();
    let state = &handles.services().sentinel;
    let port = port.map(|port| state.port.get_or_init(|| port).address.port());
    let replica_port = address.map(|address| state.replica_address.get_or_init(|| address).port());
    handles.update_sentinel(|statuses, _| *statuses = Statuses::new(handles.identity.incarnation, port, replica_port));
    let task = async move {
        if port.or(replica_port).is_none() {
            handles.services().sentinel.asked.notified().await;
        }
        join(follow_readiness(&handles), follow_members(&handles)).await;
    };
    ([(sentinel, Service::Sentinel), (replica, Service::Replica)], task)
}

type Listeners = [(Option<Listener>, Service); 2];

/// Waits until this node can give the same answer as the others.
pub(super) async fn wait_for_statuses(handles: &Handles) {
    let is_complete =
        || !handles.is_paused(false) && handles.update_sentinel(|statuses, view| statuses.is_complete(view));
    let _ = timeout(handles.clock.allow(STARTUP_MAX, 15), wait_until(POLL_EVERY / 10, &is_complete)).await;
}

/// Makes all members name another master while this node still serves.
pub(super) async fn announce_stop(handles: &Handles) {
    let due = handles.update_sentinel(|statuses, view| {
        statuses.stop();
        statuses.poll(view)
    });
    let sent = join_all(due.into_iter().map(|(peer, announcement)| announce(handles.clone(), peer, announcement)));
    let _ = timeout(handles.clock.allow(ANNOUNCE_STOP_MAX, 1), sent).await;
}

async fn follow_members(handles: &Handles) {
    loop {
        send_announcements(handles);
        sleep(POLL_EVERY).await;
    }
}

fn send_announcements(handles: &Handles) {
    for (peer, announcement) in handles.update_sentinel(Statuses::poll) {
        spawn(announce(handles.clone(), peer, announcement));
    }
}

async fn announce(handles: Handles, peer: PeerIx, announcement: Announcement) {
    let call = PeerRequest::Sentinel(&announcement.encode()).to_call();
    let reply = handles.call_peer(peer, call, handles.clock.allow(ANSWER_MAX, 5)).await;
    let status = reply.and_then(|reply| Status::decode(&reply));
    handles.update_sentinel(|statuses, view| statuses.answered(view, peer, &announcement, status));
}

async fn follow_readiness(handles: &Handles) {
    let mut is_ready = false;
    let mut answered_at = handles.clock.uptime();
    loop {
        let mut report = handles.report().await;
        if report.silent.is_empty() {
            answered_at = handles.clock.uptime();
        }
        if is_ready {
            // When a member leaves, all others receive partitions. They serve as before, so no client needs to move.
            report.sync.syncing = 0;
        }
        if report.silent.is_empty() || handles.clock.uptime() > answered_at + BUSY_MAX {
            is_ready = handles.check_readiness(&report).await.0.is_none();
            handles.update_sentinel(|statuses, _| statuses.set_ready(is_ready, handles.clock.unix_ms()));
            send_announcements(handles);
        }
        sleep(if is_ready { RECHECK_EVERY } else { POLL_EVERY }).await;
    }
}
