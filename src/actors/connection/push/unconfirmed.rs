//! Holds back a connection's output from the first subscription that other members may not know yet.
//!
//! Only the output waits. Clients such as Celery subscribe to one channel after another without reading the replies. If
//! each `SUBSCRIBE` waited for the confirmation of the previous one, the later channels would miss messages.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot;

struct Subscription {
    confirmation: oneshot::Receiver<()>,
    /// The unwritten output that precedes the subscription's reply.
    bytes_before: usize,
}

/// A connection's unconfirmed subscriptions, oldest first. The limit on unwritten output bounds their number, and the
/// broker bounds the wait for each.
#[derive(Default)]
pub(in crate::actors::connection) struct Unconfirmed(RefCell<VecDeque<Subscription>>);

impl Unconfirmed {
    pub(super) fn add(&self, confirmation: oneshot::Receiver<()>, bytes_before: usize) {
        self.0.borrow_mut().push_back(Subscription { confirmation, bytes_before });
    }

    #[inline]
    pub(in crate::actors::connection) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Returns how many bytes may be written, or `None` if all may. The task is woken when the limit rises.
    #[inline]
    pub(in crate::actors::connection) fn write_limit(&self, cx: &mut Context<'_>) -> Option<usize> {
        let mut subscriptions = self.0.borrow_mut();
        loop {
            let oldest = subscriptions.front_mut()?;
            // The receiver fails only if the node is shutting down, which also ends the wait.
            if Pin::new(&mut oldest.confirmation).poll(cx).is_pending() {
                return Some(oldest.bytes_before);
            }
            subscriptions.pop_front();
        }
    }

    /// Records a write within the [limit](Self::write_limit).
    pub(in crate::actors::connection) fn note_written(&self, bytes: usize) {
        let mut subscriptions = self.0.borrow_mut();
        for subscription in &mut *subscriptions {
            subscription.bytes_before -= bytes;
        }
    }

    /// Waits until all subscriptions are confirmed.
    pub(in crate::actors::connection) async fn wait(&self) {
        poll_fn(|cx| if self.write_limit(cx).is_none() { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn each_confirmation_releases_the_output_up_to_the_next_subscription() {
        let cx = &mut Context::from_waker(Waker::noop());
        let unconfirmed = Unconfirmed::default();
        let [first, second] = [10, 40].map(|bytes_before| {
            let (sender, confirmation) = oneshot::channel();
            unconfirmed.add(confirmation, bytes_before);
            sender
        });

        assert_eq!(unconfirmed.write_limit(cx), Some(10));
        unconfirmed.note_written(10);
        assert_eq!(unconfirmed.write_limit(cx), Some(0));

        first.send(()).unwrap();
        assert_eq!(unconfirmed.write_limit(cx), Some(30));
        second.send(()).unwrap();
        assert_eq!(unconfirmed.write_limit(cx), None);
    }
}
