//! Reads the lengths and strings of the RDB format, and computes its checksum.

use std::io::Read;

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Digest, Table};

use super::{Error, Result};
use crate::base::limits::VALUE_BYTES_MAX;

pub(super) static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
/// Most memory reserved for a string before its bytes are read.
const RESERVE_BYTES_MAX: usize = 1 << 20;
const TOO_LONG: Error = Error::Damaged("a string is longer than 512 MiB");

pub(super) struct Input<R> {
    source: R,
    digest: Digest<'static, u64, Table<16>>,
    offset: u64,
    /// The bytes that compressed strings may still expand to.
    expansion_left: u64,
}

/// The first item of a string.
enum Prefix {
    Length(u64),
    /// The number of a special encoding.
    Encoding(u8),
}

impl<R: Read> Input<R> {
    pub(super) fn new(source: R, expansion_max: u64) -> Self {
        Self { source, digest: CHECKSUM.digest(), offset: 0, expansion_left: expansion_max }
    }

    /// The number of bytes read.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// The checksum of the bytes read.
    pub(super) fn checksum(&self) -> u64 {
        self.digest.clone().finalize()
    }

    /// Reads what follows the data, up to `bytes_max`.
    pub(super) fn trailer(&mut self, bytes_max: u64) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.source.by_ref().take(bytes_max).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        self.source.read_exact(&mut bytes)?;
        self.digest.update(&bytes);
        self.offset += N as u64;
        Ok(bytes)
    }

    pub(super) fn byte(&mut self) -> Result<u8> {
        Ok(self.array::<1>()?[0])
    }

    /// A time in Unix milliseconds.
    pub(super) fn time(&mut self) -> Result<i64> {
        self.array().map(i64::from_le_bytes)
    }

    pub(super) fn bytes(&mut self, len: u64) -> Result<Vec<u8>> {
        let len = usize::try_from(len).ok().filter(|len| *len <= VALUE_BYTES_MAX).ok_or(TOO_LONG)?;
        let mut bytes = Vec::with_capacity(len.min(RESERVE_BYTES_MAX));
        if self.source.by_ref().take(len as u64).read_to_end(&mut bytes)? < len {
            return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
        }
        self.digest.update(&bytes);
        self.offset += len as u64;
        Ok(bytes)
    }

    fn prefix(&mut self) -> Result<Prefix> {
        let first = self.byte()?;
        Ok(Prefix::Length(match first {
            ..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            0x82..0xc0 => return Err(Error::Damaged("a length is invalid")),
            0xc0.. => return Ok(Prefix::Encoding(first & 0x3f)),
        }))
    }

    /// An unsigned number of one to nine bytes.
    pub(super) fn number(&mut self) -> Result<u64> {
        match self.prefix()? {
            Prefix::Length(number) => Ok(number),
            Prefix::Encoding(_) => Err(Error::Damaged("a length is invalid")),
        }
    }

    pub(super) fn numbers<const N: usize>(&mut self) -> Result<[u64; N]> {
        let mut numbers = [0; N];
        for number in &mut numbers {
            *number = self.number()?;
        }
        Ok(numbers)
    }

    /// A string, which may be stored as an integer or compressed.
    pub(super) fn string(&mut self) -> Result<Bytes> {
        let bytes = match self.prefix()? {
            Prefix::Length(len) => self.bytes(len)?,
            Prefix::Encoding(0) => i8::from_le_bytes(self.array()?).to_string().into(),
            Prefix::Encoding(1) => i16::from_le_bytes(self.array()?).to_string().into(),
            Prefix::Encoding(2) => i32::from_le_bytes(self.array()?).to_string().into(),
            Prefix::Encoding(3) => {
                let [compressed_len, len] = self.numbers()?;
                self.expansion_left = self.expansion_left.checked_sub(len).ok_or(Error::TooLarge)?;
                let len = usize::try_from(len).ok().filter(|len| *len <= VALUE_BYTES_MAX).ok_or(TOO_LONG)?;
                let bytes = decompress_lzf(&self.bytes(compressed_len)?, len);
                bytes.ok_or(Error::Damaged("a compressed string is invalid"))?
            }
            Prefix::Encoding(_) => return Err(Error::Damaged("a string has an unknown encoding")),
        };
        Ok(bytes.into())
    }
}

/// Each item starts with a three-bit length and five more bits. Length 0 introduces literal bytes, and any other a
/// reference to earlier output. Returns `None` unless the output has exactly `len` bytes.
fn decompress_lzf(mut input: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(len.min(RESERVE_BYTES_MAX));
    while let Some(control) = input.split_off_first().filter(|_| out.len() <= len) {
        let mut count = usize::from(control >> 5);
        let low_bits = usize::from(control & 0x1f);
        if count == 0 {
            out.extend_from_slice(input.split_off(..=low_bits)?);
            continue;
        }
        if count == 7 {
            count += usize::from(*input.split_off_first()?);
        }
        let start = out.len().checked_sub((low_bits << 8 | usize::from(*input.split_off_first()?)) + 1)?;
        // The source may overlap the bytes that are being added.
        for at in start..start + count + 2 {
            out.push(out[at]);
        }
    }
    (out.len() == len).then_some(out)
}
