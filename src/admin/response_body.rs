//! Response bodies that count towards the node's bound on unread replies.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll};

use actix_web::body::{BodySize, MessageBody};
use bytes::Bytes;

use crate::actors::connection::Backlog;
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::task::spawn;
use crate::base::counters::Counter;
use crate::base::limits::READ_CHUNK_BYTES;

/// A body that is sent in pieces, because actix-web copies each piece into its write buffer.
pub(super) struct ResponseBody {
    unsent: Rc<Unsent>,
    len: u64,
    _in_flight: Arc<()>,
}

struct Unsent {
    /// `None` once the body has been dropped because the client was too slow.
    bytes: RefCell<Option<Bytes>>,
    backlog: Backlog,
}

impl ResponseBody {
    /// Creates a body that counts in full until its last piece is sent, since the pieces share one allocation.
    pub(super) fn new(handles: &Handles, bytes: Bytes) -> Self {
        let len = bytes.len() as u64;
        let backlog = Backlog::new(handles.services().replies.clone());
        backlog.set(bytes.len());
        let unsent = Rc::new(Unsent { bytes: RefCell::new(Some(bytes)), backlog });
        if unsent.backlog.is_counted() {
            spawn(drop_if_stalled(Rc::downgrade(&unsent), handles.clone()));
        }
        Self { unsent, len, _in_flight: handles.services().drain.track_http_request() }
    }
}

/// Runs as a separate task, because actix-web does not poll a body while the socket is full.
async fn drop_if_stalled(unsent: Weak<Unsent>, handles: Handles) {
    loop {
        tokio::time::sleep(Backlog::TICK).await;
        let Some(unsent) = unsent.upgrade() else { return };
        if unsent.backlog.tick_stalled() {
            unsent.bytes.take();
            return handles.note(Counter::ConnectionsOutput);
        }
    }
}

impl MessageBody for ResponseBody {
    type Error = io::Error;

    fn size(&self) -> BodySize {
        BodySize::Sized(self.len)
    }

    fn poll_next(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        self.unsent.backlog.note_progress();
        Poll::Ready(match self.unsent.bytes.borrow_mut().as_mut() {
            None => Some(Err(io::Error::other("response dropped: the client reads too slowly"))),
            Some(bytes) if bytes.is_empty() => None,
            Some(bytes) => Some(Ok(bytes.split_to(bytes.len().min(READ_CHUNK_BYTES)))),
        })
    }
}
