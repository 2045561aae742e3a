//! Writes the lengths and strings of the RDB format, and computes its checksum.

use std::io::{Result, Write};

use crc::{Digest, Table};

use crate::protocol::rdb::input::CHECKSUM;

pub(in crate::protocol::rdb) struct Output<W> {
    sink: W,
    digest: Digest<'static, u64, Table<16>>,
}

impl<W: Write> Output<W> {
    pub(in crate::protocol::rdb) fn new(sink: W) -> Self {
        Self { sink, digest: CHECKSUM.digest() }
    }

    pub(in crate::protocol::rdb) fn bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.digest.update(bytes);
        self.sink.write_all(bytes)
    }

    /// A time in Unix milliseconds, or -1 for none.
    pub(in crate::protocol::rdb) fn time(&mut self, at: Option<u64>) -> Result<()> {
        self.bytes(&at.map_or(-1, |at| i64::try_from(at).unwrap_or(i64::MAX)).to_le_bytes())
    }

    pub(in crate::protocol::rdb) fn number(&mut self, number: u64) -> Result<()> {
        match number {
            ..0x40 => self.bytes(&[number as u8]),
            0x40..0x4000 => self.bytes(&(0x4000 | number as u16).to_be_bytes()),
            0x4000..=0xffff_ffff => self.bytes(&(0x80 << 32 | number).to_be_bytes()[3..]),
            _ => self.bytes(&[0x81]).and_then(|()| self.bytes(&number.to_be_bytes())),
        }
    }

    pub(in crate::protocol::rdb) fn count(&mut self, count: usize) -> Result<()> {
        self.number(count as u64)
    }

    pub(in crate::protocol::rdb) fn string(&mut self, string: &[u8]) -> Result<()> {
        self.count(string.len())?;
        self.bytes(string)
    }

    /// Appends the checksum of everything written, and flushes.
    pub(in crate::protocol::rdb) fn finish(mut self) -> Result<W> {
        self.sink.write_all(&self.digest.finalize().to_le_bytes())?;
        self.sink.flush()?;
        Ok(self.sink)
    }
}
