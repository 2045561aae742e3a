//! Streams an object to or from a bucket, with one part in memory.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::mem;
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};

use super::bucket::Bucket;
use crate::archive::folder::NewFile;

/// The size of a download's ranges, and of an upload's first parts.
const PART_BYTES: usize = 8 << 20;
/// S3's limit.
const PARTS_MAX: usize = 10_000;
/// The size doubles after this many parts, so that an object can reach 520 GB.
const PARTS_OF_ONE_SIZE: usize = 2_000;

/// The buffer that uploads reuse. The allocator is slow to release large buffers that another thread frees.
static SPARE: Mutex<Option<BytesMut>> = Mutex::new(None);

/// An object that appears when it is finished. Dropping it before that aborts the upload.
pub(super) struct Upload {
    bucket: Arc<Bucket>,
    key: String,
    /// The multipart upload, which a small object does not need.
    id: Option<String>,
    /// The ETag of each part that was sent.
    sent: Vec<String>,
    unsent: BytesMut,
    mark: Mark,
}

/// The state to which `truncate` returns.
#[derive(Default)]
struct Mark {
    parts_sent: usize,
    unsent: BytesMut,
}

impl Upload {
    pub(super) fn new(bucket: Arc<Bucket>, key: String) -> Self {
        let unsent = SPARE.lock().expect("nothing panics under the lock").take().unwrap_or_default();
        Self { bucket, key, id: None, sent: Vec::new(), unsent, mark: Mark::default() }
    }

    /// Starts the multipart upload if necessary, and returns its ID.
    pub(super) fn start(&mut self) -> io::Result<String> {
        let id = self.id.take().map_or_else(|| self.bucket.create_upload(&self.key), Ok)?;
        Ok(self.id.insert(id).clone())
    }

    fn part_bytes(&self) -> usize {
        PART_BYTES << (self.sent.len() / PARTS_OF_ONE_SIZE)
    }

    fn send_part(&mut self) -> io::Result<()> {
        if self.sent.len() == PARTS_MAX {
            return Err(io::Error::other("is too large for one object"));
        }

        let id = self.start()?;
        let part = self.unsent.split().freeze();
        self.sent.push(self.bucket.upload_part(&self.key, &id, self.sent.len() + 1, part)?);
        Ok(())
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsent.len() == self.part_bytes() {
            self.send_part()?;
        }

        let room = self.part_bytes() - self.unsent.len();
        // This reuses the last part's memory.
        self.unsent.reserve(room);
        let taken = bytes.len().min(room);
        self.unsent.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewFile for Upload {
    fn mark(&mut self) {
        self.mark = Mark { parts_sent: self.sent.len(), unsent: self.unsent.clone() };
    }

    /// A part that is sent again replaces the earlier one, and S3 drops those that the completion does not list.
    fn truncate(&mut self, _: u64) -> io::Result<()> {
        self.sent.truncate(self.mark.parts_sent);
        self.unsent = self.mark.unsent.clone();
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> io::Result<()> {
        let Some(id) = self.id.clone() else { return self.bucket.put(&self.key, self.unsent.split().freeze()) };
        self.send_part()?;
        self.bucket.complete_upload(&self.key, &id, &self.sent)?;
        self.id = None;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.unsent.clear();
        *SPARE.lock().expect("nothing panics under the lock") = Some(mem::take(&mut self.unsent));
        if let Some(id) = &self.id {
            // If this fails, the next backup aborts the upload.
            let _ = self.bucket.abort_upload(&self.key, id);
        }
    }
}

/// An object that is read in ranges, so that a broken connection repeats only one of them.
pub(super) struct Download {
    bucket: Arc<Bucket>,
    key: String,
    size: u64,
    position: u64,
    /// The last range, and its offset.
    range: Bytes,
    start: u64,
}

impl Download {
    /// Also returns the object's size.
    pub(super) fn open(bucket: Arc<Bucket>, key: String) -> io::Result<(Self, u64)> {
        let (range, size) = bucket.get(&key, 0, PART_BYTES)?;
        Ok((Self { bucket, key, size, position: 0, range, start: 0 }, size))
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position >= self.size {
            return Ok(0);
        }

        if !(self.start..self.start + self.range.len() as u64).contains(&self.position) {
            // Free the old range before the new one arrives.
            self.range = Bytes::new();
            self.start = self.position;
            self.range = self.bucket.get(&self.key, self.position, PART_BYTES)?.0;
        }

        let read = (&self.range[(self.position - self.start) as usize..]).read(buffer)?;
        self.position += read as u64;
        Ok(read)
    }
}

impl Seek for Download {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let SeekFrom::Start(position) = to else { return Err(io::ErrorKind::Unsupported.into()) };
        self.position = position;
        Ok(position)
    }
}
