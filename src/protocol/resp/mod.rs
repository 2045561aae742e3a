//! RESP2 and RESP3: decodes requests and replies, and encodes replies. Commands are parsed in `commands`.

use bytes::Bytes;
use smallvec::SmallVec;

pub mod decode;
pub mod encode;
pub mod inline;
pub mod number;
pub(crate) mod raw;
pub mod read;
pub mod value;
pub(crate) mod writer;

/// A raw command: its name followed by its arguments. Never empty.
pub type Args = SmallVec<[Bytes; 4]>;

#[doc(hidden)]
pub use super::deprecated::resp::*;
