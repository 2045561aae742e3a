//! Encoding and decoding of native frames: a length followed by one postcard message.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use serde::Serialize;

use super::{Answer, Ask, Forward, Holding, Message, RecordRef, encode_payload, parts};
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::error::RequestError;
use crate::base::limits::{
    CHANNEL_BYTES_MAX, FRAME_BYTES_MAX, KEY_BYTES_MAX, LARGE_VALUE_BYTES, MEMBERSHIP_BYTES_MAX, VALUE_BYTES_MAX,
};
use crate::base::op::{Op, OpRef};
use crate::protocol::binary;
use crate::protocol::locks::LockRequest;

/// Bytes of the length that leads each frame.
pub const LENGTH_BYTES: usize = 4;

/// Initial buffer capacity, sufficient for most frames.
const FRAME_BYTES_USUAL: usize = 256;
/// Per-operation overhead in a frame: kind, sequence number and lengths.
pub const OP_OVERHEAD_BYTES: usize = 64;

/// A protocol violation. The frame is ignored and the connection must be closed.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum FrameError {
    /// Longer than allowed here.
    #[error("a frame of {bytes} bytes exceeds the limit of {max}")]
    TooLong {
        /// The declared length.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// A peer-only request on a client connection.
    #[error("only a peer may send this, and the handshake did not identify one")]
    PeersOnly,
    /// Not a message this version knows.
    #[error("a frame does not decode: {0}")]
    Malformed(String),
}

/// Appends `message` as one frame.
pub fn encode(message: &Message<'_>, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    binary::append(message, out);
    close(&mut out[start..], 0);
}

/// An encoded request. The link assigns its ID and frames it.
#[derive(Debug, Clone)]
pub struct Call {
    kind: u8,
    body: Vec<u8>,
    /// The rest of the body, which is sent without a copy.
    tail: Box<[Bytes]>,
    begun_before: Option<Duration>,
}

// Postcard discriminants of `Message`, pinned by the golden tests.
const FORWARD: u8 = 3;
const REPLICATE: u8 = 5;
const FORWARDED: u8 = 4;
const ASK: u8 = 7;
const ANSWER: u8 = 8;
const RELAY: u8 = 9;
/// The query number of a [`LockRequest`]. It is no variant of [`Ask`], because that released type cannot gain any.
const LOCK: u8 = 64;
/// The query numbers of [`Ask::Raft`] and [`Ask::Group`].
const RAFT: u8 = 34;
const GROUP: u8 = 35;

impl Call {
    fn new(kind: u8, body: Vec<u8>) -> Self {
        Self { kind, body, tail: Box::default(), begun_before: None }
    }

    /// Encodes a query.
    pub fn ask(ask: &Ask<'_>) -> Self {
        Self::new(ASK, encode_payload(ask))
    }

    /// Encodes an [`Ask::Raft`] without copying the `shared` fields of `message`. Send it with [`Self::frame_parts`].
    pub(crate) fn raft(message: &impl Serialize, shared: &[&Bytes]) -> Self {
        if shared.is_empty() {
            return Self::ask(&Ask::Raft(&encode_payload(message)));
        }
        Self::ask_in_parts(RAFT, parts::encode(message, shared))
    }

    /// The same for an [`Ask::Group`].
    pub(crate) fn group(request: &impl Serialize, shared: &[&Bytes]) -> Self {
        if shared.is_empty() {
            return Self::ask(&Ask::Group(&encode_payload(request)));
        }
        Self::ask_in_parts(GROUP, parts::encode(request, shared))
    }

    fn ask_in_parts(query: u8, tail: Vec<Bytes>) -> Self {
        let head = encode_payload(&(query, total_len(&tail)));
        Self { tail: tail.into(), ..Self::new(ASK, head) }
    }

    pub(crate) fn lock(request: &LockRequest) -> Self {
        Self::new(ASK, encode_payload(&(LOCK, request)))
    }

    /// Operations to coordinate.
    pub fn forward(forward: &Forward<'_>) -> Self {
        let room = |(_, op): &(u64, OpRef<'_>)| op.key.len() + op.value.len() + OP_OVERHEAD_BYTES;
        let mut body = Vec::with_capacity(FRAME_BYTES_USUAL + forward.ops.iter().map(room).sum::<usize>());
        binary::append(forward, &mut body);
        Self::new(FORWARD, body)
    }

    /// Encodes operations for the receiver to route to their coordinator.
    pub fn relay(forward: &Forward<'_>) -> Self {
        Self { kind: RELAY, ..Self::forward(forward) }
    }

    /// Sets a start deadline on the sender's clock, which caps the link's own.
    #[must_use]
    pub fn begun_before(self, latest: Option<Duration>) -> Self {
        Self { begun_before: latest, ..self }
    }

    /// Returns the earlier of the call's start deadline and `otherwise`.
    pub fn begins_until(&self, otherwise: Duration) -> Duration {
        self.begun_before.map_or(otherwise, |latest| latest.min(otherwise))
    }

    /// Returns the encoded size without the frame header.
    pub fn bytes(&self) -> usize {
        self.body.len() + total_len(&self.tail)
    }

    /// The frame that carries it as number `id`; operations must not begin after `start_by` on the receiver's clock.
    pub fn frame(&self, id: u64, start_by: u64) -> Bytes {
        assert!(self.tail.is_empty(), "a call with shared fields is sent in parts");
        self.head(id, start_by)
    }

    /// Like [`Self::frame`], as buffers to send one after another.
    pub(crate) fn frame_parts(&self, id: u64, start_by: u64) -> impl Iterator<Item = Bytes> {
        std::iter::once(self.head(id, start_by)).chain(self.tail.iter().cloned())
    }

    fn head(&self, id: u64, start_by: u64) -> Bytes {
        let numbers = [id, start_by];
        framed(self.kind, if self.kind == ASK { &numbers[..1] } else { &numbers }, &self.body, total_len(&self.tail))
    }
}

fn total_len(parts: &[Bytes]) -> usize {
    parts.iter().map(Bytes::len).sum()
}

/// The `Replicate` frame of `count` records that [`encode_record`] encoded one after another.
pub fn replicate(sequence: u64, count: usize, records: &[u8]) -> Bytes {
    framed(REPLICATE, &[sequence, count as u64], records, 0)
}

fn framed(kind: u8, numbers: &[u64], body: &[u8], tail_bytes: usize) -> Bytes {
    let mut out = Vec::with_capacity(LENGTH_BYTES + 1 + 10 * numbers.len() + body.len());
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    out.push(kind);
    for number in numbers {
        binary::append(number, &mut out);
    }
    out.extend_from_slice(body);
    close(&mut out, tail_bytes);
    out.into()
}

/// Fills in the length of a frame whose last `tail_bytes` are sent separately.
fn close(frame: &mut [u8], tail_bytes: usize) {
    let length = u32::try_from(frame.len() - LENGTH_BYTES + tail_bytes).expect("frames are bounded far below 4 GiB");
    frame[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
}

/// Appends one record in its `Replicate` encoding.
pub fn encode_record(record: &RecordRef<'_>, out: &mut Vec<u8>) {
    binary::append(record, out);
}

/// Decodes the first locally encoded record and returns it with the remaining bytes.
///
/// # Errors
/// [`FrameError::Malformed`].
pub fn decode_record(records: &[u8]) -> Result<(RecordRef<'_>, &[u8]), FrameError> {
    postcard::take_from_bytes(records).map_err(|error| FrameError::Malformed(error.to_string()))
}

/// One message as a frame of its own.
pub fn to_bytes(message: &Message<'_>) -> Bytes {
    let mut out = Vec::with_capacity(FRAME_BYTES_USUAL);
    encode(message, &mut out);
    out.into()
}

/// Like [`to_bytes`], but checks the frame size limit.
///
/// # Errors
/// [`FrameError::TooLong`].
pub fn try_to_bytes(message: &Message<'_>) -> Result<Bytes, FrameError> {
    let mut out = Vec::with_capacity(FRAME_BYTES_USUAL);
    out.extend([0; LENGTH_BYTES]);
    binary::append(message, &mut out);
    let bytes = out.len() - LENGTH_BYTES;
    if bytes > FRAME_BYTES_MAX {
        return Err(FrameError::TooLong { bytes, max: FRAME_BYTES_MAX });
    }
    close(&mut out, 0);
    Ok(out.into())
}

/// Like [`to_bytes`], as buffers to send one after another. The `shared` field is not copied.
pub(crate) fn to_parts(message: &Message<'_>, shared: &Bytes) -> Vec<Bytes> {
    with_length(&[], parts::encode(message, &[shared]))
}

/// The same for an [`Answer::Reply`] whose content is `payload`.
pub(crate) fn reply_parts(id: u64, payload: &impl Serialize, shared: &Bytes) -> Vec<Bytes> {
    let empty = encode_payload(&Message::Answer { id, answer: Answer::Reply(&[]) });
    let parts = parts::encode(payload, &[shared]);
    with_length(&binary::split_at_field(&empty, 0, total_len(&parts)).0, parts)
}

fn with_length(head: &[u8], mut parts: Vec<Bytes>) -> Vec<Bytes> {
    let mut first = [&[0; LENGTH_BYTES], head].concat();
    close(&mut first, total_len(&parts));
    parts.insert(0, first.into());
    parts.retain(|part| !part.is_empty());
    parts
}

/// Removes the next complete frame from `buf` and returns a copy of its payload, so that `buf` can be reused while it
/// is in the CPU cache. For many large frames, use [`Assembly`](super::assembly::Assembly).
///
/// # Errors
/// [`FrameError::TooLong`] as soon as the length is known.
pub fn cut(buf: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, FrameError> {
    let Some(bytes) = declared_length(buf, bytes_max)? else { return Ok(None) };
    if buf.len() < LENGTH_BYTES + bytes {
        return Ok(None);
    }
    buf.advance(LENGTH_BYTES);
    let payload = Bytes::copy_from_slice(&buf[..bytes]);
    buf.advance(bytes);
    Ok(Some(payload))
}

/// Returns the declared payload length once the length prefix has arrived.
pub(super) fn declared_length(buf: &[u8], bytes_max: usize) -> Result<Option<usize>, FrameError> {
    let Some(head) = buf.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let bytes = u32::from_le_bytes(*head) as usize;
    if bytes <= bytes_max { Ok(Some(bytes)) } else { Err(FrameError::TooLong { bytes, max: bytes_max }) }
}

/// Decodes a payload. Rejects trailing bytes and oversized keys, values and memberships; the actors rely on this.
///
/// # Errors
/// [`FrameError::Malformed`].
pub fn decode(payload: &[u8]) -> Result<Message<'_>, FrameError> {
    match postcard::take_from_bytes(payload) {
        Ok((message, [])) => check_limits(&message).map(|()| message),
        Ok((_, rest)) => Err(FrameError::Malformed(format!("{} bytes left over", rest.len()))),
        Err(error) => Err(FrameError::Malformed(error.to_string())),
    }
}

/// Returns an upper bound on an operation's encoded size.
pub(crate) fn op_bytes(op: &Op) -> usize {
    op.key.len() + op.value.len() + OP_OVERHEAD_BYTES
}

/// Returns the error of an `Answer::Failed`.
pub(crate) fn decode_error(payload: &[u8]) -> Option<RequestError<'_>> {
    if let Answer::Failed(line) = decode_answer(payload)? { Some(RequestError::parse(line.as_bytes())) } else { None }
}

/// Decodes the response to an `Ask`. Returns `None` for a malformed frame or another message.
pub(crate) fn decode_answer(payload: &[u8]) -> Option<super::Answer<'_>> {
    if let Ok(Message::Answer { answer, .. }) = decode(payload) { Some(answer) } else { None }
}

/// Like [`decode_answer`], for the bytes of an `Answer::Reply`.
pub(crate) fn decode_reply(payload: &[u8]) -> Option<&[u8]> {
    if let super::Answer::Reply(reply) = decode_answer(payload)? { Some(reply) } else { None }
}

/// Decodes the ID and content of a lock request. Returns `None` for other frames.
#[inline]
pub(crate) fn decode_lock(payload: &[u8]) -> Option<Result<(u64, LockRequest), FrameError>> {
    let (id, rest) = postcard::take_from_bytes(payload.strip_prefix(&[ASK])?).ok()?;
    Some(super::decode_payload(rest.strip_prefix(&[LOCK])?).and_then(|request| {
        if let LockRequest::Acquire(acquire) = &request {
            for requested in &acquire.keys {
                key(requested)?;
            }
        }
        Ok((id, request))
    }))
}

/// Returns a response's request ID without decoding the rest, or `None` for other frames.
pub fn answered_id(payload: &[u8]) -> Option<u64> {
    let (kind, rest) = payload.split_first()?;
    let (id, _) = postcard::take_from_bytes(rest).ok()?;
    matches!(*kind, FORWARDED | ANSWER).then_some(id)
}

/// Checks the size of every key, value, channel and membership.
fn check_limits(message: &Message<'_>) -> Result<(), FrameError> {
    match message {
        Message::Forward { forward, .. } | Message::Relay { forward, .. } => {
            forward.ops.iter().try_for_each(|(_, op)| key(op.key).and_then(|()| value(op.value)))
        }
        Message::Replicate { records, .. } => records.iter().try_for_each(|record| match record {
            RecordRef::Entry { key: of, entry: held, .. } => key(of).and_then(|()| entry(held)),
            RecordRef::Floor { .. } => Ok(()),
        }),
        Message::Ask { ask: Ask::Entries(keys), .. } => keys.iter().try_for_each(|(requested, _)| key(requested.0)),
        Message::Ask { ask: Ask::Survey { keys, .. }, .. } => {
            keys.iter().try_for_each(|requested| key(requested.key.0))
        }
        Message::Ask { ask: Ask::Membership(theirs), .. } => within("membership", theirs, MEMBERSHIP_BYTES_MAX),
        Message::Ask { ask: Ask::Interest(wanted), .. } => {
            wanted.added.iter().chain(&wanted.removed).try_for_each(|(_, wanted)| name(wanted.0))
        }
        Message::Ask { ask: Ask::Publish(published), .. } => {
            published.iter().try_for_each(|message| name(message.channel.0).and_then(|()| value(message.payload.0)))
        }
        Message::Ask { ask: Ask::Subscribers { names, .. }, .. } => {
            names.iter().try_for_each(|requested| name(requested.0))
        }
        Message::Answer { answer, .. } => match answer {
            Answer::Names(names) => names.iter().try_for_each(|found| name(found.0)),
            Answer::Membership(theirs) => within("membership", theirs, MEMBERSHIP_BYTES_MAX),
            Answer::Entries(holdings) | Answer::Survey { holdings, .. } => holdings.iter().try_for_each(holding),
            Answer::Slice { entries, .. } => {
                entries.iter().try_for_each(|(of, held)| key(of.0).and_then(|()| entry(held)))
            }
            Answer::Keys(keys) => keys.iter().try_for_each(|found| key(found.0)),
            Answer::Scanned(pages) => pages.iter().flat_map(|page| &page.keys).try_for_each(|found| key(found.0)),
            Answer::Unmatched { versions, .. } => versions.iter().try_for_each(|(found, _)| key(found.0)),
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}

fn key(key: &[u8]) -> Result<(), FrameError> {
    within("key", crate::base::database::split(key).1, KEY_BYTES_MAX)
}

fn name(name: &[u8]) -> Result<(), FrameError> {
    within("channel", name, CHANNEL_BYTES_MAX)
}

fn value(value: &[u8]) -> Result<(), FrameError> {
    within("value", value, VALUE_BYTES_MAX)
}

fn entry(entry: &EntryRef<'_>) -> Result<(), FrameError> {
    if let BodyRef::Live { value: held, .. } = entry.body { value(held) } else { Ok(()) }
}

fn holding(holding: &Holding<'_>) -> Result<(), FrameError> {
    if let Holding::Entry(held) = holding { entry(held) } else { Ok(()) }
}

fn within(what: &str, part: &[u8], max: usize) -> Result<(), FrameError> {
    if part.len() <= max { Ok(()) } else { Err(FrameError::Malformed(format!("a {what} of {} bytes", part.len()))) }
}

/// Returns `part` of `frame` as owned bytes. Shares the allocation if `part` is most of a large frame and copies
/// otherwise, so that a value pins at most a third more than its size.
pub fn share(frame: &Bytes, part: &[u8]) -> Bytes {
    let is_most = frame.len() >= LARGE_VALUE_BYTES && part.len() >= frame.len() / 4 * 3 + 3;
    if is_most { frame.slice_ref(part) } else { Bytes::copy_from_slice(part) }
}

/// Like [`share`], for parts dropped with the request. Small parts pin the frame to avoid an allocation.
pub fn lend(frame: &Bytes, part: &[u8]) -> Bytes {
    if part.len() < LARGE_VALUE_BYTES { frame.slice_ref(part) } else { share(frame, part) }
}

#[doc(hidden)]
pub use crate::protocol::deprecated::native_frame::*;

#[cfg(test)]
mod tests {
    use super::super::{Key, Page, Published, QuorumReadKey, Replies, SubscriptionUpdate};
    use super::*;
    use crate::base::channel::Kind;
    use crate::base::hlc::Version;
    use crate::base::level::Level;
    use crate::base::notify::Classes;
    use crate::base::op::{OpKind, OpRef};
    use crate::base::reply::{ReplyKind, Wire};
    use proptest::prelude::*;

    #[test]
    fn a_frame_cut_into_single_bytes_is_put_together_again() {
        let sent = Message::Ask { id: 9, ask: Ask::Entries(vec![(Key(b"a"), Version::ZERO)]) };
        let bytes = to_bytes(&sent);
        let mut buf = BytesMut::new();
        for byte in &bytes[..bytes.len() - 1] {
            buf.extend_from_slice(&[*byte]);
            assert_eq!(cut(&mut buf, 1024), Ok(None));
        }
        buf.extend_from_slice(&bytes[bytes.len() - 1..]);
        let frame = cut(&mut buf, 1024).unwrap().unwrap();
        assert_eq!(decode(&frame), Ok(sent));
        assert!(buf.is_empty());
    }

    #[test]
    fn incremental_encoding_matches_postcard() {
        let ask = Ask::Entries(vec![(Key(b"k"), Version::ZERO)]);
        assert_eq!(Call::ask(&ask).frame(300, 0), to_bytes(&Message::Ask { id: 300, ask }));
        let forward = Forward {
            epoch: 1,
            timeout_ms: 500,
            level: Level::Quorum,
            wire: Wire::Resp3,
            router: 7,
            together: false,
            retry: false,
            begun_ms: 1,
            ops: vec![(0, OpRef { key: b"k", act: OpKind::Get, value: b"" })],
        };
        let relay = Message::Relay { id: 2, start_by: 7, forward: forward.clone() };
        assert_eq!(Call::relay(&forward).frame(2, 7), to_bytes(&relay));
        assert_eq!(Call::forward(&forward).frame(2, 7), to_bytes(&Message::Forward { id: 2, start_by: 7, forward }));
        let record = RecordRef::Floor { partition: 3, version: Version { time: 9, origin: 1 } };
        let mut records = Vec::new();
        encode_record(&record, &mut records);
        encode_record(&record, &mut records);
        let whole = to_bytes(&Message::Replicate { sequence: 4, records: vec![record; 2] });
        assert_eq!(replicate(4, 2, &records), whole);
        assert_eq!(decode_record(&records), Ok((record, &records[records.len() / 2..])));
        assert!(decode_record(&records[..1]).is_err() && decode_record(&[]).is_err());
    }

    #[test]
    fn frames_in_parts_have_the_same_bytes() {
        let shared = Bytes::from(vec![7; 300]);
        let payload = (5, serde_bytes::Bytes::new(&shared));
        let answer = Message::Answer { id: 300, answer: Answer::Reply(&encode_payload(&payload)) };
        assert_eq!(reply_parts(300, &payload, &shared).concat(), to_bytes(&answer));
        let forwarded = Message::Forwarded { id: 1, result: Ok(Replies { marks: Vec::new(), bytes: &shared }) };
        assert_eq!(to_parts(&forwarded, &shared).concat(), to_bytes(&forwarded));
        assert_eq!(
            Call::group(&payload, &[&shared]).frame_parts(2, 0).collect::<Vec<_>>().concat(),
            Call::group(&payload, &[]).frame(2, 0)
        );
    }

    #[test]
    fn only_responses_yield_a_request_id() {
        let id_of = |message: Message<'_>| answered_id(&to_bytes(&message)[LENGTH_BYTES..]);
        assert_eq!(id_of(Message::Answer { id: 300, answer: Answer::Pong }), Some(300));
        let misdirected = super::super::Misdirected { epoch: 1 };
        assert_eq!(id_of(Message::Forwarded { id: u64::MAX, result: Err(misdirected) }), Some(u64::MAX));
        assert_eq!(id_of(Message::Ask { id: 300, ask: Ask::Ping }), None);
        assert_eq!((answered_id(&[]), answered_id(&[8]), answered_id(&[8, 0x80])), (None, None, None));
    }

    #[test]
    fn an_oversized_frame_is_refused_by_its_length_alone() {
        let mut buf = BytesMut::from(&u32::MAX.to_le_bytes()[..]);
        assert!(matches!(cut(&mut buf, 1024), Err(FrameError::TooLong { max: 1024, .. })));
    }

    fn forward_of<'a>(key: &'a [u8], value: &'a [u8]) -> Message<'a> {
        let op = OpRef { key, act: OpKind::Get, value };
        let forward = Forward {
            epoch: 1,
            timeout_ms: 500,
            level: Level::One,
            wire: Wire::Resp2,
            router: 7,
            together: false,
            retry: false,
            begun_ms: 1,
            ops: vec![(0, op)],
        };
        Message::Forward { id: 1, start_by: 1, forward }
    }

    fn entry_of(value: &[u8]) -> EntryRef<'_> {
        EntryRef {
            version: Version::ZERO,
            body: BodyRef::Live { value, deadline: None, marks: crate::base::metadata::ItemMetadata::default() },
        }
    }

    /// Returns one of each message type that carries a key.
    fn with_key(key: &[u8]) -> Vec<Message<'_>> {
        let record = RecordRef::Entry { key, entry: entry_of(b""), answered: None, counted: None };
        let read_key = QuorumReadKey { key: Key(key), have: Version::ZERO, route: 0, lease: false };
        let quorum_read = Ask::Survey { ballot: Version::ZERO, keys: vec![read_key], requests: vec![] };
        let page = Page { partition: 0, keys: vec![Key(key)], next: None };
        let answer = |answer| Message::Answer { id: 1, answer };
        vec![
            forward_of(key, b""),
            Message::Replicate { sequence: 1, records: vec![record] },
            Message::Ask { id: 1, ask: Ask::Entries(vec![(Key(key), Version::ZERO)]) },
            Message::Ask { id: 1, ask: quorum_read },
            answer(Answer::Keys(vec![Key(key)])),
            answer(Answer::Scanned(vec![page])),
            answer(Answer::Unmatched { versions: vec![(Key(key), Version::ZERO)], lacking: vec![], end: None }),
        ]
    }

    /// Returns one of each message type that carries a channel name.
    fn with_name(name: &[u8]) -> Vec<Message<'_>> {
        let kind = Kind::Channel;
        let name = Key(name);
        let wanted = |added, removed| {
            let wanted = SubscriptionUpdate {
                node: "n",
                incarnation: 1,
                base: 0,
                version: 1,
                everything: false,
                classes: Classes::NONE,
                added,
                removed,
            };
            Ask::Interest(wanted)
        };
        let ask = |ask| Message::Ask { id: 1, ask };
        vec![
            ask(wanted(vec![(kind, name)], vec![])),
            ask(wanted(vec![], vec![(kind, name)])),
            ask(Ask::Publish(vec![Published { kind, channel: name, payload: Key(b"") }])),
            ask(Ask::Subscribers { kind, names: vec![name] }),
            Message::Answer { id: 1, answer: Answer::Names(vec![name]) },
        ]
    }

    #[test]
    fn oversized_channels_are_rejected() {
        let longest = vec![b'c'; CHANNEL_BYTES_MAX + 1];
        for (sent, too_long) in with_name(&longest[1..]).into_iter().zip(with_name(&longest)) {
            assert!(decode(&to_bytes(&sent)[LENGTH_BYTES..]).is_ok());
            let refused = to_bytes(&too_long);
            assert!(matches!(decode(&refused[LENGTH_BYTES..]), Err(FrameError::Malformed(_))), "{too_long:.80?}");
        }
    }

    #[test]
    fn oversized_keys_are_rejected() {
        let longest = vec![b'k'; KEY_BYTES_MAX + 1];
        for (sent, too_long) in
            with_key(&longest[1..]).into_iter().chain(with_key(b"")).zip(with_key(&longest).into_iter().cycle())
        {
            assert!(decode(&to_bytes(&sent)[LENGTH_BYTES..]).is_ok());
            assert!(
                matches!(decode(&to_bytes(&too_long)[LENGTH_BYTES..]), Err(FrameError::Malformed(_))),
                "{too_long:.80?}"
            );
        }
    }

    #[test]
    fn oversized_values_are_rejected() {
        let value = vec![0; VALUE_BYTES_MAX + 1];
        let record = RecordRef::Entry { key: b"k", entry: entry_of(&value), answered: None, counted: None };
        let holdings = vec![Holding::Same, Holding::Entry(entry_of(&value))];
        for too_long in [
            forward_of(b"k", &value),
            Message::Replicate { sequence: 1, records: vec![record] },
            Message::Answer { id: 1, answer: Answer::Entries(holdings.clone()) },
            Message::Answer { id: 1, answer: Answer::Survey { holdings, answered: vec![], known: vec![] } },
        ] {
            assert!(matches!(check_limits(&too_long), Err(FrameError::Malformed(_))));
        }
        assert_eq!(check_limits(&forward_of(b"k", &value[1..])), Ok(()));
    }

    #[test]
    fn a_membership_beyond_its_limit_is_refused() {
        let bytes = vec![0; MEMBERSHIP_BYTES_MAX + 1];
        for (theirs, is_refused) in [(&bytes[..], true), (&bytes[1..], false)] {
            let ask = Message::Ask { id: 1, ask: Ask::Membership(theirs) };
            let answer = Message::Answer { id: 1, answer: Answer::Membership(theirs) };
            assert_eq!((check_limits(&ask).is_err(), check_limits(&answer).is_err()), (is_refused, is_refused));
        }
    }

    #[test]
    fn oversized_frames_are_not_encoded() {
        let body = vec![0; FRAME_BYTES_MAX];
        let reply = |bytes| Message::Answer { id: 1, answer: Answer::Reply(bytes) };
        assert!(matches!(try_to_bytes(&reply(&body)), Err(FrameError::TooLong { .. })));
        assert_eq!(try_to_bytes(&reply(b"+OK")), Ok(to_bytes(&reply(b"+OK"))));
    }

    #[test]
    fn bytes_after_the_message_are_refused() {
        let mut payload = to_bytes(&Message::Ask { id: 1, ask: Ask::Ping })[LENGTH_BYTES..].to_vec();
        payload.push(0);
        assert!(matches!(decode(&payload), Err(FrameError::Malformed(_))));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]
        #[test]
        fn random_payloads_never_panic(payload: Vec<u8>) {
            let _ = decode(&payload);
        }

        #[test]
        fn a_damaged_frame_never_panics(at in 0usize..40, byte: u8) {
            let sent = Message::Forwarded {
                id: 77,
                result: Ok(Replies {
                    marks: vec![(5, ReplyKind::Int(3)), (9, ReplyKind::Error)],
                    bytes: b":3\r\n-E\r\n",
                }),
            };
            let mut payload = to_bytes(&sent)[LENGTH_BYTES..].to_vec();
            let at = at % payload.len();
            payload[at] = byte;
            let _ = decode(&payload);
        }
    }
}
