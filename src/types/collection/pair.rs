//! Packed key-value pairs, the content of small collections and of tree leaves.
//!
//! A pair is a varint of twice the key length, plus 1 if a value follows; the key; and, unless the value is empty, its
//! length as a varint and its bytes.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

/// The largest pair whose lengths take one byte each.
pub(super) const SHORT_BYTES_MAX: usize = 0x40 + 0x80;

/// An element of a section. Either part may be empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pair<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
}

/// Appends an unsigned LEB128 number.
#[inline]
pub(crate) fn put_varint(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(super) fn varint_len(number: usize) -> usize {
    1 + number.checked_ilog2().unwrap_or(0) as usize / 7
}

#[inline(always)]
pub(crate) fn take_varint(input: &mut &[u8]) -> Option<usize> {
    let number;
    (number, *input) = match *input {
        [first @ ..0x80, rest @ ..] => (usize::from(*first), rest),
        longer => split_long_varint(longer)?,
    };
    Some(number)
}

#[inline(never)]
fn split_long_varint(mut input: &[u8]) -> Option<(usize, &[u8])> {
    let mut number = 0;
    let mut shift = 0;
    loop {
        let byte = *input.split_off_first()?;
        number |= usize::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return Some((number, input));
        }
        shift += 7;
    }
}

/// Appends bytes after their length.
#[inline]
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len());
    out.extend_from_slice(bytes);
}

#[inline(always)]
pub(crate) fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = take_varint(input)?;
    input.split_off(..len)
}

impl<'a> Pair<'a> {
    /// Like [`Self::encode`], without an allocation. Returns `None` unless both lengths take one byte.
    #[inline]
    pub(super) fn encode_short(self, out: &mut [u8; SHORT_BYTES_MAX]) -> Option<&[u8]> {
        let Self { key, value } = self;
        if key.len() >= 0x40 || value.len() >= 0x80 {
            return None;
        }
        out[0] = (key.len() << 1) as u8 | u8::from(!value.is_empty());
        out[1..][..key.len()].copy_from_slice(key);
        if value.is_empty() {
            return Some(&out[..=key.len()]);
        }
        out[1 + key.len()] = value.len() as u8;
        out[2 + key.len()..][..value.len()].copy_from_slice(value);
        Some(&out[..2 + key.len() + value.len()])
    }

    #[inline]
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, self.key.len() << 1 | usize::from(!self.value.is_empty()));
        out.extend_from_slice(self.key);
        if !self.value.is_empty() {
            put_bytes(out, self.value);
        }
    }

    #[inline(always)]
    pub(super) fn take(input: &mut &'a [u8]) -> Option<Self> {
        let header = take_varint(input)?;
        let key = input.split_off(..header >> 1)?;
        Some(Self { key, value: if header & 1 == 1 { take_bytes(input)? } else { &[] } })
    }
}

/// The bytes that follow the first `count` pairs.
#[inline]
pub(super) fn skip(mut pairs: &[u8], count: usize) -> &[u8] {
    for _ in 0..count {
        Pair::take(&mut pairs);
    }
    pairs
}

/// Skips leading pairs whose keys have a [`prefix`] below `limit`, and returns their number and the rest. May stop early:
/// it takes only keys of at least eight bytes, and lengths of one byte.
#[inline]
pub(super) fn skip_below(mut pairs: &[u8], limit: u64) -> (usize, &[u8]) {
    let mut count = 0;
    while let Some([header @ 16..0x80, prefix @ ..]) = pairs.first_chunk::<9>()
        && u64::from_be_bytes(*prefix) < limit
    {
        let key_end = 1 + usize::from(header >> 1);
        let end = match pairs.get(key_end) {
            _ if header & 1 == 0 => key_end,
            Some(len @ ..0x80) => key_end + 1 + usize::from(*len),
            _ => break,
        };
        let Some(rest) = pairs.get(end..) else { break };
        count += 1;
        pairs = rest;
    }
    (count, pairs)
}

/// The encoded bytes of each pair.
#[inline]
pub(super) fn split(mut pairs: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let before = pairs;
        Pair::take(&mut pairs).map(|_| &before[..before.len() - pairs.len()])
    })
}

/// The number of pairs, or `None` if the bytes are malformed.
pub(super) fn count(pairs: &[u8]) -> Option<usize> {
    let (count, bytes) = split(pairs).fold((0, 0), |(count, bytes), pair| (count + 1, bytes + pair.len()));
    (bytes == pairs.len()).then_some(count)
}

/// The sum of the pairs' hashes, which can be updated without reading the other pairs.
#[inline]
pub(super) fn checksum(section: usize, pairs: &[u8]) -> u64 {
    split(pairs).fold(0, |sum, pair| sum.wrapping_add(xxh3_64(pair).rotate_left(section as u32)))
}

/// The first eight bytes of a key, padded with zeros. Keys with different prefixes compare as their prefixes do.
#[inline]
pub(crate) fn prefix(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(first) => u64::from_be_bytes(*first),
        None => key.iter().zip((0..8).rev()).fold(0, |prefix, (byte, at)| prefix | u64::from(*byte) << (8 * at)),
    }
}

/// The bytes occupied by `count` pairs from `index`, among `len` pairs. `offset` is the start of that pair, if it is known.
/// It is ignored at either end, where it may refer to the neighbouring leaf.
#[inline]
pub(super) fn byte_range(pairs: &[u8], len: usize, index: usize, offset: Option<usize>, count: usize) -> Range<usize> {
    let from = match offset {
        _ if index == len => &[],
        Some(offset) if index > 0 => &pairs[offset..],
        _ => skip(pairs, index),
    };
    let after = if index + count == len { &[] } else { skip(from, count) };
    pairs.len() - from.len()..pairs.len() - after.len()
}

/// Like `Vec::splice`, but copies in bulk and grows by allocator size classes instead of doubling.
#[inline]
pub(super) fn replace(bytes: &mut Vec<u8>, range: Range<usize>, with: &[u8]) {
    let old_len = bytes.len();
    let new_len = bytes.len() - range.len() + with.len();
    if new_len > bytes.capacity() {
        bytes.reserve_exact(crate::base::size::allocation(new_len) - old_len);
    }
    if new_len != old_len {
        bytes.resize(old_len.max(new_len), 0);
        bytes.copy_within(range.end..old_len, range.start + with.len());
        bytes.truncate(new_len);
    }
    bytes[range.start..][..with.len()].copy_from_slice(with);
}
