//! Messages that a client receives without a request: pub/sub, invalidations and `MONITOR`.

pub(super) mod monitor;
pub(super) mod pubsub;
pub mod subscriptions;
pub(super) mod tracking;
mod unconfirmed;

use std::sync::Arc;

use super::ConnectionState;
use super::services::mailbox::{Mail, Mailbox};
use crate::base::mutex::lock;
use crate::protocol::resp::encode::ReplyBuf;

impl ConnectionState {
    /// Creates the mailbox on first use. Returns `None` for a native connection, which cannot receive pushed messages.
    fn open_mailbox(&self) -> Option<Arc<Mailbox>> {
        let connection = self.waker.get()?.clone();
        Some(self.mailbox.get_or_init(|| Arc::new(Mailbox::new(connection))).clone())
    }
}

/// Appends the queued messages. No read may be in flight, or an invalidation could overtake its reply.
#[inline]
pub(super) fn deliver(entry: &ConnectionState, out: &mut ReplyBuf) {
    if let Some(mailbox) = entry.mailbox.get() {
        let Mail { own, redirected, lines } = std::mem::take(&mut *lock(&mailbox.mail));
        if !entry.session.borrow().login().needs_auth() {
            out.write(&lines);
            tracking::deliver(entry, own, redirected, out);
        }
    }
}
