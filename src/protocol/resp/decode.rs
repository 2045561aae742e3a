//! Incremental decoder for multibulk and inline requests. Memory grows with the bytes received, not with declared
//! lengths.
//!
//! The buffer is scanned by index and nothing is scanned twice, so a pipeline or a value may arrive in any number of
//! pieces. Complete commands are cut off together and share one reference-counted buffer. A value of
//! [`LARGE_VALUE_BYTES`] or more gets an allocation of its own, which the connection reads into directly
//! ([`Decoder::read_target`]).

use bytes::{Buf, Bytes, BytesMut};

use super::raw::{Part, RawCommands};
use super::{Args, inline, number, value::Value};
use crate::base::limits::{
    ARGS_MAX, COMMAND_BYTES_MAX, INLINE_BYTES_MAX, LARGE_VALUE_BYTES, UNAUTHENTICATED_ARG_BYTES_MAX,
    UNAUTHENTICATED_ARGS_MAX,
};
use crate::protocol::buffer::make_room;

#[cfg(test)]
mod tests;

/// Argument capacity retained between batches.
const PARTS_KEPT: usize = 8 * 1024;
/// After a longer batch, the read buffer is replaced. It would otherwise keep that size until the connection closes.
const BUFFER_BYTES_KEPT: usize = 1 << 20;
/// The name of the command that replaces one with an argument above the limit. A client that sends it gets the same error.
pub(crate) const OVERSIZED: &[u8] = b"trellis.oversized";
/// After a value: CR LF.
const LINE_END: usize = 2;

/// The client broke the protocol. Commands before the break were decoded; none after will be. Answer, then close.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// An inline request is too long.
    #[error("too big inline request")]
    InlineTooBig,
    /// A `*` line is too long.
    #[error("too big mbulk count string")]
    MultibulkCountTooBig,
    /// A `$` line is too long.
    #[error("too big bulk count string")]
    BulkCountTooBig,
    /// Not a number, or more than [`ARGS_MAX`].
    #[error("invalid multibulk length")]
    MultibulkLength,
    /// Not a number, negative, or more than the longest value.
    #[error("invalid bulk length")]
    BulkLength,
    /// Too many arguments from an unauthenticated client.
    #[error("unauthenticated multibulk length")]
    StrangersMultibulkLength,
    /// An oversized argument from an unauthenticated client.
    #[error("unauthenticated bulk length")]
    StrangersBulkLength,
    /// An argument that does not begin with `$`.
    #[error("expected '$', got '{}'", *.0 as char)]
    ExpectedBulk(u8),
    /// An HTTP request, possibly cross-protocol scripting from a browser. Redis also closes these connections.
    #[error("this port does not speak HTTP")]
    Http,
    /// Quotes in an inline request.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
    /// More than [`COMMAND_BYTES_MAX`] in one command.
    #[error("too big command")]
    CommandTooBig,
}

impl ProtocolError {
    /// Returns the Redis-compatible error reply.
    pub fn reply(self) -> Value {
        match self {
            // Echo the raw byte, which may not be valid UTF-8.
            Self::ExpectedBulk(byte) => {
                Value::error([&b"ERR Protocol error: expected '$', got '"[..], &[byte], b"'"].concat())
            }
            other => Value::error(format!("ERR Protocol error: {other}")),
        }
    }
}

/// Finds commands in what a connection has read. One per connection.
#[derive(Debug)]
pub struct Decoder {
    value_bytes_max: usize,
    /// The current limit, which is lower before authentication.
    arg_bytes_max: usize,
    args_max: usize,
    state: State,
    /// Arguments found so far, of complete commands and of the one in progress.
    parts: Vec<Part>,
    /// Where in `parts` each complete command ends.
    ends: Vec<usize>,
    /// Where in the buffer the command in progress begins.
    start: usize,
    /// Offset of the first unparsed byte.
    at: usize,
    /// Offset up to which the buffer has been searched for a line end.
    searched: usize,
    /// Bytes of the command in progress that live outside the buffer.
    outside: usize,
    failed: Option<ProtocolError>,
    /// A command with an argument above the limit is replaced by [`OVERSIZED`], and is no protocol error.
    pub(crate) replaces_oversized: bool,
}

/// The element expected next.
#[derive(Debug)]
enum State {
    /// A new command.
    Command,
    /// An argument's `$` line, `left` arguments before the end.
    Header { left: usize },
    /// An argument's `len` bytes.
    Body { left: usize, len: usize },
    /// A large argument, collected in its own allocation.
    Large { left: usize, len: usize, bytes: BytesMut },
    /// The rest of a refused command: `bytes` of the current argument, and then `left` further ones.
    Discard { left: usize, bytes: usize },
}

impl Decoder {
    /// A decoder that refuses arguments above `value_bytes_max`.
    pub fn new(value_bytes_max: usize) -> Self {
        Self {
            value_bytes_max,
            arg_bytes_max: value_bytes_max,
            args_max: ARGS_MAX,
            state: State::Command,
            parts: Vec::new(),
            ends: Vec::new(),
            start: 0,
            at: 0,
            searched: 0,
            outside: 0,
            failed: None,
            replaces_oversized: false,
        }
    }

    /// Enables or disables the limits for unauthenticated clients. Call only between commands.
    pub fn set_unauthenticated(&mut self, unauthenticated: bool) {
        if unauthenticated {
            self.args_max = UNAUTHENTICATED_ARGS_MAX;
            self.arg_bytes_max = UNAUTHENTICATED_ARG_BYTES_MAX.min(self.value_bytes_max);
        } else {
            self.args_max = ARGS_MAX;
            self.arg_bytes_max = self.value_bytes_max;
        }
    }

    /// Appends to `out` the complete commands at the front of `buf`, at most `ops_max`, and takes their bytes out of
    /// it. When it found `ops_max`, there may be more: call again. Between calls `buf` may only be appended to.
    ///
    /// # Errors
    /// The client broke the protocol. `out` got the commands before the break; every later call fails the same way.
    pub fn decode(&mut self, buf: &mut BytesMut, ops_max: usize, out: &mut Vec<Args>) -> Result<(), ProtocolError> {
        self.decode_with(buf, ops_max, out, |_| 0)
    }

    /// Like [`Self::decode`], but first offers any commands to `take`, which returns how many leading ones it has used.
    #[inline]
    pub(crate) fn decode_with(
        &mut self,
        buf: &mut BytesMut,
        ops_max: usize,
        out: &mut Vec<Args>,
        take: impl FnOnce(RawCommands<'_>) -> usize,
    ) -> Result<(), ProtocolError> {
        if self.failed.is_none() {
            self.failed = self.scan(buf, ops_max).err();
            self.emit_commands(buf, out, take);
        }
        self.failed.map_or(Ok(()), Err)
    }

    /// Returns the buffer to read into: `buf`, or a partly received large value with spare capacity between one byte
    /// and its remaining length. Call after [`Self::decode`] and before each read. The caller reserves space in `buf`.
    pub fn read_target<'a>(&'a mut self, buf: &'a mut BytesMut) -> &'a mut BytesMut {
        match &mut self.state {
            State::Large { len, bytes, .. } if buf.len() == self.at && bytes.len() < *len + LINE_END => {
                make_room(bytes, 1, *len + LINE_END);
                bytes
            }
            _ => buf,
        }
    }

    /// Returns true if no command is partly received.
    pub fn is_idle(&self, buf: &BytesMut) -> bool {
        matches!(self.state, State::Command) && buf.is_empty()
    }

    /// Bytes held outside the read buffer for the command in progress.
    pub fn held_bytes(&self) -> usize {
        let large = if let State::Large { bytes, .. } = &self.state { bytes.capacity() } else { 0 };
        self.outside + large + self.parts.len() * size_of::<Part>()
    }

    fn scan(&mut self, buf: &mut BytesMut, ops_max: usize) -> Result<(), ProtocolError> {
        while self.ends.len() < ops_max {
            let progressed = match self.state {
                State::Command => self.short_command(buf) || self.command(buf)?,
                State::Header { left } => self.header(buf, left)?,
                State::Body { left, len } => self.body(buf, left, len),
                State::Large { .. } => self.large(buf),
                State::Discard { left, bytes } => self.discard(buf, left, bytes)?,
            };
            if !progressed {
                break;
            }
        }
        Ok(())
    }

    /// Parses a complete command of up to nine arguments below 100 bytes in one pass. For any other input it returns
    /// false and changes nothing.
    #[inline]
    fn short_command(&mut self, buf: &[u8]) -> bool {
        let Some([b'*', count @ b'1'..=b'9', b'\r', _, ..]) = buf.get(self.at..) else { return false };

        let mut at = self.at + 4;
        let parts = self.parts.len();
        let is_complete = (b'0'..*count).all(|_| {
            let (start, len) = match buf[at..] {
                [b'$', a @ b'0'..=b'9', b'\r', ..] => (at + 4, usize::from(a - b'0')),
                [b'$', a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', ..] => {
                    (at + 5, usize::from((a - b'0') * 10 + (b - b'0')))
                }
                _ => return false,
            };
            self.parts.push(Part::Span { start, end: start + len });
            at = start + len + LINE_END;
            at <= buf.len() && len <= self.arg_bytes_max
        });

        if is_complete {
            self.ends.push(self.parts.len());
            self.start = self.at;
            self.at = at;
        } else {
            self.parts.truncate(parts);
        }
        is_complete
    }

    /// Parses a command's first line. Returns false if more input is needed.
    fn command(&mut self, buf: &BytesMut) -> Result<bool, ProtocolError> {
        self.start = self.at;
        match buf.get(self.at) {
            None => Ok(false),
            Some(b'*') => {
                let Some((count, end)) = self.number(buf, ProtocolError::MultibulkCountTooBig)? else {
                    return Ok(false);
                };
                let count = count.ok_or(ProtocolError::MultibulkLength)?;
                self.at = end;
                // As in Redis, a zero or negative count is ignored.
                let left = usize::try_from(count).unwrap_or(0);
                if left > self.args_max {
                    let is_wrong = left > ARGS_MAX;
                    return Err(if is_wrong {
                        ProtocolError::MultibulkLength
                    } else {
                        ProtocolError::StrangersMultibulkLength
                    });
                }
                if left > 0 {
                    self.state = State::Header { left };
                }
                Ok(true)
            }
            Some(_) => self.inline(buf),
        }
    }

    fn inline(&mut self, buf: &BytesMut) -> Result<bool, ProtocolError> {
        let from = self.searched.max(self.at);
        let found = memchr::memchr(b'\n', &buf[from..]).map(|offset| from + offset);
        let limit = if self.args_max < ARGS_MAX { UNAUTHENTICATED_ARG_BYTES_MAX } else { INLINE_BYTES_MAX };
        if found.unwrap_or(buf.len()) - self.at > limit {
            return Err(ProtocolError::InlineTooBig);
        }
        let Some(end) = found else {
            self.searched = buf.len();
            return Ok(false);
        };

        let line = &buf[self.at..end];
        let args =
            inline::split(line.strip_suffix(b"\r").unwrap_or(line)).map_err(|_| ProtocolError::UnbalancedQuotes)?;
        self.at = end + 1;

        if args
            .first()
            .is_some_and(|first| [&b"post"[..], b"host:"].iter().any(|http| first.eq_ignore_ascii_case(http)))
        {
            return Err(ProtocolError::Http);
        }

        if !args.is_empty() {
            self.parts.extend(args.into_iter().map(Part::Own));
            self.ends.push(self.parts.len());
        }
        Ok(true)
    }

    /// The `$` line of an argument, and the argument when it is all there.
    fn header(&mut self, buf: &mut BytesMut, left: usize) -> Result<bool, ProtocolError> {
        let Some((len, end)) = self.number(buf, ProtocolError::BulkCountTooBig)? else { return Ok(false) };
        if buf[self.at] != b'$' {
            return Err(ProtocolError::ExpectedBulk(buf[self.at]));
        }

        let len = len.and_then(|len| usize::try_from(len).ok());
        let Some(len) = len.filter(|len| *len <= self.arg_bytes_max) else {
            if let Some(len @ ..=COMMAND_BYTES_MAX) = len
                && self.replaces_oversized
                && self.args_max == ARGS_MAX
            {
                self.parts.truncate(self.ends.last().copied().unwrap_or(0));
                self.argument(1, Part::Own(Bytes::from_static(OVERSIZED)));
                self.start = end;
                self.at = end;
                self.state = State::Discard { left: left - 1, bytes: len + LINE_END };
                return Ok(true);
            }
            let is_wrong = len.is_none_or(|len| len > self.value_bytes_max);
            return Err(if is_wrong { ProtocolError::BulkLength } else { ProtocolError::StrangersBulkLength });
        };

        self.at = end;
        if self.at - self.start + self.outside + len > COMMAND_BYTES_MAX {
            return Err(ProtocolError::CommandTooBig);
        }

        if len >= LARGE_VALUE_BYTES && buf.len() - self.at < len + LINE_END {
            self.state = State::Large { left, len, bytes: BytesMut::new() };
            return Ok(self.large(buf));
        }
        Ok(self.body(buf, left, len))
    }

    /// Skips a part of a refused command. Returns false if more input is needed.
    #[cold]
    fn discard(&mut self, buf: &BytesMut, left: usize, bytes: usize) -> Result<bool, ProtocolError> {
        if bytes > 0 {
            let skipped = bytes.min(buf.len() - self.at);
            self.start = self.at + skipped;
            self.at += skipped;
            self.state = if (left, bytes) == (0, skipped) {
                State::Command
            } else {
                State::Discard { left, bytes: bytes - skipped }
            };
            return Ok(skipped == bytes);
        }
        let Some((len, end)) = self.number(buf, ProtocolError::BulkCountTooBig)? else { return Ok(false) };
        if buf[self.at] != b'$' {
            return Err(ProtocolError::ExpectedBulk(buf[self.at]));
        }
        let len = len.and_then(|len| usize::try_from(len).ok()).filter(|len| *len <= COMMAND_BYTES_MAX);
        self.state = State::Discard { left: left - 1, bytes: len.ok_or(ProtocolError::BulkLength)? + LINE_END };
        self.start = end;
        self.at = end;
        Ok(true)
    }

    /// Parses an argument's body. Returns false if more input is needed.
    fn body(&mut self, buf: &BytesMut, left: usize, len: usize) -> bool {
        let end = self.at + len;
        if buf.len() < end + LINE_END {
            self.state = State::Body { left, len };
            return false;
        }
        let part = if len >= LARGE_VALUE_BYTES {
            // Copied, so that a long-lived value does not pin the batch it came in.
            Part::Own(Bytes::copy_from_slice(&buf[self.at..end]))
        } else {
            Part::Span { start: self.at, end }
        };
        self.at = end + LINE_END;
        self.argument(left, part);
        true
    }

    /// Collects a large argument. Returns false if more input is needed.
    fn large(&mut self, buf: &mut BytesMut) -> bool {
        let State::Large { left, len, bytes } = &mut self.state else { return false };
        let left = *left;
        let len = *len;
        let whole = len + LINE_END;
        let taken = (whole - bytes.len()).min(buf.len() - self.at);
        make_room(bytes, taken, whole);
        bytes.extend_from_slice(&buf[self.at..self.at + taken]);
        if self.at + taken == buf.len() {
            buf.truncate(self.at);
        } else {
            self.at += taken;
        }
        if bytes.len() < whole {
            return false;
        }
        let mut value = std::mem::take(bytes);
        value.truncate(len);
        self.outside += len;
        self.argument(left, Part::Own(value.freeze()));
        true
    }

    fn argument(&mut self, left: usize, part: Part) {
        self.parts.push(part);
        self.state = if left > 1 { State::Header { left: left - 1 } } else { State::Command };
        if left == 1 {
            self.ends.push(self.parts.len());
            self.outside = 0;
        }
    }

    /// Parses the number after the type byte. Returns it, if valid, with the next line's offset, or `None` if the line
    /// is incomplete. As in Redis, a line ends at a CR followed by any byte.
    #[inline]
    fn number(
        &mut self,
        buf: &BytesMut,
        too_big: ProtocolError,
    ) -> Result<Option<(Option<i64>, usize)>, ProtocolError> {
        // Nearly every number has one digit or two.
        match buf[self.at..] {
            [_, a @ b'0'..=b'9', b'\r', _, ..] => Ok(Some((Some(i64::from(a - b'0')), self.at + 2 + LINE_END))),
            [_, a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', _, ..] => {
                Ok(Some((Some(i64::from(a - b'0') * 10 + i64::from(b - b'0')), self.at + 3 + LINE_END)))
            }
            _ => self.long_number(buf, too_big),
        }
    }

    fn long_number(
        &mut self,
        buf: &BytesMut,
        too_big: ProtocolError,
    ) -> Result<Option<(Option<i64>, usize)>, ProtocolError> {
        let from = self.searched.max(self.at);
        let found = memchr::memchr(b'\r', &buf[from..]);
        let end = from + found.unwrap_or(buf.len() - from);
        if end - self.at > INLINE_BYTES_MAX {
            return Err(too_big);
        }
        if found.is_none() || end + 1 >= buf.len() {
            self.searched = end;
            return Ok(None);
        }
        // In an empty line, the CR takes the place of the type byte.
        Ok(Some((number::integer(buf.get(self.at + 1..end).unwrap_or(&[])), end + LINE_END)))
    }

    /// Cuts the complete commands off `buf` at once and slices them into arguments.
    fn emit_commands(&mut self, buf: &mut BytesMut, out: &mut Vec<Args>, take: impl FnOnce(RawCommands<'_>) -> usize) {
        let cut = if matches!(self.state, State::Command) { self.at } else { self.start }.min(buf.len());
        if self.ends.is_empty() {
            buf.advance(cut);
        } else {
            let batch = buf.split_to(cut).freeze();
            if cut > BUFFER_BYTES_KEPT && buf.len() < cut {
                *buf = BytesMut::from(&buf[..]);
            }

            let commands = RawCommands { batch: &batch, parts: &self.parts, ends: &self.ends };
            let taken = take(commands);
            if taken < commands.len() {
                out.extend(commands.iter().skip(taken).map(|command| command.to_args()));
            }
            self.parts.drain(..self.ends.last().copied().unwrap_or(0));
            self.ends.clear();
        }

        if cut > 0 {
            for part in &mut self.parts {
                if let Part::Span { start, end } = part {
                    *start -= cut;
                    *end -= cut;
                }
            }
        }

        if self.parts.is_empty() {
            self.parts.shrink_to(PARTS_KEPT);
        }

        self.start = self.start.saturating_sub(cut);
        self.at -= cut;
        self.searched = self.searched.saturating_sub(cut);
    }
}
