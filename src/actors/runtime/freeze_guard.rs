//! Decides what happens to a client's connection after the node was frozen. See ADR 0045.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::clock::Clock;
use super::view::SharedView;
use crate::cluster::link::Moment;
use crate::net::probe::Probe;

/// How long after a freeze the other members need to tell this node that they have replaced it.
const NOTICE_DELAY_MAX: Duration = Duration::from_millis(600);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A client that connected this close to the end of a freeze has had no time to give up. If the kernel does not know
/// the age of a connection, one that is accepted this soon afterwards is taken to have waited.
const MARGIN: Duration = Duration::from_millis(100);
/// How long after a freeze the accept queues may still hold connections that waited during it.
const ACCEPT_MAX: Duration = Duration::from_secs(5);

/// What the freezes so far mean for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Serve,
    /// The client has closed the connection, and may have repeated its requests elsewhere.
    Abandoned,
    /// The other members have replaced this node.
    Replaced,
}

/// The state of one connection.
#[derive(Debug)]
pub(crate) struct FreezeGuard {
    socket: Probe,
    opened: Moment,
    /// Earlier freezes have been dealt with.
    checked: Cell<Moment>,
    is_abandoned: Cell<bool>,
}

impl FreezeGuard {
    /// Call this as soon as the connection is accepted.
    pub(crate) fn new(clock: &Clock, socket: Probe) -> Self {
        let mut opened = clock.uptime();
        if clock.freezes().has_occurred_since(opened.saturating_sub(ACCEPT_MAX), opened) {
            let connected = socket.idle_time().map(|age| opened.saturating_sub(age) + MARGIN);
            opened = opened.min(connected.unwrap_or(opened.saturating_sub(MARGIN)));
        }
        Self { socket, opened, checked: Cell::new(opened), is_abandoned: Cell::new(false) }
    }

    /// Returns true if a request that starts at `now` needs a [`Self::verdict`] first.
    #[inline]
    pub(crate) fn is_due(&self, clock: &Clock, now: Instant) -> bool {
        clock.freezes().has_occurred_since(self.checked.get(), clock.uptime_at(now))
    }

    #[inline]
    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_abandoned.get()
    }

    /// Returns true if the connection must close, whatever it has sent.
    pub(crate) fn is_replaced(&self, clock: &Clock) -> bool {
        self.opened < clock.freezes().latest().replaced && !injected_bug!(ExtraBug::IgnoredFreeze)
    }

    /// If a freeze has just ended, waits until the other members can have reported that they replaced this node.
    pub(crate) async fn verdict(&self, clock: &Clock, view: &SharedView) -> Verdict {
        while self.is_due(clock, clock.monotonic()) && !self.is_replaced(clock) {
            let ended = clock.freezes().latest().ended;
            let is_alone = !view.load().is_replicated();
            if is_alone || clock.uptime() >= ended + clock.allow(NOTICE_DELAY_MAX, 4) {
                self.is_abandoned.set(!is_alone && self.socket.is_closed());
                self.checked.set(ended);
            } else {
                sleep(POLL_INTERVAL).await;
            }
        }
        match self.is_abandoned() {
            _ if self.is_replaced(clock) => Verdict::Replaced,
            true => Verdict::Abandoned,
            false => Verdict::Serve,
        }
    }

    /// Runs a request that expects a reply. Returns `None` if a freeze has ended it.
    pub(crate) async fn run<T>(
        &self,
        clock: &Clock,
        view: &SharedView,
        mut request: Pin<&mut dyn Future<Output = T>>,
    ) -> Option<T> {
        while Box::pin(self.verdict(clock, view)).await == Verdict::Serve {
            // Another request on this connection may be the first to get the next verdict.
            let checked = self.checked.get();
            let until_freeze = poll_fn(|cx| match clock.freezes().has_occurred_since(checked, clock.uptime()) {
                true => Poll::Ready(None),
                false => request.as_mut().poll(cx).map(Some),
            });
            if let Some(response) = until_freeze.await {
                return Some(response);
            }
        }
        None
    }
}
