//! Decodes the compact encodings that RDB stores inside strings: listpacks, ziplists, zipmaps and integer sets.

use bytes::{Buf, Bytes};

use super::{Error, Result};
use crate::types::collection::pair::{put_bytes, take_bytes};

const END: u8 = 0xff;

/// Returns the elements of a string in one of these encodings. Integers become their decimal text.
pub(super) type Unpack = fn(&Bytes) -> Result<Elements>;

/// Decodes the entry at the start of a slice of the string, and advances the slice.
type Entry = fn(&Bytes, &mut &[u8]) -> Option<Bytes>;

/// The remaining entries of a validated string.
pub(super) struct Elements {
    rest: Bytes,
    entry: Entry,
}

impl Iterator for Elements {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let mut input = &self.rest[..];
        let element = (self.entry)(&self.rest, &mut input)?;
        self.rest.advance(self.rest.len() - input.len());
        Some(element)
    }
}

impl Elements {
    pub(super) fn string(&mut self) -> Result<Bytes> {
        self.next().ok_or(Error::Damaged("a packed collection lacks an element"))
    }

    pub(super) fn integer(&mut self) -> Result<i64> {
        crate::base::number::integer(&self.string()?).ok_or(Error::Damaged("an element is not an integer"))
    }
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

/// Reads a signed little-endian integer of one to eight bytes.
fn integer(input: &mut &[u8], len: usize) -> Option<Bytes> {
    let mut bytes = [0; 8];
    bytes[8 - len..].copy_from_slice(input.split_off(..len)?);
    Some(text(i64::from_le_bytes(bytes) >> (64 - 8 * len)))
}

fn text(number: impl itoa::Integer) -> Bytes {
    Bytes::copy_from_slice(itoa::Buffer::new().format(number).as_bytes())
}

/// Reads the entries between a header and the end marker. The header starts with the total size in four bytes, and ends
/// with the number of entries in two, which saturates.
fn entries(blob: &Bytes, header_len: usize, entry: Entry) -> Option<Elements> {
    let (header, body) = blob.strip_suffix(&[END])?.split_at_checked(header_len)?;
    let size = u32::from_le_bytes(*header.first_chunk()?);
    let count = u16::from_le_bytes(*header.last_chunk()?);
    let mut rest = body;
    let mut found = 0;
    while !rest.is_empty() {
        entry(blob, &mut rest)?;
        found += 1;
    }
    let is_consistent = size as usize == blob.len() && (count == u16::MAX || usize::from(count) == found);
    is_consistent.then(|| Elements { rest: blob.slice_ref(body), entry })
}

pub(super) fn listpack(blob: &Bytes) -> Result<Elements> {
    entries(blob, 6, listpack_entry).ok_or(Error::Damaged("a listpack is invalid"))
}

fn listpack_entry(blob: &Bytes, input: &mut &[u8]) -> Option<Bytes> {
    let before = input.len();
    let string = |input: &mut &[u8], len: usize| Some(blob.slice_ref(input.split_off(..len)?));

    let [first] = take(input)?;
    let element = match first {
        ..0x80 => text(first),
        0x80..0xc0 => string(input, usize::from(first & 0x3f))?,
        0xc0..0xe0 => text(i16::from_be_bytes([first, *input.split_off_first()?]) << 3 >> 3),
        0xe0..0xf0 => {
            let len = u16::from_be_bytes([first & 0x0f, *input.split_off_first()?]);
            string(input, len.into())?
        }
        0xf0 => {
            let len = u32::from_le_bytes(take(input)?);
            string(input, len as usize)?
        }
        0xf1..=0xf3 => integer(input, usize::from(first - 0xef))?,
        0xf4 => integer(input, 8)?,
        0xf5.. => return None,
    };

    // The entry's length follows in groups of seven bits. A length that exactly fills two or more groups takes one
    // more in some releases, which then starts with zero.
    let len = before - input.len();
    let groups = len.ilog2() as usize / 7 + 1;
    input.split_off(..groups + usize::from(*input.first()? == 0))?;
    Some(element)
}

pub(super) fn ziplist(blob: &Bytes) -> Result<Elements> {
    entries(blob, 10, ziplist_entry).ok_or(Error::Damaged("a ziplist is invalid"))
}

fn ziplist_entry(blob: &Bytes, input: &mut &[u8]) -> Option<Bytes> {
    // The length of the previous entry takes one byte or five.
    if take(input)? == [0xfe] {
        take::<4>(input)?;
    }
    let [first] = take(input)?;
    let len = match first {
        ..0x40 => usize::from(first),
        0x40..0x80 => u16::from_be_bytes([first & 0x3f, *input.split_off_first()?]).into(),
        0x80 => u32::from_be_bytes(take(input)?) as usize,
        0xc0 => return integer(input, 2),
        0xd0 => return integer(input, 4),
        0xe0 => return integer(input, 8),
        0xf0 => return integer(input, 3),
        0xf1..=0xfd => return Some(text(first - 0xf1)),
        0xfe => return integer(input, 1),
        _ => return None,
    };
    Some(blob.slice_ref(input.split_off(..len)?))
}

/// The hashes of Redis 2.4 and earlier. A value's length is followed by the number of unused bytes after the value.
pub(super) fn zipmap(blob: &Bytes) -> Result<Elements> {
    fn length(input: &mut &[u8]) -> Option<usize> {
        match take(input)? {
            [0xfe] => Some(u32::from_le_bytes(take(input)?) as usize),
            [len] => (len != END).then_some(len.into()),
        }
    }
    let decode = || {
        let mut input = blob.strip_suffix(&[END])?.get(1..)?;
        let mut elements = Vec::new();
        while !input.is_empty() {
            let len = length(&mut input)?;
            put_bytes(&mut elements, input.split_off(..len)?);
            let len = length(&mut input)?;
            let [unused] = take(&mut input)?;
            put_bytes(&mut elements, &input.split_off(..len + usize::from(unused))?[..len]);
        }
        Some(Elements { rest: elements.into(), entry: |blob, input| Some(blob.slice_ref(take_bytes(input)?)) })
    };
    decode().ok_or(Error::Damaged("a zipmap is invalid"))
}

pub(super) fn intset(blob: &Bytes) -> Result<Elements> {
    let decode = |mut input: &[u8]| {
        let [width, count] = [take(&mut input)?, take(&mut input)?].map(|bytes| u32::from_le_bytes(bytes) as usize);
        let entry: Entry = match width {
            2 => |_, input| integer(input, 2),
            4 => |_, input| integer(input, 4),
            8 => |_, input| integer(input, 8),
            _ => return None,
        };
        (count.checked_mul(width) == Some(input.len())).then(|| Elements { rest: blob.slice_ref(input), entry })
    };
    decode(blob).ok_or(Error::Damaged("an integer set is invalid"))
}
