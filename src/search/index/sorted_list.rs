//! A sorted list in short chunks, so that an insertion or removal anywhere moves little memory.

use smallvec::SmallVec;

use crate::base::prefetch::{prefetch, prefetch_all};

const CHUNK_ENTRIES_MAX: usize = 128;
/// A search reads most of a list of this many chunks.
const PREFETCHED_CHUNKS_MAX: usize = 32;
/// A seek tries this many entries before it uses a binary search.
const SEEK_STEPS_MAX: usize = 4;

/// The callers define the order.
pub(in crate::search) struct SortedList<T> {
    chunks: SmallVec<[Chunk<T>; 1]>,
}

struct Chunk<T> {
    entries: Vec<T>,
    /// A copy, so that a search reads the entries of only one chunk.
    last: T,
}

/// A chunk and an index in it. The end of a list is at the start of the chunk after the last.
#[derive(Clone, Copy, Default)]
pub(in crate::search) struct Position {
    chunk: usize,
    index: usize,
}

impl<T> Default for SortedList<T> {
    fn default() -> Self {
        Self { chunks: SmallVec::new() }
    }
}

impl<T: Copy> SortedList<T> {
    /// The position of the first entry that is not before the wanted one.
    #[inline]
    pub(in crate::search) fn find(&self, is_before: impl Fn(T) -> bool) -> Position {
        self.find_from(0, is_before)
    }

    fn find_from(&self, first: usize, is_before: impl Fn(T) -> bool) -> Position {
        let chunk = self.find_chunk(first, &is_before);
        let index = self.chunks.get(chunk).map_or(0, |chunk| chunk.entries.partition_point(|entry| is_before(*entry)));
        Position { chunk, index }
    }

    #[inline]
    fn find_chunk(&self, first: usize, is_before: &impl Fn(T) -> bool) -> usize {
        match &self.chunks[first..] {
            // New entries usually belong at the end.
            [.., last] if is_before(last.last) => self.chunks.len(),
            [next, ..] if !is_before(next.last) => first,
            rest => first + rest.partition_point(|chunk| is_before(chunk.last)),
        }
    }

    /// Prepares for [`Self::prefetch_entries`].
    pub(super) fn prefetch_chunks(&self) {
        prefetch_all(&self.chunks[self.chunks.len().saturating_sub(PREFETCHED_CHUNKS_MAX)..]);
    }

    /// Prepares for an insertion or removal at the position that [`Self::find`] gives.
    pub(super) fn prefetch_entries(&self, is_before: impl Fn(T) -> bool) {
        if let Some(chunk) = self.chunks.get(self.find_chunk(0, &is_before)) {
            prefetch_all(&chunk.entries[..]);
        } else if let Some(last) = self.chunks.last() {
            prefetch(last.entries.as_ptr_range().end);
        }
    }

    /// Like [`Self::find`], if the result is not before `from`. It is fast for a short distance.
    #[inline]
    pub(in crate::search) fn seek(&self, from: Position, is_before: impl Fn(T) -> bool) -> Position {
        let Some(chunk) = self.chunks.get(from.chunk) else { return from };
        match chunk.entries[from.index..].iter().take(SEEK_STEPS_MAX).position(|entry| !is_before(*entry)) {
            Some(steps) => Position { chunk: from.chunk, index: from.index + steps },
            None => self.find_from(from.chunk, is_before),
        }
    }

    #[inline]
    pub(in crate::search) fn get(&self, position: Position) -> Option<T> {
        self.chunks.get(position.chunk).map(|chunk| chunk.entries[position.index])
    }

    /// The entries from a position to the end, in pieces.
    pub(in crate::search) fn slices_from(&self, position: Position) -> impl Iterator<Item = &[T]> {
        self.chunks[position.chunk..].iter().enumerate().map(move |(number, chunk)| {
            let start = if number == 0 { position.index } else { 0 };
            &chunk.entries[start..]
        })
    }

    /// About the number of entries between two positions.
    pub(in crate::search) fn distance(from: Position, to: Position) -> usize {
        let offset = |position: Position| position.chunk * CHUNK_ENTRIES_MAX + position.index;
        offset(to).saturating_sub(offset(from))
    }

    /// This and [`Self::remove`] keep a total of memory current.
    pub(super) fn insert(&mut self, position: Position, entry: T, bytes: &mut usize) {
        // Between two chunks, or at the end of the list, the earlier chunk is filled first.
        let Position { mut chunk, mut index } = position;
        if index == 0 && chunk > 0 && self.chunks[chunk - 1].entries.len() < CHUNK_ENTRIES_MAX {
            chunk -= 1;
            index = self.chunks[chunk].entries.len();
        }

        *bytes -= self.bytes_of(chunk);
        if chunk == self.chunks.len() {
            self.chunks.push(Chunk { entries: Vec::new(), last: entry });
        }

        let Chunk { entries, last } = &mut self.chunks[chunk];
        if entries.len() == entries.capacity() {
            // Growing by a quarter wastes less memory than doubling.
            let room = CHUNK_ENTRIES_MAX - entries.len();
            entries.reserve_exact((entries.len() / 4).min(room).max(1));
        }
        entries.insert(index, entry);
        *last = entries[entries.len() - 1];

        if entries.len() > CHUNK_ENTRIES_MAX {
            let upper = Chunk { entries: entries.split_off(CHUNK_ENTRIES_MAX / 2), last: *last };
            *last = entries[entries.len() - 1];
            entries.shrink_to_fit();
            self.chunks.insert(chunk + 1, upper);
            *bytes += self.bytes_of(chunk + 1);
        }
        *bytes += self.bytes_of(chunk);
    }

    pub(super) fn remove(&mut self, Position { chunk, index }: Position, bytes: &mut usize) {
        *bytes -= self.bytes_of(chunk);
        let Chunk { entries, last } = &mut self.chunks[chunk];
        entries.remove(index);

        let Some(&remaining) = entries.last() else {
            self.chunks.remove(chunk);
            return;
        };
        *last = remaining;
        if entries.len() < entries.capacity() / 2 {
            entries.shrink_to_fit();
        }
        *bytes += self.bytes_of(chunk);
    }

    fn bytes_of(&self, chunk: usize) -> usize {
        self.chunks.get(chunk).map_or(0, |chunk| size_of::<Chunk<T>>() + chunk.entries.capacity() * size_of::<T>())
    }
}
