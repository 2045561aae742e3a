//! The packed pairs of one tree leaf. They share an allocation with their reference count, which saves a cache miss.

use std::ops::Range;
use std::sync::Arc;

use crate::base::size;

/// The reference counts before the content of an `Arc`.
const HEADER_BYTES: usize = 2 * size_of::<usize>();

/// A copy-on-write byte string whose capacity fills an allocator size class.
#[derive(Clone, Debug)]
pub(crate) struct Leaf {
    buffer: Arc<[u8]>,
    len: usize,
}

impl Leaf {
    /// Concatenates `parts`.
    pub(super) fn new(parts: &[&[u8]]) -> Self {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        Self::with_capacity(parts, size::allocation(HEADER_BYTES + len) - HEADER_BYTES)
    }

    fn with_capacity(parts: &[&[u8]], capacity: usize) -> Self {
        let mut buffer = std::iter::repeat_n(0, capacity).collect::<Arc<[u8]>>();
        let mut len = 0;
        let bytes = Arc::get_mut(&mut buffer).expect("a new buffer is not shared");
        for part in parts {
            bytes[len..][..part.len()].copy_from_slice(part);
            len += part.len();
        }
        Self { buffer, len }
    }

    #[inline]
    pub(super) fn pairs(&self) -> &[u8] {
        &self.buffer[..self.len]
    }

    /// Copies the bytes first if they are shared.
    #[inline]
    pub(super) fn pairs_mut(&mut self) -> &mut [u8] {
        &mut Arc::make_mut(&mut self.buffer)[..self.len]
    }

    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.buffer) > 1
    }

    /// Replaces a range of the bytes. Works in place unless the buffer is shared, too small or mostly empty.
    #[inline]
    pub(super) fn replace(&mut self, range: Range<usize>, with: &[u8]) {
        let len = self.len - range.len() + with.len();
        let capacity = self.buffer.len();
        if (capacity / 4..=capacity).contains(&len)
            && let Some(bytes) = Arc::get_mut(&mut self.buffer)
        {
            if len != self.len {
                bytes.copy_within(range.end..self.len, range.start + with.len());
            }
            bytes[range.start..][..with.len()].copy_from_slice(with);
            self.len = len;
        } else {
            *self = Self::new(&[&self.pairs()[..range.start], with, &self.pairs()[range.end..]]);
        }
    }

    /// The size of the allocation.
    pub(crate) fn memory(&self) -> usize {
        HEADER_BYTES + self.buffer.len()
    }

    pub(crate) fn address(&self) -> usize {
        self.buffer.as_ptr().addr() - HEADER_BYTES
    }

    /// Moves the bytes to a new allocation of the same size.
    pub(crate) fn relocate(&mut self) {
        *self = Self::with_capacity(&[self.pairs()], self.buffer.len());
    }
}
