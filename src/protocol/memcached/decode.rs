//! Incremental decoder for memcached command lines and data blocks.

use bytes::{Buf, Bytes, BytesMut};
use smallvec::SmallVec;

use super::encode::ReplyFormat;
use super::text::{Context, parse};
use super::{
    Action, BAD_FORMAT, Command, LINE_BYTES_MAX, LINE_BYTES_MIN, MANY_KEYS_BYTES_MAX, Parsed, PendingStore, Store,
};
use crate::base::hlc::UnixMs;
use crate::base::item::OPTIONS_BYTES_MAX;
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::op::{Op, OpKind, SetReply};

#[cfg(test)]
mod tests;

/// Maximum leading spaces in a long multi-key line.
const LEADING_SPACES_MAX: usize = 100;

/// Progress through the current command.
#[derive(Debug)]
enum State {
    /// Waiting for the line end. `searched` bytes have been scanned.
    Line { searched: usize },
    /// Waiting for the data block.
    Data(Box<PendingStore>),
    /// Discarding this many data bytes of a rejected command.
    Swallow(usize),
    /// No more is read.
    Closed,
}

/// Decodes one connection's input into commands.
#[derive(Debug)]
pub struct Decoder {
    item_bytes_max: usize,
    state: State,
}

impl Decoder {
    /// A decoder that refuses items larger than this, as memcached counts them.
    pub fn new(item_bytes_max: usize) -> Self {
        Self { item_bytes_max, state: State::Line { searched: 0 } }
    }

    /// Returns true if no command is partly received.
    pub fn is_idle(&self, buf: &BytesMut) -> bool {
        matches!(self.state, State::Line { .. } | State::Closed) && buf.is_empty()
    }

    /// Returns true if decoding of the next command has not started.
    pub fn is_between_commands(&self) -> bool {
        matches!(self.state, State::Line { searched: 0 })
    }

    /// Decodes complete commands until they total `ops_max` operations. Returns true if more may be available.
    pub fn decode(&mut self, buf: &mut BytesMut, now: UnixMs, ops_max: usize, commands: &mut Vec<Command>) -> bool {
        let context =
            Context { now_s: i64::try_from(now / 1_000).unwrap_or(i64::MAX), item_bytes_max: self.item_bytes_max };
        let mut ops = 0;
        while ops < ops_max {
            let Some(command) = self.next(buf, context) else { return false };
            ops += command.ops();
            let ends = matches!(command.asked, Action::Quit | Action::HangUp);
            commands.push(command);
            if ends {
                self.state = State::Closed;
                return false;
            }
        }
        true
    }

    fn next(&mut self, buf: &mut BytesMut, context: Context) -> Option<Command> {
        loop {
            match std::mem::replace(&mut self.state, State::Line { searched: 0 }) {
                State::Closed => {
                    self.state = State::Closed;
                    return None;
                }
                State::Swallow(left) => {
                    let taken = left.min(buf.len());
                    buf.advance(taken);
                    if taken < left {
                        self.state = State::Swallow(left - taken);
                        return None;
                    }
                }
                State::Data(draft) => {
                    if buf.len() < draft.bytes + 2 {
                        self.state = State::Data(draft);
                        return None;
                    }
                    return Some(complete(*draft, buf));
                }
                State::Line { searched } => {
                    let Some(line) = take_line(buf, searched) else {
                        if is_too_long(buf) {
                            return Some(Command { name: "memcached_unknown", asked: Action::HangUp });
                        }
                        self.state = State::Line { searched: buf.len() };
                        return None;
                    };
                    let Some(line) = line else {
                        return Some(Command::refuse("memcached_unknown", BAD_FORMAT, false));
                    };
                    match parse(&line, context) {
                        Parsed::Whole(command) => return Some(command),
                        Parsed::Data(draft) => self.state = State::Data(draft),
                        Parsed::Swallow(command, bytes) => {
                            self.state = State::Swallow(bytes);
                            return Some(command);
                        }
                    }
                }
            }
        }
    }
}

/// Removes a line from `buf` and strips its terminator. Returns `Some(None)` if the line is too short.
fn take_line(buf: &mut BytesMut, searched: usize) -> Option<Option<Bytes>> {
    let end = searched + memchr::memchr(b'\n', &buf[searched..])?;
    let mut line = buf.split_to(end + 1);
    if line.len() < LINE_BYTES_MIN {
        return Some(None);
    }
    line.truncate(if line[end - 1] == b'\r' { end - 1 } else { end });
    Some(Some(line.freeze()))
}

/// Returns true if an unterminated line exceeds its limit.
fn is_too_long(buf: &[u8]) -> bool {
    if buf.len() <= LINE_BYTES_MAX {
        return false;
    }
    let spaces = buf.iter().take_while(|byte| **byte == b' ').count();
    let asks_many = buf[spaces..].starts_with(b"get ") || buf[spaces..].starts_with(b"gets ");
    spaces > LEADING_SPACES_MAX || !asks_many || buf.len() > MANY_KEYS_BYTES_MAX
}

/// Builds a storage command once its data has arrived.
fn complete(draft: PendingStore, buf: &mut BytesMut) -> Command {
    let PendingStore { name, key, bytes, store, format } = draft;
    let data = buf.split_to(bytes + 2);
    if !data.ends_with(b"\r\n") {
        let quiet = matches!(format, ReplyFormat::Stored { quiet: true });
        return Command::refuse(name, "CLIENT_ERROR bad data chunk", quiet);
    }

    let (act, value) = match store {
        Store::Plain(when, expiry, flags) => {
            let act = OpKind::Set { expiry, when, answer: SetReply::Done, flags };
            // The store retains large values without copying, so copy here to avoid pinning the read buffer.
            let value = if bytes < LARGE_VALUE_BYTES {
                data.freeze().slice(..bytes)
            } else {
                Bytes::copy_from_slice(&data[..bytes])
            };
            (act, value)
        }
        Store::Item(act, options) => {
            let mut value = Vec::with_capacity(bytes + OPTIONS_BYTES_MAX);
            value.extend_from_slice(&data[..bytes]);
            options.append_to(&mut value);
            (OpKind::Item(act), value.into())
        }
    };
    Command { name, asked: Action::Keys(SmallVec::from_buf([Op { key, act, value }]), format) }
}
