//! Patches: changes to a string, as a sequence of splices.
//!
//! An encoded splice is its offset, the number of bytes it removes and the length of what it inserts, as varints,
//! followed by the inserted bytes.

use bytes::{Bytes, BytesMut};

use super::buffer::with_capacity;
use crate::types::collection::pair::{put_bytes, put_varint, take_bytes, take_varint};

/// [`diff`] compares strings in blocks of this size.
const BLOCK_BYTES: usize = 16;
/// A buffer that must grow gets `1 / SPARE_DIVISOR` of spare capacity, so that appending takes amortised constant time.
const SPARE_DIVISOR: usize = 8;

/// Replaces `remove` bytes at `offset`. A string that ends before them is first padded with zeros.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Splice<'a> {
    offset: usize,
    remove: usize,
    insert: &'a [u8],
}

impl<'a> Splice<'a> {
    pub(crate) fn overwrite(offset: usize, bytes: &'a [u8]) -> Self {
        Self { offset, remove: bytes.len(), insert: bytes }
    }

    pub(crate) fn insert(offset: usize, bytes: &'a [u8]) -> Self {
        Self { offset, remove: 0, insert: bytes }
    }

    fn len_after(self, len: usize) -> usize {
        (len.max(self.offset.saturating_add(self.remove)) - self.remove).saturating_add(self.insert.len())
    }
}

pub(crate) fn encode(patch: &[Splice<'_>]) -> Vec<u8> {
    let mut out = Vec::new();
    for splice in patch {
        put_varint(&mut out, splice.offset);
        put_varint(&mut out, splice.remove);
        put_bytes(&mut out, splice.insert);
    }
    out
}

/// Returns `None` if the patch is malformed or refers to a position beyond `len_max`.
pub(crate) fn decode(mut bytes: &[u8], len_max: usize) -> Option<Vec<Splice<'_>>> {
    let mut patch = Vec::new();
    while !bytes.is_empty() {
        let offset = take_varint(&mut bytes)?;
        let remove = take_varint(&mut bytes)?;
        offset.checked_add(remove).filter(|end| *end <= len_max)?;
        patch.push(Splice { offset, remove, insert: take_bytes(&mut bytes)? });
    }
    Some(patch)
}

/// The length of a string of `len` bytes after the patch.
pub(crate) fn len_after(len: usize, patch: &[Splice<'_>]) -> usize {
    patch.iter().fold(len, |len, splice| splice.len_after(len))
}

pub(crate) fn inserted_bytes(patch: &[Splice<'_>]) -> usize {
    patch.iter().map(|splice| splice.insert.len()).sum()
}

/// The encoded patch that undoes `patch` of `old`. Returns `None` if a splice shifts bytes.
pub(crate) fn inverse(old: &[u8], patch: &[Splice<'_>]) -> Option<Vec<u8>> {
    let mut inverse = Vec::new();
    let mut len = old.len();
    for splice in patch {
        (splice.remove == splice.insert.len() || splice.remove == 0 && splice.offset >= len).then_some(())?;
        let end = splice.offset.saturating_add(splice.remove).min(old.len());
        inverse.extend(old.get(splice.offset..end).map(|bytes| Splice::overwrite(splice.offset, bytes)));
        len = splice.len_after(len);
    }
    inverse.push(Splice { offset: old.len(), remove: len - old.len(), insert: &[] });
    Some(encode(&inverse))
}

/// Applies a patch. The buffer is reused unless it is shared or too small.
pub(crate) fn apply(value: Bytes, patch: &[Splice<'_>]) -> Bytes {
    if patch.is_empty() {
        return value;
    }

    let len = len_after(value.len(), patch);
    let capacity = len.max(value.len() + if len > value.len() { value.len() / SPARE_DIVISOR } else { 0 });
    let mut buffer = match value.try_into_mut() {
        Ok(buffer) if buffer.capacity() >= len => buffer,
        Ok(full) => with_capacity(full, capacity),
        Err(shared) => {
            let mut buffer = BytesMut::with_capacity(capacity);
            buffer.extend_from_slice(&shared);
            buffer
        }
    };

    for splice in patch {
        let old_end = splice.offset + splice.remove;
        let new_end = splice.offset + splice.insert.len();
        let old_len = buffer.len().max(old_end);
        let new_len = splice.len_after(buffer.len());
        buffer.resize(old_len.max(new_len), 0);
        if old_end != new_end {
            buffer.copy_within(old_end..old_len, new_end);
        }
        buffer[splice.offset..new_end].copy_from_slice(splice.insert);
        buffer.truncate(new_len);
    }
    buffer.freeze()
}

/// Finds a patch from `old` to `new` in linear time, made of overwrites and at most one change of length. Returns `None`
/// if the strings have too little in common.
pub(crate) fn diff<'a>(old: &[u8], new: &'a [u8]) -> Option<Vec<Splice<'a>>> {
    let equal_blocks = old.rchunks_exact(BLOCK_BYTES).zip(new.rchunks_exact(BLOCK_BYTES)).take_while(|(a, b)| a == b);
    let suffix = equal_blocks.count() * BLOCK_BYTES;
    let aligned = old.len().min(new.len()) - suffix;
    let blocks = old[..aligned].chunks(BLOCK_BYTES).zip(new[..aligned].chunks(BLOCK_BYTES)).enumerate();
    let mut changed = old.len().abs_diff(new.len());
    let mut patch = Vec::new();
    for (number, (_, block)) in blocks.filter(|(_, (a, b))| a != b) {
        changed += block.len();
        if changed > new.len() / 2 {
            return None;
        }
        patch.push(Splice::overwrite(number * BLOCK_BYTES, block));
    }
    if old.len() != new.len() {
        patch.push(Splice {
            offset: aligned,
            remove: old.len() - suffix - aligned,
            insert: &new[aligned..new.len() - suffix],
        });
    }
    (changed <= new.len() / 2).then_some(patch)
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn a_small_change_has_a_small_patch_that_reproduces_it() {
        for seed in 0..1_000 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let old: Vec<u8> = (0..rng.random_range(300..900)).map(|_| rng.random()).collect();
            let mut new = old.clone();
            let at = rng.random_range(0..old.len() - 8);
            new.splice(at..at + rng.random_range(0..9usize), vec![7; rng.random_range(0..9usize)]);
            new[3] ^= 1;
            let encoded = encode(&diff(&old, &new).unwrap());
            assert!(encoded.len() < 120, "seed {seed}");
            assert_eq!(apply(old.into(), &decode(&encoded, 1_000).unwrap()), new, "seed {seed}");
        }
    }

    #[test]
    fn appending_rarely_moves_the_buffer_and_leaves_readers_unaffected() {
        let reader = Bytes::from(vec![1; 10_000]);
        let mut value = reader.clone();
        let mut moves = 0;
        for len in 10_000..20_000 {
            let address = value.as_ptr();
            value = apply(value, &[Splice::overwrite(0, b"a"), Splice::insert(len, b"z")]);
            moves += usize::from(value.as_ptr() != address);
        }
        assert!(moves < 10 && value.len() == 20_000 && reader[0] == 1);
    }

    #[test]
    fn positions_beyond_the_limit_are_rejected() {
        assert!(decode(&encode(&[Splice::overwrite(100, b"x")]), 100).is_none());
    }
}
