//! Targets for the network protocols. Each decoder must give the same result however its input is split into reads.
//!
//! The first byte of an input is the size of a read.

use bytes::{Bytes, BytesMut};

use super::store::{CONTEXT, NOW, OneKey};
use crate::base::limits::{FRAME_BYTES_MAX, LARGE_VALUE_BYTES};
use crate::base::reply::Wire;
use crate::commands;
use crate::protocol::memcached::{self, Action, binary, login};
use crate::protocol::native::assembly::Assembly;
use crate::protocol::native::frame::{self, LENGTH_BYTES};
use crate::protocol::resp::decode::{Decoder, ProtocolError};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::read::ReplyReader;
use crate::protocol::resp::value::Value;
use crate::protocol::resp::{Args, encode};

/// Stands for [`LARGE_VALUE_BYTES`] of filler, so that short inputs reach the code for large values.
const FILLER_MARK: &[u8] = b"<large>";
const FILLERS_MAX: usize = 3;
const ITEM_BYTES_MAX: usize = 2 * LARGE_VALUE_BYTES;

/// Returns the stream that an input stands for, and the size of a read.
fn stream_of(input: &[u8]) -> (Vec<u8>, usize) {
    let (size, rest) = input.split_first().unwrap_or((&0, &[]));
    let mut stream = Vec::new();
    let mut at = 0;
    let mut size = usize::from(*size) + 1;
    for mark in memchr::memmem::find_iter(rest, FILLER_MARK).take(FILLERS_MAX) {
        stream.extend_from_slice(&rest[at..mark]);
        stream.extend_from_slice(&vec![b'x'; LARGE_VALUE_BYTES]);
        at = mark + FILLER_MARK.len();
        size += 512;
    }
    stream.extend_from_slice(&rest[at..]);
    (stream, size)
}

/// Moves up to `size` bytes to `target`. Like a socket read, it does not exceed the spare capacity, if there is any.
fn read(stream: &mut &[u8], size: usize, target: &mut BytesMut) {
    let room = Some(target.capacity() - target.len()).filter(|room| *room > 0).unwrap_or(size);
    let (piece, rest) = stream.split_at(size.min(room).min(stream.len()));
    target.extend_from_slice(piece);
    *stream = rest;
}

fn requests(mut stream: &[u8], size: usize, ops_max: usize, is_restricted: bool) -> (Vec<Args>, Option<ProtocolError>) {
    let mut decoder = Decoder::new(CONTEXT.value_bytes_max);
    let mut buf = BytesMut::new();
    let mut out = Vec::new();
    decoder.set_unauthenticated(is_restricted);
    while !stream.is_empty() {
        read(&mut stream, size, decoder.read_target(&mut buf));
        loop {
            let before = out.len();
            if let Err(error) = decoder.decode(&mut buf, ops_max, &mut out) {
                return (out, Some(error));
            } else if out.len() - before < ops_max {
                break;
            }
        }
    }
    (out, None)
}

/// Also parses each request as a command, and decodes its canonical encoding.
pub(super) fn resp_request(input: &[u8]) {
    let (stream, size) = stream_of(input);
    let is_restricted = size.is_multiple_of(8);
    let whole = requests(&stream, usize::MAX, usize::MAX, is_restricted);
    assert_eq!(requests(&stream, size, 2, is_restricted), whole);
    let mut encoded = Vec::new();
    for args in &whole.0 {
        encode::header(&mut encoded, b'*', args.len());
        for arg in args {
            encode::bulk(&mut encoded, arg);
        }
        let _ = commands::parse(&mut args.clone(), &CONTEXT);
    }
    assert_eq!(requests(&encoded, usize::MAX, usize::MAX, false), (whole.0, None));
}

/// Returns the encodings of the replies, because NaN does not equal itself, and whether an invalid one follows.
fn replies(stream: &[u8], size: usize) -> (Vec<u8>, bool) {
    let mut reader = ReplyReader::new(1 << 20);
    let mut buf = BytesMut::new();
    let mut out = Vec::new();
    for piece in stream.chunks(size) {
        buf.extend_from_slice(piece);
        while let Some(reply) = reader.next(&mut buf).transpose() {
            let Ok(reply) = reply else { return (out, true) };
            Value::encode(&reply, Wire::Resp3, &mut out);
        }
    }
    (out, false)
}

pub(super) fn resp_reply(input: &[u8]) {
    let Some((size, stream)) = input.split_first() else { return };
    let whole = replies(stream, usize::MAX);
    assert_eq!(replies(stream, usize::from(*size) + 1), whole);
    assert_eq!(replies(&whole.0, usize::MAX), (whole.0, false));
}

fn text_commands(stream: &[u8], size: usize) -> Vec<memcached::Command> {
    let mut decoder = memcached::decode::Decoder::new(ITEM_BYTES_MAX);
    let mut buf = BytesMut::new();
    let mut out = Vec::new();
    for piece in stream.chunks(size) {
        buf.extend_from_slice(piece);
        while decoder.decode(&mut buf, NOW, 2, &mut out) {}
    }
    out
}

/// The text and meta commands, which share a decoder, and the login. Also runs the commands and encodes their replies.
pub(super) fn memcached_text(input: &[u8]) {
    let (stream, size) = stream_of(input);
    let whole = text_commands(&stream, usize::MAX);
    let split = text_commands(&stream, size);
    // As in memcached, the limit on a line applies only while its end has not arrived.
    let same = split.iter().position(|command| matches!(command.asked, Action::HangUp));
    assert!(same.is_some() || split.len() == whole.len());
    let mut store = OneKey::new();
    for (command, other) in split.iter().take(same.unwrap_or(usize::MAX)).zip(&whole) {
        assert_eq!(command.name, other.name);
        let (Action::Keys(ops, format), Action::Keys(other_ops, _)) = (&command.asked, &other.asked) else {
            assert_eq!(format!("{command:?}"), format!("{other:?}"));
            continue;
        };
        assert_eq!(ops, other_ops);
        let mut answers = ReplyBuf::new(Wire::Item);
        for op in ops {
            store.execute(op, &mut answers);
        }
        format.put(&answers, 0..ops.len(), &mut ReplyBuf::new(Wire::Item));
    }
    let mut buf = BytesMut::from(&stream[..]);
    while !matches!(login::take(&mut buf), login::LoginInput::Little | login::LoginInput::Much) {}
}

fn binary_commands(stream: &[u8], size: usize, needs_login: bool) -> Vec<binary::Command> {
    let mut decoder = binary::Decoder::new(ITEM_BYTES_MAX);
    let mut buf = BytesMut::new();
    let mut out = Vec::new();
    for piece in stream.chunks(size) {
        buf.extend_from_slice(piece);
        while let Some(command) = decoder.decode(&mut buf, NOW, needs_login) {
            let is_last = matches!(command.action, binary::Action::HangUp(_));
            out.push(command);
            if is_last {
                return out;
            }
        }
    }
    out
}

/// Also runs the commands and encodes their replies.
pub(super) fn memcached_binary(input: &[u8]) {
    let (stream, size) = stream_of(input);
    let [whole, split] = [usize::MAX, size].map(|read| binary_commands(&stream, read, size.is_multiple_of(8)));
    assert_eq!(split.len(), whole.len());
    let mut store = OneKey::new();
    for (command, other) in split.iter().zip(&whole) {
        let (binary::Action::Key(op), binary::Action::Key(other_op)) = (&command.action, &other.action) else {
            assert_eq!(format!("{command:?}"), format!("{other:?}"));
            continue;
        };
        assert_eq!(op, other_op);
        let mut answers = ReplyBuf::new(Wire::Item);
        store.execute(op, &mut answers);
        command.responder.put_answer(&answers, 0, &mut ReplyBuf::new(Wire::Item));
    }
}

fn frames(mut stream: &[u8], size: usize) -> Vec<Bytes> {
    let mut assembly = Assembly::default();
    let mut out = Vec::new();
    while !stream.is_empty() {
        read(&mut stream, size, assembly.read_target());
        while let Some(payload) = assembly.cut(FRAME_BYTES_MAX).transpose() {
            let Ok(payload) = payload else { return out };
            out.push(payload);
        }
    }
    out
}

/// Also requires each message to survive encoding.
pub(super) fn native(input: &[u8]) {
    let (stream, size) = stream_of(input);
    let mut buf = BytesMut::from(&stream[..]);
    let whole = Vec::from_iter(std::iter::from_fn(|| frame::cut(&mut buf, FRAME_BYTES_MAX).ok().flatten()));
    assert_eq!(frames(&stream, size), whole);
    // Most mutations invalidate the length, so the rest of the stream is also decoded as one payload.
    for payload in whole.iter().map(|payload| &payload[..]).chain(stream.get(LENGTH_BYTES..)) {
        let _ = (frame::decode_lock(payload), frame::decode_error(payload), frame::answered_id(payload));
        if let Ok(message) = frame::decode(payload) {
            assert_eq!(frame::decode(&frame::to_bytes(&message)[LENGTH_BYTES..]), Ok(message));
        }
    }
}
