//! Decoded commands whose arguments still borrow from the read buffer.

use bytes::Bytes;

use super::Args;

/// Where an argument is.
#[derive(Debug)]
pub(super) enum Part {
    /// In the buffer.
    Span { start: usize, end: usize },
    /// In an allocation of its own.
    Own(Bytes),
}

impl Part {
    #[inline]
    fn bytes<'a>(&'a self, batch: &'a [u8]) -> &'a [u8] {
        match self {
            Self::Span { start, end } => &batch[*start..*end],
            Self::Own(bytes) => bytes,
        }
    }
}

/// The commands of one read. There is at least one.
#[derive(Clone, Copy)]
pub(crate) struct RawCommands<'a> {
    pub(super) batch: &'a Bytes,
    pub(super) parts: &'a [Part],
    /// Where in `parts` each command ends.
    pub(super) ends: &'a [usize],
}

impl<'a> RawCommands<'a> {
    pub(crate) fn len(self) -> usize {
        self.ends.len()
    }

    #[inline]
    pub(crate) fn iter(self) -> impl Iterator<Item = RawCommand<'a>> {
        (0..self.len()).map(move |n| {
            let start = n.checked_sub(1).map_or(0, |previous| self.ends[previous]);
            RawCommand { batch: self.batch, parts: &self.parts[start..self.ends[n]] }
        })
    }
}

/// A command's name and arguments.
#[derive(Clone, Copy)]
pub(crate) struct RawCommand<'a> {
    batch: &'a Bytes,
    parts: &'a [Part],
}

impl<'a> RawCommand<'a> {
    #[inline]
    pub(crate) fn len(self) -> usize {
        self.parts.len()
    }

    /// The total size of the name and the arguments.
    #[inline]
    pub(crate) fn bytes(self) -> usize {
        let len = |part: &Part| match part {
            Part::Span { start, end } => end - start,
            Part::Own(bytes) => bytes.len(),
        };
        self.parts.iter().map(len).sum()
    }

    #[inline]
    pub(crate) fn args(self) -> impl Iterator<Item = &'a [u8]> {
        self.parts.iter().map(move |part| part.bytes(self.batch))
    }

    #[inline]
    pub(crate) fn arg(self, index: usize) -> &'a [u8] {
        self.parts[index].bytes(self.batch)
    }

    /// Like [`Self::arg`], with a reference count.
    #[inline]
    pub(crate) fn shared(self, index: usize) -> Bytes {
        match &self.parts[index] {
            Part::Span { start, end } => self.batch.slice(*start..*end),
            Part::Own(bytes) => bytes.clone(),
        }
    }

    pub(crate) fn to_args(self) -> Args {
        let mut args = Args::with_capacity(self.len());
        for index in 0..self.len() {
            args.push(self.shared(index));
        }
        args
    }
}
