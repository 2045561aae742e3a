//! Messages that a client receives without a request: pub/sub, invalidations and `MONITOR`.

pub(super) mod mailbox;
pub(super) mod monitor;
pub(super) mod pubsub;
pub mod subscriptions;
pub(super) mod tracking;

use self::mailbox::Mail;
use super::ConnectionState;
use crate::base::mutex::lock;
use crate::protocol::resp::encode::ReplyBuf;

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
