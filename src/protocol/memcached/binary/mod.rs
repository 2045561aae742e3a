//! Server side of the memcached binary protocol. `tests/clients/differential_memcached_binary.py` compares it with
//! memcached.
//!
//! A packet is a 24-byte header followed by the extras, the key and the value. Numbers are big-endian.

use bytes::Bytes;

use super::stats::Stats;
use crate::base::item::Mode;
use crate::base::op::Op;

mod decode;
mod encode;
#[cfg(test)]
mod tests;

pub(crate) use decode::Decoder;
pub(crate) use encode::{Responder, Status};

/// The first byte of every request. No text command starts with it.
pub(crate) const REQUEST_MAGIC: u8 = 0x80;
const HEADER_BYTES: usize = 24;

/// One request.
#[derive(Debug)]
pub(crate) struct Command {
    /// The command's name in statistics, shared with the text protocol.
    pub(crate) name: &'static str,
    pub(crate) action: Action,
    pub(crate) responder: Responder,
}

/// The action that a request asks for.
#[derive(Debug)]
pub(crate) enum Action {
    Key(Op),
    Flush {
        after_s: u64,
    },
    Stats(Stats),
    /// Succeeds with this value.
    Reply(&'static str),
    /// Lists the SASL mechanisms.
    ListMechanisms,
    /// Logs in with a user name and password. `None` is an unsupported mechanism or a malformed message.
    LogIn(Option<(Bytes, Bytes)>),
    Refuse(Status),
    Quit,
    /// Closes the connection, after an error response if there is a status.
    HangUp(Option<Status>),
}

impl Command {
    /// Whether it may change keys.
    pub(crate) fn writes(&self) -> bool {
        match &self.action {
            Action::Key(op) => op.act.writes(),
            other => matches!(other, Action::Flush { .. }),
        }
    }
}

/// The meaning of an opcode, shared by its quiet variant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Kind {
    Get {
        with_key: bool,
    },
    GetAndTouch {
        with_key: bool,
    },
    Touch,
    Store(Mode),
    Delete,
    Count {
        down: bool,
    },
    Flush,
    Stat,
    Noop,
    Version,
    Quit,
    SaslList,
    SaslAuth,
    #[default]
    Unknown,
}

impl Kind {
    /// Returns the kind of an opcode and its name in statistics.
    fn of(opcode: u8) -> (Self, &'static str) {
        match opcode {
            0x00 | 0x09 => (Self::Get { with_key: false }, "memcached_get"),
            0x01 | 0x11 => (Self::Store(Mode::Set), "memcached_set"),
            0x02 | 0x12 => (Self::Store(Mode::Add), "memcached_add"),
            0x03 | 0x13 => (Self::Store(Mode::Replace), "memcached_replace"),
            0x04 | 0x14 => (Self::Delete, "memcached_delete"),
            0x05 | 0x15 => (Self::Count { down: false }, "memcached_incr"),
            0x06 | 0x16 => (Self::Count { down: true }, "memcached_decr"),
            0x07 | 0x17 => (Self::Quit, "memcached_quit"),
            0x08 | 0x18 => (Self::Flush, "memcached_flush_all"),
            0x0a => (Self::Noop, "memcached_noop"),
            0x0b => (Self::Version, "memcached_version"),
            0x0c | 0x0d => (Self::Get { with_key: true }, "memcached_get"),
            0x0e | 0x19 => (Self::Store(Mode::Append), "memcached_append"),
            0x0f | 0x1a => (Self::Store(Mode::Prepend), "memcached_prepend"),
            0x10 => (Self::Stat, "memcached_stats"),
            0x1c => (Self::Touch, "memcached_touch"),
            0x1d | 0x1e => (Self::GetAndTouch { with_key: false }, "memcached_gat"),
            0x20 => (Self::SaslList, "memcached_sasl"),
            0x21 | 0x22 => (Self::SaslAuth, "memcached_sasl"),
            0x23 | 0x24 => (Self::GetAndTouch { with_key: true }, "memcached_gat"),
            _ => (Self::Unknown, "memcached_unknown"),
        }
    }

    fn returns_key(self) -> bool {
        matches!(self, Self::Get { with_key: true } | Self::GetAndTouch { with_key: true })
    }
}

/// A quiet retrieval does not report a miss. Other quiet commands do not report success.
fn is_quiet(opcode: u8) -> bool {
    matches!(opcode, 0x09 | 0x0d | 0x11..=0x1a | 0x1e | 0x24)
}
