//! The response queue of a native connection. Counts the bytes of queued responses and of frames in flight, so that the
//! reader can apply backpressure.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use tokio::sync::Notify;

use crate::actors::connection::Backlog;
use crate::base::limits::OUTPUT_BYTES_MAX;

/// State shared by a connection's reader, writer and request tasks.
#[derive(Default)]
pub(super) struct ResponseQueue {
    waiting: RefCell<Vec<Bytes>>,
    /// Total size of unwritten responses and frames in flight.
    bytes: Cell<usize>,
    /// A client's part of the reply budget. Peers have none: slow clients must not delay replication.
    backlog: Option<Rc<Backlog>>,
    frames: Cell<usize>,
    is_closed: Cell<bool>,
    /// Wakes the writer when a response is queued or the queue closes.
    queued: Notify,
    /// Wakes the reader when a response is written or a frame completes.
    progress: Notify,
}

/// Counts a frame as in flight until dropped.
pub(super) struct InFlightFrame {
    answers: Rc<ResponseQueue>,
    bytes: usize,
}

impl ResponseQueue {
    /// Creates an empty queue whose answers count towards `backlog`, if there is one.
    pub(in crate::actors::connection) fn new(backlog: Option<Rc<Backlog>>) -> Self {
        Self { backlog, ..Self::default() }
    }

    /// Registers a frame of `bytes` bytes as in flight.
    pub(in crate::actors::connection) fn begin(self: &Rc<Self>, bytes: usize) -> InFlightFrame {
        self.frames.set(self.frames.get() + 1);
        self.bytes.set(self.bytes.get() + bytes);
        InFlightFrame { answers: self.clone(), bytes }
    }

    /// Appends an answer.
    pub(in crate::actors::connection) fn send(&self, answer: Bytes) {
        if !self.is_closed.get() {
            self.bytes.set(self.bytes.get() + answer.len());
            if let Some(backlog) = &self.backlog {
                backlog.set(self.bytes.get());
            }
            self.waiting.borrow_mut().push(answer);
            self.queued.notify_one();
        }
    }

    /// Returns true if another frame may be read, given a limit of `frames_max` frames in flight.
    pub(in crate::actors::connection) fn has_room(&self, frames_max: usize) -> bool {
        self.bytes.get() < OUTPUT_BYTES_MAX
            && self.frames.get() < frames_max
            && self.backlog.as_deref().is_none_or(Backlog::has_room)
    }

    /// Returns true if no frame is in flight and all responses are written.
    pub(in crate::actors::connection) fn is_idle(&self) -> bool {
        self.frames.get() == 0 && self.bytes.get() == 0
    }

    /// Waits until a response is written or a frame completes.
    pub(in crate::actors::connection) async fn progress(&self) {
        self.progress.notified().await;
    }

    /// Waits for responses and moves them into the empty `chunks`. Returns false once the queue is closed and empty.
    pub(in crate::actors::connection) async fn take(&self, chunks: &mut Vec<Bytes>) -> bool {
        while self.waiting.borrow().is_empty() {
            if self.is_closed.get() {
                return false;
            }
            self.queued.notified().await;
        }
        if self.backlog.is_none() && self.frames.get() > 0 {
            // Let a peer's other frames complete in this turn, so that replies and acknowledgements share a write.
            tokio::task::yield_now().await;
        }
        std::mem::swap(chunks, &mut self.waiting.borrow_mut());
        true
    }

    /// Records that `bytes` bytes were written to the socket.
    pub(super) fn wrote(&self, bytes: usize) {
        self.bytes.set(self.bytes.get() - bytes);
        if let Some(backlog) = &self.backlog {
            backlog.set(self.bytes.get());
            backlog.note_progress();
        }
        self.progress.notify_one();
    }

    /// Closes the queue. Responses already queued are still written.
    pub(in crate::actors::connection) fn close(&self) {
        self.is_closed.set(true);
        self.queued.notify_one();
    }
}

impl InFlightFrame {
    /// Appends an answer.
    pub(in crate::actors::connection) fn send(&self, answer: Bytes) {
        self.answers.send(answer);
    }

    /// Appends the buffers of one answer.
    pub(in crate::actors::connection) fn send_parts(&self, parts: Vec<Bytes>) {
        for part in parts {
            self.send(part);
        }
    }
}

impl Drop for InFlightFrame {
    fn drop(&mut self) {
        let answers = &self.answers;
        answers.frames.set(answers.frames.get() - 1);
        answers.bytes.set(answers.bytes.get() - self.bytes);
        answers.progress.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_and_responses_count_until_complete() {
        let answers = Rc::new(ResponseQueue::default());
        let work = (answers.begin(1), answers.begin(1));
        assert!(answers.has_room(3) && !answers.has_room(2) && !answers.is_idle());
        work.0.send(Bytes::from(vec![0; OUTPUT_BYTES_MAX]));
        drop(work);
        assert!(!answers.is_idle() && !answers.has_room(2));
        answers.wrote(1);
        assert!(!answers.is_idle() && answers.has_room(2));
        answers.wrote(OUTPUT_BYTES_MAX - 1);
        assert!(answers.is_idle());
    }

    #[test]
    fn frame_length_counts_towards_the_limit() {
        let answers = Rc::new(ResponseQueue::default());
        let work = answers.begin(OUTPUT_BYTES_MAX);
        assert!(!answers.has_room(2));
        drop(work);
        assert!(answers.has_room(2));
    }

    #[tokio::test]
    async fn close_keeps_queued_responses_and_drops_later_ones() {
        let answers = Rc::new(ResponseQueue::default());
        answers.send(Bytes::from_static(b"a"));
        answers.close();
        answers.send(Bytes::from_static(b"b"));
        let mut chunks = Vec::new();
        assert!(answers.take(&mut chunks).await);
        assert_eq!(chunks, [Bytes::from_static(b"a")]);
        chunks.clear();
        assert!(!answers.take(&mut chunks).await);
    }

    #[tokio::test]
    async fn a_writer_that_waits_is_woken() {
        let answers = Rc::new(ResponseQueue::default());
        let mut chunks = Vec::new();
        let (taken, ()) = tokio::join!(answers.take(&mut chunks), async { answers.send(Bytes::from_static(b"a")) });
        assert!(taken);
        chunks.clear();
        let (taken, ()) = tokio::join!(answers.take(&mut chunks), async { answers.close() });
        assert!(!taken);
    }
}
