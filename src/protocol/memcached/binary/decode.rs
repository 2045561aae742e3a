//! Incremental decoder for binary requests. It validates each header before it waits for the body.

use bytes::{Buf, Bytes, BytesMut};

use super::{Action, Command, HEADER_BYTES, Kind, REQUEST_MAGIC, Responder, Status};
use crate::base::hlc::UnixMs;
use crate::base::item::{ItemOpKind, ItemOptions, Mode, OPTIONS_BYTES_MAX, Precondition};
use crate::base::op::{Op, OpKind};
use crate::protocol::memcached::stats::Stats;
use crate::protocol::memcached::{
    KEY_BYTES_MAX, MEMCACHED_VERSION, expiry, fits, flush_delay_s, login, value_bytes_max,
};

/// The expiry time with which a counter command does not create a missing item.
const DO_NOT_CREATE: u32 = u32::MAX;

/// A request header.
struct Header {
    magic: u8,
    opcode: u8,
    key_bytes: usize,
    extras_bytes: usize,
    body_bytes: usize,
    opaque: u32,
    cas: u64,
}

impl Header {
    fn parse(bytes: &[u8; HEADER_BYTES]) -> Self {
        Self {
            magic: bytes[0],
            opcode: bytes[1],
            key_bytes: usize::from((&bytes[2..]).get_u16()),
            extras_bytes: usize::from(bytes[4]),
            body_bytes: (&bytes[8..]).get_u32() as usize,
            opaque: (&bytes[12..]).get_u32(),
            cas: (&bytes[16..]).get_u64(),
        }
    }

    /// Returns the length of the value, or the status with which the connection closes.
    fn validate(&self, kind: Kind, needs_login: bool) -> Result<usize, Option<Status>> {
        if self.magic != REQUEST_MAGIC {
            return Err(None);
        }
        let extras = self.extras_bytes;
        let key = self.key_bytes;
        let value = self.body_bytes.checked_sub(extras + key).ok_or(Some(Status::UNKNOWN_COMMAND))?;
        if needs_login && !matches!(kind, Kind::SaslList | Kind::SaslAuth | Kind::Version) {
            return Err(Some(Status::AUTH_FAILED));
        }
        let is_valid = match kind {
            Kind::Get { .. } | Kind::Delete => extras == 0 && key > 0 && value == 0,
            Kind::GetAndTouch { .. } | Kind::Touch => extras == 4 && key > 0 && value == 0,
            Kind::Store(Mode::Append | Mode::Prepend) => extras == 0 && key > 0,
            Kind::Store(_) => extras == 8 && key > 0,
            Kind::Count { .. } => extras == 20 && key > 0 && value == 0,
            Kind::Flush => matches!(extras, 0 | 4) && key == 0 && value == 0,
            Kind::Stat => extras == 0 && value == 0,
            Kind::Noop | Kind::Version | Kind::Quit | Kind::SaslList => self.body_bytes == 0,
            Kind::SaslAuth => extras == 0 && key > 0 && self.body_bytes <= login::BYTES_MAX,
            Kind::Unknown => true,
        };
        if is_valid && key <= KEY_BYTES_MAX { Ok(value) } else { Err(Some(Status::INVALID)) }
    }
}

/// The parts of a validated request. `extras` has the length that its kind requires.
struct Body<'a> {
    extras: &'a [u8],
    key: Bytes,
    value: &'a [u8],
    only: Option<Precondition>,
}

/// Decodes one connection's input into commands.
#[derive(Debug)]
pub(crate) struct Decoder {
    item_bytes_max: usize,
    /// Bytes of a rejected value that remain to be discarded.
    discard: usize,
}

impl Decoder {
    /// A decoder that refuses items larger than this, as memcached counts them.
    pub(crate) fn new(item_bytes_max: usize) -> Self {
        Self { item_bytes_max, discard: 0 }
    }

    /// Returns true if no request is partly received.
    pub(crate) fn is_idle(&self, buf: &BytesMut) -> bool {
        self.discard == 0 && buf.is_empty()
    }

    /// Decodes the next request, or returns `None` if more input is needed. Input after [`Action::HangUp`] cannot be
    /// decoded.
    pub(crate) fn decode(&mut self, buf: &mut BytesMut, now: UnixMs, needs_login: bool) -> Option<Command> {
        let discarded = self.discard.min(buf.len());
        buf.advance(discarded);
        self.discard -= discarded;

        let header = Header::parse(buf.first_chunk()?);
        let (kind, name) = Kind::of(header.opcode);
        let mut responder = Responder { kind, opcode: header.opcode, opaque: header.opaque, ..Responder::default() };
        let value_bytes = match header.validate(kind, needs_login) {
            Ok(bytes) => bytes,
            Err(status) => return Some(Command { name, action: Action::HangUp(status), responder }),
        };
        let key_at = HEADER_BYTES + header.extras_bytes;
        let value_at = key_at + header.key_bytes;
        if let Kind::Store(_) = kind {
            let flags = buf.get(HEADER_BYTES..key_at)?.try_get_u32().unwrap_or(0);
            responder.is_too_large = !fits(self.item_bytes_max, header.key_bytes, value_bytes, flags);
        }
        let kept = if responder.is_too_large || kind == Kind::Unknown { 0 } else { value_bytes };
        if buf.len() < value_at + kept {
            return None;
        }
        self.discard = value_bytes - kept;
        let packet = buf.split_to(value_at + kept).freeze();
        let key = packet.slice(key_at..value_at);
        if kind.returns_key() {
            responder.key = key.clone();
        }
        let only = (header.cas != 0).then_some(Precondition::Cas(header.cas));
        let action = if !responder.is_too_large {
            self.action(
                kind,
                Body { extras: &packet[HEADER_BYTES..key_at], key, value: &packet[value_at..], only },
                now,
            )
        } else if kind == Kind::Store(Mode::Set) && only.is_none() {
            // The item that the value would have replaced is now stale.
            Action::Key(Op::new(key, OpKind::Delete))
        } else {
            Action::Refuse(Status::TOO_LARGE)
        };
        Some(Command { name, action, responder })
    }

    fn action(&self, kind: Kind, mut body: Body<'_>, now: UnixMs) -> Action {
        let options = ItemOptions { only: body.only, ..ItemOptions::default() };
        match kind {
            Kind::Get { .. } => Action::Key(Op::new(body.key, OpKind::Item(ItemOpKind::Read))),
            Kind::GetAndTouch { .. } | Kind::Touch => {
                let expiry = expiry(body.extras.get_u32());
                let bare = kind == Kind::Touch;
                item(ItemOpKind::Touch, body, &ItemOptions { expiry, bare, only: None, ..options })
            }
            Kind::Store(mode @ (Mode::Append | Mode::Prepend)) => {
                let bytes_max = value_bytes_max(self.item_bytes_max, body.key.len(), 0);
                let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
                item(ItemOpKind::Store, body, &ItemOptions { mode, bytes_max, ..options })
            }
            Kind::Store(mode) => {
                let flags = body.extras.get_u32();
                let expiry = expiry(body.extras.get_u32());
                let (op, mode) = match (mode, body.only) {
                    // A CAS unique turns ADD and REPLACE into compare-and-set, as it does SET.
                    (_, Some(_)) => (ItemOpKind::Store, Mode::Set),
                    (Mode::Set, None) => (ItemOpKind::Put, mode),
                    (_, None) => (ItemOpKind::Store, mode),
                };
                item(op, body, &ItemOptions { mode, expiry, flags, ..options })
            }
            Kind::Delete if body.only.is_none() => Action::Key(Op::new(body.key, OpKind::Delete)),
            Kind::Delete => item(ItemOpKind::Remove, body, &options),
            Kind::Count { down } => {
                let delta = body.extras.get_u64();
                let initial = body.extras.get_u64();
                let seconds = body.extras.get_u32();
                let vivify = (seconds != DO_NOT_CREATE).then(|| expiry(seconds));
                item(ItemOpKind::Count, body, &ItemOptions { vivify, delta, initial, down, ..options })
            }
            Kind::Flush => {
                let seconds = body.extras.try_get_u32().unwrap_or(0);
                Action::Flush { after_s: flush_delay_s(seconds.into(), i64::try_from(now / 1_000).unwrap_or(i64::MAX)) }
            }
            Kind::Stat => match &body.key[..] {
                b"" => Action::Stats(Stats::General),
                b"settings" => Action::Stats(Stats::Settings),
                b"items" | b"slabs" | b"sizes" | b"detail dump" | b"detail off" => Action::Stats(Stats::Nothing),
                b"reset" | b"detail on" => Action::Refuse(Status::NOT_SUPPORTED),
                _ => Action::Refuse(Status::NOT_FOUND),
            },
            Kind::Noop => Action::Reply(""),
            Kind::Version => Action::Reply(MEMCACHED_VERSION),
            Kind::Quit => Action::Quit,
            Kind::SaslList => Action::ListMechanisms,
            Kind::SaslAuth => Action::LogIn(plain_credentials(body.value).filter(|_| body.key == "PLAIN")),
            Kind::Unknown => Action::Refuse(Status::UNKNOWN_COMMAND),
        }
    }
}

fn item(kind: ItemOpKind, body: Body<'_>, options: &ItemOptions) -> Action {
    let mut value = Vec::with_capacity(body.value.len() + OPTIONS_BYTES_MAX);
    value.extend_from_slice(body.value);
    options.append_to(&mut value);
    Action::Key(Op { key: body.key, act: OpKind::Item(kind), value: value.into() })
}

/// Returns the user name and password of a SASL PLAIN message (RFC 4616). The authorization identity is ignored: a
/// client always acts as the user whose password it sent.
fn plain_credentials(message: &[u8]) -> Option<(Bytes, Bytes)> {
    let mut fields = message.splitn(3, |byte| *byte == 0).skip(1).map(Bytes::copy_from_slice);
    fields.next().zip(fields.next())
}
