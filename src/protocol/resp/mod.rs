//! Server side of RESP2 and RESP3: decoding, command parsing and reply encoding. Reply texts follow Redis 7.0.

use bytes::Bytes;
use smallvec::SmallVec;

pub mod decode;
pub mod encode;
pub mod inline;
pub mod number;
pub mod read;
pub mod value;
pub(crate) mod writer;

/// A raw command: its name followed by its arguments. Never empty.
pub type Args = SmallVec<[Bytes; 4]>;

#[doc(hidden)]
pub use super::deprecated::resp::*;
