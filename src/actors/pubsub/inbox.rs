//! The bounded message queue from the broker to a subscriber's connection, which may run on another thread.

use std::cell::RefCell;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::AbortHandle;

use crate::base::limits::{PUSH_BYTES_KEPT, PUSH_BYTES_MAX, PUSHES_BYTES_MAX};
use crate::commands::session::subscriptions::Pushed;

/// Total bytes queued for all subscribers of a node.
pub type Waiting = Arc<AtomicUsize>;

/// The sending half, held by the broker. Bounds the queue by counting bytes before each send.
pub struct Inbox {
    sender: UnboundedSender<Pushed>,
    queued_bytes: AtomicUsize,
    node_bytes: Waiting,
    is_closed: AtomicBool,
    connection: AbortHandle,
}

/// The receiving half, held by the connection.
pub struct Feed {
    receiver: RefCell<UnboundedReceiver<Pushed>>,
    inbox: Arc<Inbox>,
}

/// The subscriber exceeded its queue limit and was disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooSlow;

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inbox").field("own", &self.queued_bytes).finish_non_exhaustive()
    }
}

impl Inbox {
    /// Queues a message and returns the number queued (0 or 1). An empty queue accepts a message of any size.
    ///
    /// # Errors
    /// Closes the connection and returns [`TooSlow`] if the queue limit is exceeded. Later calls return `Ok(0)`.
    pub(crate) fn push(&self, pushed: Pushed) -> Result<u64, TooSlow> {
        if self.is_closed.load(Ordering::Relaxed) {
            return Ok(0);
        }
        let bytes = pushed.bytes();
        let queued_bytes = self.queued_bytes.load(Ordering::Relaxed);
        let node_bytes = self.node_bytes.load(Ordering::Relaxed);
        let after = queued_bytes + bytes;
        let too_slow = after > PUSH_BYTES_MAX || node_bytes > PUSHES_BYTES_MAX && after > PUSH_BYTES_KEPT;
        if queued_bytes > 0 && too_slow {
            self.is_closed.store(true, Ordering::Relaxed);
            self.connection.abort();
            return Err(TooSlow);
        }
        self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.node_bytes.fetch_add(bytes, Ordering::Relaxed);
        // A closed connection is about to unsubscribe, so the error can be ignored.
        let _ = self.sender.send(pushed);
        Ok(1)
    }

    fn release(&self, pushed: &Pushed) {
        self.queued_bytes.fetch_sub(pushed.bytes(), Ordering::Relaxed);
        self.node_bytes.fetch_sub(pushed.bytes(), Ordering::Relaxed);
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.node_bytes.fetch_sub(self.queued_bytes.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

impl Feed {
    /// Creates a queue. `connection` is aborted if the queue overflows.
    pub fn new(node_bytes: Waiting, connection: AbortHandle) -> Self {
        let (sender, receiver) = unbounded_channel();
        let inbox = Inbox {
            sender,
            queued_bytes: AtomicUsize::new(0),
            node_bytes,
            is_closed: AtomicBool::new(false),
            connection,
        };
        Self { receiver: RefCell::new(receiver), inbox: Arc::new(inbox) }
    }

    /// Returns the sending half.
    pub fn inbox(&self) -> Arc<Inbox> {
        self.inbox.clone()
    }

    /// Returns the next message without waiting.
    pub fn try_next(&self) -> Option<Pushed> {
        let pushed = self.receiver.borrow_mut().try_recv().ok()?;
        self.inbox.release(&pushed);
        Some(pushed)
    }

    /// Waits for the next message. The queue never closes, because this half also owns the sender.
    pub async fn next(&self) -> Pushed {
        let pushed = poll_fn(|cx| self.receiver.borrow_mut().poll_recv(cx)).await.expect("self owns the sender");
        self.inbox.release(&pushed);
        pushed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::channel::Kind;

    fn message(bytes: usize) -> Pushed {
        Pushed { kind: Kind::Channel, pattern: None, channel: "c".into(), payload: vec![0; bytes].into() }
    }

    #[tokio::test]
    async fn queued_bytes_are_bounded_and_counted() {
        let node_bytes = Waiting::default();
        let task = tokio::spawn(std::future::pending::<()>());
        let feed = Feed::new(node_bytes.clone(), task.abort_handle());
        let inbox = feed.inbox();
        assert_eq!(inbox.push(message(PUSH_BYTES_MAX + 1)), Ok(1), "an empty queue accepts any size");
        assert!(node_bytes.load(Ordering::Relaxed) > PUSH_BYTES_MAX);
        assert_eq!(feed.next().await, message(PUSH_BYTES_MAX + 1));
        assert_eq!((node_bytes.load(Ordering::Relaxed), feed.try_next()), (0, None));
        assert_eq!(inbox.push(message(10)), Ok(1));
        assert_eq!(inbox.push(message(PUSH_BYTES_MAX)), Err(TooSlow));
        assert_eq!(inbox.push(message(PUSH_BYTES_MAX)), Ok(0), "overflow is reported once");
        assert!(task.await.unwrap_err().is_cancelled());
        assert_eq!(feed.try_next(), Some(message(10)));
    }

    #[tokio::test]
    async fn node_wide_pressure_lowers_the_subscriber_limit() {
        let node_bytes = Waiting::new(AtomicUsize::new(PUSHES_BYTES_MAX + 1));
        let task = tokio::spawn(std::future::pending::<()>());
        let feed = Feed::new(node_bytes.clone(), task.abort_handle());
        assert_eq!(feed.inbox().push(message(PUSH_BYTES_KEPT / 2)), Ok(1));
        assert_eq!(feed.inbox().push(message(PUSH_BYTES_KEPT)), Err(TooSlow));
        drop(feed);
        assert_eq!(node_bytes.load(Ordering::Relaxed), PUSHES_BYTES_MAX + 1);
    }
}
