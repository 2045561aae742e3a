//! A sorted list in short chunks, so that an insertion or removal anywhere moves little memory.

use smallvec::SmallVec;

const CHUNK_ENTRIES_MAX: usize = 256;

/// The callers define the order. No chunk is empty.
pub(in crate::search) struct SortedList<T> {
    chunks: SmallVec<[Vec<T>; 1]>,
}

/// A chunk and an index in it. The end of a list is at the start of the chunk after the last.
#[derive(Clone, Copy, Default)]
pub(in crate::search) struct Position(usize, usize);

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
        let ends_before = |chunk: &Vec<T>| is_before(chunk[chunk.len() - 1]);
        // New entries usually belong at the end.
        if self.chunks.last().is_none_or(ends_before) {
            return Position(self.chunks.len(), 0);
        }
        let chunk = match &self.chunks[first..] {
            [next, ..] if !ends_before(next) => first,
            rest => first + rest.partition_point(ends_before),
        };
        Position(chunk, self.chunks[chunk].partition_point(|entry| is_before(*entry)))
    }

    /// Like [`Self::find`], if the result is not before `from`. It is fast for a short distance.
    #[inline]
    pub(in crate::search) fn seek(&self, from: Position, is_before: impl Fn(T) -> bool) -> Position {
        let Some(chunk) = self.chunks.get(from.0) else { return from };
        match chunk[from.1..].iter().take(4).position(|entry| !is_before(*entry)) {
            Some(steps) => Position(from.0, from.1 + steps),
            None => self.find_from(from.0, is_before),
        }
    }

    #[inline]
    pub(in crate::search) fn get(&self, at: Position) -> Option<T> {
        self.chunks.get(at.0).map(|chunk| chunk[at.1])
    }

    /// The entries from a position to the end, in pieces.
    pub(in crate::search) fn slices_from(&self, at: Position) -> impl Iterator<Item = &[T]> {
        self.chunks[at.0..].iter().enumerate().map(move |(n, chunk)| &chunk[if n == 0 { at.1 } else { 0 }..])
    }

    /// About the number of entries between two positions.
    pub(in crate::search) fn distance(from: Position, to: Position) -> usize {
        (to.0 * CHUNK_ENTRIES_MAX + to.1).saturating_sub(from.0 * CHUNK_ENTRIES_MAX + from.1)
    }

    /// This and [`Self::remove`] keep a total of memory current.
    pub(super) fn insert(&mut self, Position(mut chunk, mut index): Position, entry: T, bytes: &mut usize) {
        if index == 0 && chunk > 0 && self.chunks[chunk - 1].len() < CHUNK_ENTRIES_MAX {
            (chunk, index) = (chunk - 1, self.chunks[chunk - 1].len());
        }
        *bytes -= self.bytes_of(chunk);
        if chunk == self.chunks.len() {
            self.chunks.push(Vec::new());
        }
        let entries = &mut self.chunks[chunk];
        if entries.len() == entries.capacity() {
            entries.reserve_exact((entries.len() / 4).min(CHUNK_ENTRIES_MAX - entries.len()).max(1));
        }
        entries.insert(index, entry);
        if entries.len() > CHUNK_ENTRIES_MAX {
            let upper = entries.split_off(CHUNK_ENTRIES_MAX / 2);
            entries.shrink_to_fit();
            self.chunks.insert(chunk + 1, upper);
            *bytes += self.bytes_of(chunk + 1);
        }
        *bytes += self.bytes_of(chunk);
    }

    pub(super) fn remove(&mut self, Position(chunk, index): Position, bytes: &mut usize) {
        *bytes -= self.bytes_of(chunk);
        let entries = &mut self.chunks[chunk];
        entries.remove(index);
        if entries.is_empty() {
            self.chunks.remove(chunk);
            return;
        } else if entries.len() < entries.capacity() / 2 {
            entries.shrink_to_fit();
        }
        *bytes += self.bytes_of(chunk);
    }

    fn bytes_of(&self, chunk: usize) -> usize {
        let header = if chunk < self.chunks.len() { size_of::<Vec<T>>() } else { 0 };
        header + self.chunks.get(chunk).map_or(0, |entries| entries.capacity() * size_of::<T>())
    }
}
