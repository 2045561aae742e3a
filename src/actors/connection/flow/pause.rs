//! Delays client commands during `CLIENT PAUSE` and at startup. A pause applies to all clients of the node, but not to
//! peers.

use std::time::Duration;

use tokio::time::Instant;

use crate::actors::connection::ConnectionContext;
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::task::spawn;
use crate::actors::runtime::wait::wait_until;
use crate::base::counters::Counter;
use crate::base::hlc::UnixMs;
use crate::cluster::view::View;
use crate::commands::session::control::Pause;

/// The error for a request whose deadline passes during a pause.
const PAUSE_TIMEOUT: &str = "TIMEOUT clients are paused (CLIENT PAUSE), applied: no";
/// Interval at which a delayed command rechecks the pause.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns true if a command must wait. `writes` says whether it is a write.
pub(in crate::actors::connection) fn blocks(context: &ConnectionContext, writes: bool) -> bool {
    context.handles.services().pause_state.blocks(writes, context.now())
}

impl Handles {
    /// Returns true if a client's request must wait. `writes` says whether it is a write.
    pub(crate) fn is_paused(&self, writes: bool) -> bool {
        self.services().pause_state.blocks(writes, self.clock.unix_ms())
    }

    /// Pauses this node's clients, or only their writes. Returns the time to pass to [`Self::resume_clients`].
    pub(crate) fn pause_clients(&self, duration: Duration, writes_only: bool) -> UnixMs {
        let pause = Pause { timeout_ms: duration.as_millis() as u64, writes_only };
        self.services().pause_state.begin(pause, self.clock.unix_ms())
    }

    /// Ends a pause early, unless another has extended it.
    pub(crate) fn resume_clients(&self, paused_until: UnixMs) {
        self.services().pause_state.end_if_unchanged(paused_until);
    }
}

/// Waits until the pause no longer applies or the node stops.
pub(in crate::actors::connection) async fn wait_out(context: &ConnectionContext, writes: bool) {
    wait_until(POLL_INTERVAL, &|| !blocks(context, writes) || context.is_stopping()).await;
}

/// Like [`wait_out`], with a deadline.
///
/// # Errors
/// Returns [`PAUSE_TIMEOUT`] if the deadline passes. Nothing is applied.
pub(in crate::actors::connection) async fn wait_out_until(
    context: &ConnectionContext,
    writes: bool,
    deadline: Instant,
) -> Result<(), &'static str> {
    // Avoid creating a timer when there is no pause.
    if !context.handles.services().pause_state.is_set() {
        return Ok(());
    }
    tokio::time::timeout_at(deadline, wait_out(context, writes)).await.map_err(|_| {
        context.count(Counter::Timeout);
        PAUSE_TIMEOUT
    })
}

/// Maximum startup delay for clients, many times the usual time to contact peers. The node then serves without them.
const STARTUP_PAUSE_MAX: Duration = Duration::from_secs(2);
/// How much longer clients wait for members that may be down. Pub/sub needs all members, not just one for each key.
const REMAINING_MEMBERS_MAX: Duration = Duration::from_millis(300);
/// Interval between checks for reachable peers at startup.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Pauses clients at startup until the node reaches a replica of every partition, and has the current catalog.
/// Otherwise reads would miss existing keys, writes would go to the wrong node, and functions would be unknown.
pub fn pause_until_connected(handles: &Handles) {
    let pause = handles.clock.allow(STARTUP_PAUSE_MAX, 12);
    let remaining = handles.clock.allow(REMAINING_MEMBERS_MAX, 3);
    let until = handles.pause_clients(pause, false);
    let view = handles.view.clone();
    let services = handles.services().clone();
    let catalog = handles.catalog().clone();
    spawn(async move {
        let wait_for = async |limit, condition: &dyn Fn(&View) -> bool| {
            let _ = tokio::time::timeout(limit, wait_until(STARTUP_POLL_INTERVAL, &|| condition(&view.load()))).await;
        };
        wait_for(pause, &|view| view.reaches_all() && !view.rules.is_forming()).await;
        wait_for(remaining, &|view| view.current_members().all(|(peer, _)| view.is_alive(peer))).await;
        wait_for(pause, &|view| catalog.uncompared(view).is_empty()).await;
        services.pause_state.end_if_unchanged(until);
    });
}
