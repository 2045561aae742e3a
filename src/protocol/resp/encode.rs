//! Reply encoding. [`ReplyBuf`] records each reply's boundary and type, so that the router can reorder, sum or nest
//! replies without decoding them.

use std::ops::Range;

use bytes::{Buf, Bytes};

use super::super::item::{self, Answer, Content};
use super::value::Value;
use crate::base::error::{Applied, Kind, Reason, RequestError};
use crate::base::item::{ItemReply, ItemValue};
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink, Wire};

#[cfg(test)]
mod tests;

/// Capacity retained by [`ReplyBuf::clear`].
const KEPT_BYTES: usize = 256 * 1024;
/// Minimum written bytes before the buffer is compacted.
const RELEASED_MIN: usize = 4 * 1024;

/// Size of a short reply: a 64-byte value with the longest header.
const SHORT_REPLY_BYTES: usize = 96;
/// Maximum replies to preallocate for.
const ROOM_REPLIES_MAX: usize = 320;

/// A buffer of encoded replies, with large values spliced in without copying. As a [`Buf`], it yields the unwritten
/// bytes and frees memory as it advances.
#[derive(Debug, Default)]
pub struct ReplyBuf {
    wire: Wire,
    bytes: Vec<u8>,
    splices: Vec<Splice>,
    /// Total size of the splices still held.
    spliced_bytes: usize,
    marks: Vec<Mark>,
    written: Position,
    /// [`Self::answer`] gives items 32-bit CAS uniques.
    pub(crate) has_short_cas: bool,
}

/// A shared value that goes out before `bytes[before]`.
#[derive(Clone, Debug)]
struct Splice {
    before: usize,
    value: Bytes,
}

/// The end position and type of a reply.
#[derive(Clone, Copy, Debug)]
struct Mark {
    end: Position,
    kind: ReplyKind,
}

/// A position in the output: offset in `bytes`, index in `splices` and offset in that splice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    bytes: usize,
    splices: usize,
    into: usize,
}

impl ReplyBuf {
    /// An empty buffer for `wire`.
    pub fn new(wire: Wire) -> Self {
        Self { wire, ..Self::default() }
    }

    /// Preallocates for short replies, since growing the buffer costs more than encoding them.
    pub fn with_room(wire: Wire, replies: usize) -> Self {
        let bytes = Vec::with_capacity(replies.min(ROOM_REPLIES_MAX) * SHORT_REPLY_BYTES);
        Self { wire, bytes, marks: Vec::with_capacity(replies), ..Self::default() }
    }

    /// Takes over replies that a peer has encoded, given the end offset and type of each. Large ones are passed to
    /// `share`; the rest is copied in bulk. Returns `None` if the offsets are invalid.
    pub(crate) fn from_encoded(
        wire: Wire,
        marks: &[(u32, ReplyKind)],
        bytes: &[u8],
        share: impl Fn(&[u8]) -> Bytes,
    ) -> Option<Self> {
        let mut out = Self { wire, marks: Vec::with_capacity(marks.len()), ..Self::default() };
        let mut copied = 0;
        let mut start = 0;

        for &(end, kind) in marks {
            let reply = bytes.get(start..end as usize)?;
            if reply.len() >= LARGE_VALUE_BYTES {
                out.write(&bytes[copied..start]);
                out.splice(share(reply));
                copied = end as usize;
            }
            start = end as usize;
            out.marks.push(Mark {
                end: Position { bytes: start - out.spliced_bytes, splices: out.splices.len(), into: 0 },
                kind,
            });
        }

        out.write(&bytes[copied..start]);
        Some(out)
    }

    /// The inverse of [`Self::from_encoded`], for an unwritten buffer below 4 GiB.
    pub(crate) fn into_encoded(mut self) -> (Vec<(u32, ReplyKind)>, Vec<u8>) {
        let marks = self.encoded_marks();
        if !self.splices.is_empty() {
            self.bytes = self.slices(0..self.replies()).collect::<Vec<_>>().concat();
        }
        (marks, self.bytes)
    }

    /// Like [`Self::into_encoded`], but reuses the memory of a single large value, unless a store has it too.
    pub(crate) fn into_shared(mut self) -> (Vec<(u32, ReplyKind)>, Bytes) {
        if let [only] = &self.splices[..]
            && (self.bytes.is_empty() || only.value.is_unique())
        {
            let marks = self.encoded_marks();
            let Splice { before, value } = self.splices.remove(0);
            if self.bytes.is_empty() {
                return (marks, value);
            }
            let mut bytes = Vec::from(value);
            bytes.reserve_exact(self.bytes.len());
            bytes.extend_from_slice(&self.bytes[before..]);
            bytes.splice(..0, self.bytes.drain(..before));
            return (marks, bytes.into());
        }
        let (marks, bytes) = self.into_encoded();
        (marks, bytes.into())
    }

    fn encoded_marks(&self) -> Vec<(u32, ReplyKind)> {
        let mut splices = 0;
        let mut spliced = 0;
        let encode = |Mark { end, kind }: &Mark| {
            spliced += self.splices[splices..end.splices].iter().map(|splice| splice.value.len()).sum::<usize>();
            splices = end.splices;
            ((end.bytes + spliced) as u32, *kind)
        };
        self.marks.iter().map(encode).collect()
    }

    /// Returns the reply encoding.
    pub fn wire(&self) -> Wire {
        self.wire
    }

    /// Changes how the following replies are encoded (`HELLO`).
    pub fn set_wire(&mut self, wire: Wire) {
        self.wire = wire;
    }

    /// Returns the number of replies.
    pub fn replies(&self) -> usize {
        self.marks.len()
    }

    /// Returns the type of reply `index`, if it exists.
    pub fn kind(&self, index: usize) -> Option<ReplyKind> {
        Some(self.marks.get(index)?.kind)
    }

    /// Returns the memory held by its buffers and unshared values.
    pub fn held_bytes(&self) -> usize {
        let alone = self.splices[self.written.splices..].iter().filter(|splice| splice.value.is_unique());
        let values: usize = alone.map(|splice| splice.value.len()).sum();
        self.bytes.len() + self.marks.len() * size_of::<Mark>() + values
    }

    /// Returns true if the unwritten bytes are contiguous.
    pub fn is_one_piece(&self) -> bool {
        self.written.splices == self.splices.len()
    }

    /// Bytes it holds outside shared values.
    pub fn copied_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Compacts the buffer once half is written, which amortizes the copying. Drops fully written replies and shifts
    /// the indices of the rest.
    fn release(&mut self) {
        let Position { bytes, splices, .. } = self.written;
        let cost = |bytes, splices| bytes + splices * size_of::<Splice>();
        let gone = cost(bytes, splices);
        let all = cost(self.bytes.len(), self.splices.len());
        if gone < RELEASED_MIN || gone < all / 2 {
            return;
        }
        self.bytes.drain(..bytes);
        self.bytes.shrink_to((2 * self.bytes.len()).max(KEPT_BYTES));
        self.splices.drain(..splices);
        for splice in &mut self.splices {
            splice.before -= bytes;
        }
        let done = self.marks.partition_point(|mark| mark.end.bytes <= bytes && mark.end.splices <= splices);
        self.marks.drain(..done);
        for mark in &mut self.marks {
            mark.end.bytes -= bytes;
            mark.end.splices -= splices;
        }
        self.marks.shrink_to((2 * self.marks.len()).max(KEPT_BYTES / size_of::<Mark>()));
        self.written.bytes = 0;
        self.written.splices = 0;
    }

    /// Empties it for the next batch.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES);
        self.splices.clear();
        self.spliced_bytes = 0;
        self.marks.clear();
        self.marks.shrink_to(KEPT_BYTES / size_of::<Mark>());
        self.written = Position::default();
    }

    /// Encodes and appends a [`Value`].
    pub fn push_value(&mut self, value: &Value) {
        value.encode(self.wire, &mut self.bytes);
        self.close(value.kind());
    }

    /// Appends an error line, without `-` or line end.
    pub fn push_error(&mut self, text: &[u8]) {
        line(&mut self.bytes, b'-', text);
        self.close(ReplyKind::Error);
    }

    /// The same error for each of `count` operations.
    pub(crate) fn errors(wire: Wire, count: usize, line: &str) -> Self {
        let mut replies = Self::new(wire);
        for _ in 0..count {
            replies.push_error(line.as_bytes());
        }
        replies
    }

    /// Appends a reply another node has encoded for the same wire. Large ones are shared, not copied.
    pub fn push_encoded(&mut self, encoded: Bytes, kind: ReplyKind) {
        if encoded.len() < LARGE_VALUE_BYTES {
            self.bytes.extend_from_slice(&encoded);
        } else {
            self.splice(encoded);
        }
        self.close(kind);
    }

    /// Appends the replies `range` of `other`.
    ///
    /// # Panics
    /// If a reply index is out of bounds.
    pub fn append(&mut self, other: &Self, range: Range<usize>) {
        if range.is_empty() {
            return;
        }
        let from = other.start(range.start);
        let to = other.marks[range.end - 1].end;
        let bytes_base = self.bytes.len();
        let splices_base = self.splices.len();
        self.copy(other, from, to);
        self.marks.extend(other.marks[range].iter().map(|mark| Mark {
            end: Position {
                bytes: mark.end.bytes - from.bytes + bytes_base,
                splices: mark.end.splices - from.splices + splices_base,
                into: 0,
            },
            kind: mark.kind,
        }));
    }

    /// Appends all of `other`, taking over its memory when this one is empty.
    pub fn append_all(&mut self, mut other: Self) {
        if self.bytes.is_empty() && self.splices.is_empty() && other.written == Position::default() {
            other.wire = self.wire;
            *self = other;
        } else {
            let replies = other.replies();
            self.append(&other, 0..replies);
        }
    }

    /// Appends to a reply that [`Self::close`] will end.
    pub fn write(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Like [`Self::write`], without copying.
    pub fn write_shared(&mut self, value: Bytes) {
        self.splice(value);
    }

    /// Begins an array of `len` elements; [`Self::element`]s and [`Self::close`] follow.
    pub fn open_array(&mut self, len: usize) {
        header(&mut self.bytes, b'*', len);
    }

    /// Appends reply `index` of `other` as an element of the open array.
    ///
    /// # Panics
    /// If a reply index is out of bounds.
    pub fn element(&mut self, other: &Self, index: usize) {
        self.copy(other, other.start(index), other.marks[index].end);
    }

    /// Appends the replies `range` of `other` as elements of the open array.
    ///
    /// # Panics
    /// If a reply index is out of bounds.
    pub fn elements(&mut self, other: &Self, range: Range<usize>) {
        if let Some(last) = range.clone().next_back() {
            self.copy(other, other.start(range.start), other.marks[last].end);
        }
    }

    /// Appends a null array.
    pub fn push_null_array(&mut self) {
        self.bytes.extend_from_slice(match self.wire {
            Wire::Resp2 => b"*-1\r\n",
            wire => null(wire),
        });
        self.close(ReplyKind::Null);
    }

    /// Ends a reply begun with [`Self::open_array`].
    pub fn close(&mut self, kind: ReplyKind) {
        let end = Position { bytes: self.bytes.len(), splices: self.splices.len(), into: 0 };
        self.marks.push(Mark { end, kind });
    }

    /// The encoded bytes of the replies `range`, as contiguous chunks.
    ///
    /// # Panics
    /// If a reply index is out of bounds.
    pub fn slices(&self, range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        let from = self.start(range.start);
        let to = if range.is_empty() { from } else { self.marks[range.end - 1].end };
        self.between(from, to)
    }

    /// The large value in a reply, if it has exactly one.
    pub(crate) fn shared(&self, index: usize) -> Option<&Bytes> {
        let [only] = &self.splices[self.start(index).splices..self.marks[index].end.splices] else { return None };
        Some(&only.value)
    }

    /// Like [`Self::shared`], if that is all of the encoded reply.
    pub(crate) fn whole_shared(&self, index: usize) -> Option<&Bytes> {
        if self.start(index).bytes == self.marks[index].end.bytes { self.shared(index) } else { None }
    }

    /// Whether a reply is an error that can't say whether anything was done.
    ///
    /// # Panics
    /// If a reply index is out of bounds.
    pub fn is_in_doubt(&self, index: usize) -> bool {
        self.error(index).is_some_and(|error| error.outcome == Some(Applied::Unknown))
    }

    /// Returns true if a reply is an error for a request that was, or may have been, applied.
    pub(crate) fn may_be_applied(&self, index: usize) -> bool {
        self.error(index).is_some_and(|error| error.applied() != Applied::No)
    }

    /// Parses a reply if it is an error.
    #[inline]
    pub(crate) fn error(&self, index: usize) -> Option<RequestError<'_>> {
        if self.kind(index) != Some(ReplyKind::Error) {
            return None;
        }
        // An error line is never split across slices.
        let line = self.slices(index..index + 1).next()?.strip_prefix(b"-")?;
        Some(RequestError::parse(line.trim_ascii_end()))
    }

    /// The reason of the reply at `index`, if it is an error.
    #[inline]
    pub(crate) fn reason(&self, index: usize) -> Option<Reason> {
        self.error(index).map(|error| error.reason)
    }

    /// Returns true if the reply at `index` is a `WRONGTYPE` error.
    pub(crate) fn is_wrong_type(&self, index: usize) -> bool {
        self.error(index).is_some_and(|error| error.kind == Kind::Command("WRONGTYPE"))
    }

    /// Length in bytes of the replies `range`.
    ///
    /// # Panics
    /// If a reply index is out of bounds.
    pub fn slices_len(&self, range: Range<usize>) -> usize {
        self.slices(range).map(<[u8]>::len).sum()
    }

    fn start(&self, index: usize) -> Position {
        index.checked_sub(1).map_or_else(Position::default, |before| self.marks[before].end)
    }

    fn copy(&mut self, other: &Self, from: Position, to: Position) {
        let base = self.bytes.len();
        for splice in &other.splices[from.splices..to.splices] {
            self.splices.push(Splice { before: splice.before - from.bytes + base, value: splice.value.clone() });
            self.spliced_bytes += splice.value.len();
        }
        self.bytes.extend_from_slice(&other.bytes[from.bytes..to.bytes]);
    }

    fn splice(&mut self, value: Bytes) {
        self.spliced_bytes += value.len();
        self.splices.push(Splice { before: self.bytes.len(), value });
    }

    /// The pieces from one position to another, in order.
    fn between(&self, from: Position, to: Position) -> impl Iterator<Item = &[u8]> {
        let mut at = from;
        std::iter::from_fn(move || {
            while at != to {
                let piece = self.piece(at, to);
                at = self.after(at, piece.len());
                if !piece.is_empty() {
                    return Some(piece);
                }
            }
            None
        })
    }

    /// The longest contiguous piece at `at`, not beyond `to`; empty only where two pieces meet.
    fn piece(&self, at: Position, to: Position) -> &[u8] {
        match self.splices.get(at.splices).filter(|_| at.splices < to.splices) {
            Some(splice) if splice.before == at.bytes => &splice.value[at.into..],
            Some(splice) => &self.bytes[at.bytes..splice.before],
            None => &self.bytes[at.bytes..to.bytes],
        }
    }

    /// `at` moved on by `taken` bytes of the piece there.
    fn after(&self, mut at: Position, taken: usize) -> Position {
        match self.splices.get(at.splices) {
            Some(splice) if splice.before == at.bytes => {
                at.into += taken;
                if at.into == splice.value.len() {
                    at.into = 0;
                    at.splices += 1;
                }
            }
            _ => at.bytes += taken,
        }
        at
    }

    /// Reply `index`, decoded as an item reply. Large values are shared.
    ///
    /// # Panics
    /// If a reply index is out of bounds.
    pub fn answer(&self, index: usize) -> Answer<'_> {
        let from = self.start(index);
        let to = self.marks[index].end;
        let head = self.between(from, to).next().unwrap_or_default();
        let at = from;
        let mut answer = item::read(head, |value_at| {
            // A large remote reply is a single splice. For a local item, only the value is spliced.
            match self.splices.get(at.splices).filter(|_| at.splices < to.splices) {
                Some(splice) if splice.before == at.bytes => Content::Shared(splice.value.slice(value_at..)),
                Some(splice) => Content::Shared(splice.value.clone()),
                None => Content::Copied(&head[value_at..]),
            }
        });
        if let (true, Answer::Item(item)) = (self.has_short_cas, &mut answer) {
            item.marks.cas = std::num::NonZeroU64::new(crate::base::item::short_cas(item.cas_unique()));
        }
        answer
    }

    fn item(&mut self, reply: &ItemReply<ItemValue<'_>>) {
        if self.wire != Wire::Item {
            // RESP clients do not request items. Fall back to the plain value.
            return match &reply.value {
                Some(ItemValue::Copied(value)) => bulk(&mut self.bytes, value),
                Some(ItemValue::Shared(value)) => bulk(&mut self.bytes, value),
                None => self.bytes.extend_from_slice(null(self.wire)),
            };
        }
        item::put_head(reply, &mut self.bytes);
        match &reply.value {
            None => {}
            Some(ItemValue::Shared(value)) if value.len() >= LARGE_VALUE_BYTES => self.splice((*value).clone()),
            Some(ItemValue::Shared(value)) => self.bytes.extend_from_slice(value),
            Some(ItemValue::Copied(value)) => self.bytes.extend_from_slice(value),
        }
    }

    fn end(&self) -> Position {
        Position { bytes: self.bytes.len(), splices: self.splices.len(), into: 0 }
    }
}

impl ReplySink for ReplyBuf {
    fn encoding(&self) -> Wire {
        self.wire
    }

    fn reply_encoded(&mut self, encoded: &[u8], kind: ReplyKind) {
        self.write(encoded);
        self.close(kind);
    }

    fn reply_owned(&mut self, encoded: Bytes, kind: ReplyKind) {
        self.push_encoded(encoded, kind);
    }

    #[inline]
    fn reply(&mut self, reply: ReplyRef<'_>) {
        let kind = reply.kind();
        match reply {
            ReplyRef::Ok => self.bytes.extend_from_slice(b"+OK\r\n"),
            ReplyRef::Null => self.bytes.extend_from_slice(null(self.wire)),
            ReplyRef::Int(n) => integer(&mut self.bytes, n),
            ReplyRef::Bulk(value) => bulk(&mut self.bytes, value),
            ReplyRef::Shared(value) if value.len() < LARGE_VALUE_BYTES => bulk(&mut self.bytes, value),
            ReplyRef::Shared(value) => {
                header(&mut self.bytes, b'$', value.len());
                self.splice(value.clone());
                self.bytes.extend_from_slice(b"\r\n");
            }
            ReplyRef::Ints(ints) => {
                header(&mut self.bytes, b'*', ints.len());
                for int in ints {
                    match int {
                        Some(n) => integer(&mut self.bytes, *n),
                        None => self.bytes.extend_from_slice(null(self.wire)),
                    }
                }
            }
            ReplyRef::Simple(text) => line(&mut self.bytes, b'+', text.as_bytes()),
            ReplyRef::Error(text) => line(&mut self.bytes, b'-', text.as_bytes()),
            ReplyRef::Item(item) => self.item(item),
        }
        self.close(kind);
    }
}

impl Buf for ReplyBuf {
    fn remaining(&self) -> usize {
        self.bytes.len() - self.written.bytes + self.spliced_bytes - self.written.into
    }

    fn has_remaining(&self) -> bool {
        self.written != self.end()
    }

    fn chunk(&self) -> &[u8] {
        self.between(self.written, self.end()).next().unwrap_or(&[])
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [std::io::IoSlice<'a>]) -> usize {
        let pieces = self.between(self.written, self.end());
        slices.iter_mut().zip(pieces).map(|(slot, piece)| *slot = std::io::IoSlice::new(piece)).count()
    }

    fn advance(&mut self, mut count: usize) {
        let end = self.end();
        while count > 0 {
            assert!(self.written != end, "advanced beyond the end");
            let taken = self.piece(self.written, end).len().min(count);
            let before = self.written.splices;
            self.written = self.after(self.written, taken);
            count -= taken;
            if self.written.splices > before {
                self.spliced_bytes -= std::mem::take(&mut self.splices[before].value).len();
            }
        }
        self.release();
    }
}

/// No value.
pub(crate) fn null(wire: Wire) -> &'static [u8] {
    match wire {
        Wire::Resp2 => b"$-1\r\n",
        Wire::Resp3 | Wire::Item => b"_\r\n",
    }
}

/// `:n`.
#[inline]
pub(crate) fn integer(out: &mut Vec<u8>, n: i64) {
    line(out, b':', itoa::Buffer::new().format(n).as_bytes());
}

/// A type byte, a length, a line end.
#[inline]
pub(crate) fn header(out: &mut Vec<u8>, kind: u8, len: usize) {
    line(out, kind, itoa::Buffer::new().format(len).as_bytes());
}

/// `$len`, then the bytes.
#[inline]
pub(crate) fn bulk(out: &mut Vec<u8>, value: &[u8]) {
    // The longest header is `$`, twenty digits and two line ends.
    out.reserve(value.len() + 25);
    header(out, b'$', value.len());
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

/// A type byte, text, a line end.
#[inline]
pub(crate) fn line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.reserve(text.len() + 3);
    out.push(kind);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

/// Returns the index of the first error among reads that treat a collection as a missing key.
pub(crate) fn failed_read(replies: &ReplyBuf, mut range: Range<usize>) -> Option<usize> {
    range.find(|n| replies.kind(*n) == Some(ReplyKind::Error) && !replies.is_wrong_type(*n))
}
