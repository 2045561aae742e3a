//! Parses the commands in the spool, and tracks their offsets.

use bytes::BytesMut;

use trellis::base::limits::COMMAND_BYTES_MAX;
use trellis::protocol::resp::read::ReplyReader;

use super::spool::Spool;
use crate::connection::resp::{Args, strings};
use crate::failure::Failure;

pub(super) struct Stream<'a> {
    pub(super) spool: &'a Spool,
    buf: BytesMut,
    reader: ReplyReader,
    /// The offsets of the end of `buf` and of the last command.
    buffered: u64,
    pub(super) offset: u64,
    pub(super) database: u64,
}

impl<'a> Stream<'a> {
    pub(super) fn new(spool: &'a Spool, database: u64) -> Self {
        let offset = spool.applied.get();
        let reader = ReplyReader::new(COMMAND_BYTES_MAX);
        Self { spool, buf: BytesMut::new(), reader, buffered: offset, offset, database }
    }

    pub(super) fn next(&mut self) -> Result<Option<Args>, Failure> {
        let invalid = |reason: String| Failure::Request(format!("the replication stream is invalid: {reason}"));
        loop {
            if let Some(value) = self.reader.next(&mut self.buf).map_err(|error| invalid(error.to_string()))? {
                self.offset = self.buffered - self.buf.len() as u64;
                let command = Some(strings(value)).filter(|command| !command.is_empty());
                return command.map(Some).ok_or_else(|| invalid("expected a command".into()));
            }

            match self.spool.pop(&mut self.buf)? {
                0 => return Ok(None),
                len => self.buffered += len,
            }
        }
    }
}
