//! Writes one reply piece by piece, in RESP2 or RESP3, without building it in memory first.

use super::encode::{bulk, header, integer, line, null};
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::number;
use crate::base::reply::{ReplyKind, Wire};

/// The reply of a generic command. An aggregate's header must be followed by its elements.
pub(crate) struct ReplyWriter<'a> {
    bytes: &'a mut Vec<u8>,
    wire: Wire,
    /// The last integer written, so that an integer reply need not be parsed.
    last_int: i64,
}

impl<'a> ReplyWriter<'a> {
    /// Clears `bytes` and writes to it.
    pub(crate) fn new(bytes: &'a mut Vec<u8>, wire: Wire) -> Self {
        bytes.clear();
        Self { bytes, wire, last_int: 0 }
    }

    pub(crate) fn is_resp3(&self) -> bool {
        self.wire != Wire::Resp2
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        self.bytes
    }

    pub(crate) fn kind(&self) -> ReplyKind {
        if self.bytes.starts_with(b":") { ReplyKind::Int(self.last_int) } else { kind_of(self.bytes) }
    }

    /// Writes at the start of the reply, for a header whose length is known only after its elements.
    pub(crate) fn prepend(&mut self, write: impl FnOnce(&mut Self)) {
        let len = self.bytes.len();
        write(self);
        self.bytes.rotate_left(len);
    }

    pub(crate) fn ok(&mut self) {
        self.status(b"OK");
    }

    /// `text` must not contain a line end.
    pub(crate) fn status(&mut self, text: &[u8]) {
        line(self.bytes, b'+', text);
    }

    /// An error among the elements of a reply.
    pub(crate) fn error(&mut self, text: &str) {
        line(self.bytes, b'-', text.as_bytes());
    }

    /// An integer in RESP2.
    pub(crate) fn boolean(&mut self, truth: bool) {
        if self.is_resp3() { line(self.bytes, b'#', if truth { b"t" } else { b"f" }) } else { self.int(truth) }
    }

    pub(crate) fn null(&mut self) {
        self.bytes.extend_from_slice(null(self.wire));
    }

    pub(crate) fn null_array(&mut self) {
        if self.is_resp3() { self.null() } else { line(self.bytes, b'*', b"-1") }
    }

    pub(crate) fn int(&mut self, number: impl TryInto<i64>) {
        self.last_int = number.try_into().unwrap_or(i64::MAX);
        integer(self.bytes, self.last_int);
    }

    /// A number above `i64::MAX` is a big number in RESP3, and a string in RESP2.
    pub(crate) fn unsigned(&mut self, number: u64) {
        let mut digits = [0; 20];
        match i64::try_from(number) {
            Ok(number) => self.int(number),
            Err(_) if self.is_resp3() => line(self.bytes, b'(', number::unsigned_text(number, &mut digits)),
            Err(_) => self.bulk(number::unsigned_text(number, &mut digits)),
        }
    }

    pub(crate) fn bulk(&mut self, value: &[u8]) {
        bulk(self.bytes, value);
    }

    /// Like [`Self::bulk`], but takes over the buffer of a large value if nothing precedes it.
    pub(crate) fn bulk_owned(&mut self, mut value: Vec<u8>) {
        if value.len() < LARGE_VALUE_BYTES || !self.bytes.is_empty() {
            return self.bulk(&value);
        }
        header(self.bytes, b'$', value.len());
        value.reserve_exact(self.bytes.len() + 2);
        value.splice(..0, self.bytes.drain(..));
        value.extend_from_slice(b"\r\n");
        *self.bytes = value;
    }

    pub(crate) fn bulk_or_null(&mut self, value: Option<&[u8]>) {
        match value {
            Some(value) => self.bulk(value),
            None => self.null(),
        }
    }

    /// A floating-point number that is already formatted.
    pub(crate) fn double(&mut self, text: &[u8]) {
        if self.is_resp3() { line(self.bytes, b',', text) } else { self.bulk(text) }
    }

    pub(crate) fn array(&mut self, len: usize) {
        header(self.bytes, b'*', len);
    }

    pub(crate) fn set(&mut self, len: usize) {
        if self.is_resp3() { header(self.bytes, b'~', len) } else { self.array(len) }
    }

    pub(crate) fn map(&mut self, pairs: usize) {
        if self.is_resp3() { header(self.bytes, b'%', pairs) } else { self.array(2 * pairs) }
    }
}

/// The kind of an encoded reply.
pub(crate) fn kind_of(reply: &[u8]) -> ReplyKind {
    match reply {
        [b':', digits @ .., _, _] => number::integer(digits).map_or(ReplyKind::Value, ReplyKind::Int),
        [b'_', ..] | [b'$' | b'*', b'-', ..] => ReplyKind::Null,
        [b'-', ..] => ReplyKind::Error,
        _ => ReplyKind::Value,
    }
}
