//! Server side of RESP2 and RESP3: decoding, command parsing and reply encoding. Reply texts follow Redis 7.0.

use bytes::Bytes;
use smallvec::SmallVec;

pub mod control;
pub mod decode;
pub mod encode;
pub mod info;
pub mod inline;
pub mod login;
pub mod number;
pub mod read;
pub mod session;
pub mod settings;
pub mod slowlog;
pub mod subscriptions;
pub mod topology;
pub mod transaction;
pub mod value;
pub(crate) mod writer;

/// A raw command: its name followed by its arguments. Never empty.
pub type Args = SmallVec<[Bytes; 4]>;

#[doc(hidden)]
pub use super::deprecated::resp::*;
