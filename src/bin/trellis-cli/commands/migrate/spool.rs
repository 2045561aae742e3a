//! A queue on disk for the part of the replication stream that is received but not yet applied.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use bytes::BytesMut;
use tokio::sync::Notify;

use crate::failure::Failure;

/// A file is closed, and so deleted, once it has this size and has been read.
const SEGMENT_BYTES: u64 = 64 << 20;
const READ_BYTES_MAX: u64 = 256 << 10;

struct Segment {
    file: File,
    written: u64,
    read: u64,
}

/// Offsets are those of the source's replication stream.
pub(super) struct Spool {
    segments: RefCell<VecDeque<Segment>>,
    pub(super) received: Cell<u64>,
    /// The end of the commands that the cluster has answered.
    pub(super) applied: Cell<u64>,
    /// Why nothing more will be received.
    pub(super) failure: RefCell<Option<Failure>>,
    pub(super) changed: Notify,
}

impl Spool {
    pub(super) fn new(offset: u64) -> Self {
        let received = offset.into();
        let applied = offset.into();
        Self { segments: RefCell::default(), received, applied, failure: RefCell::default(), changed: Notify::new() }
    }

    pub(super) fn push(&self, bytes: &[u8]) -> io::Result<()> {
        let mut segments = self.segments.borrow_mut();
        if segments.back().is_none_or(|last| last.written >= SEGMENT_BYTES) {
            segments.push_back(Segment { file: tempfile::tempfile()?, written: 0, read: 0 });
        }

        let last = segments.back_mut().expect("there is a segment");
        last.file.write_all(bytes)?;
        last.written += bytes.len() as u64;

        self.received.set(self.received.get() + bytes.len() as u64);
        self.changed.notify_one();
        Ok(())
    }

    /// Moves some of the oldest bytes to `buf`, and returns their number. It is 0 only if the queue is empty.
    pub(super) fn pop(&self, buf: &mut BytesMut) -> io::Result<u64> {
        let mut segments = self.segments.borrow_mut();
        let Some(first) = segments.front_mut() else { return Ok(0) };

        let start = buf.len();
        let len = READ_BYTES_MAX.min(first.written - first.read);
        buf.resize(start + len as usize, 0);
        first.file.read_exact_at(&mut buf[start..], first.read)?;
        first.read += len;

        if first.read == first.written && first.written >= SEGMENT_BYTES {
            segments.pop_front();
        }
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_keep_their_order_across_segments() {
        let spool = Spool::new(7);
        let mut buf = BytesMut::new();
        let block = |number: u8| vec![number; 1 << 20];
        for number in 0..66 {
            spool.push(&block(number)).unwrap();
        }
        for number in 0..66 {
            while buf.len() < 1 << 20 {
                assert!(spool.pop(&mut buf).unwrap() > 0);
            }
            assert!(buf.split() == block(number));
        }
        assert_eq!((spool.pop(&mut buf).unwrap(), spool.received.get()), (0, 7 + (66 << 20)));
        assert_eq!(spool.segments.borrow().len(), 1);
    }
}
