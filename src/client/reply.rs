//! Decodes replies into values, items and errors.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::error::Error;
use crate::base::encoding::Encoding;
use crate::base::hlc::Version;
use crate::base::item::{ItemOutcome, ItemReply};
use crate::base::limits::{FRAME_BYTES_MAX, LARGE_VALUE_BYTES};
use crate::base::metadata::ItemMetadata;
use crate::protocol::item::{self, Answer, Content};
use crate::protocol::resp::read::ReplyReader;
use crate::protocol::resp::value::Value;

/// A value with its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The stored value.
    pub value: Bytes,
    /// The version of the key, for use with [`Set::if_version`](super::Set::if_version).
    pub version: Version,
    /// The remaining time to live, or `None` if the key does not expire.
    pub ttl: Option<Duration>,
    /// The memcached client flags. They are 0 for values stored through other protocols.
    pub flags: u32,
    /// The item was invalidated and should be recomputed.
    pub is_stale: bool,
    /// A memcached client has won the right to recompute the item. If the value is empty, the item is a placeholder.
    pub is_promised: bool,
}

/// A successful reply to an operation.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Reply {
    /// A RESP value.
    Value(Value),
    /// The outcome of an item operation, the length of the value, and the item if the reply includes it.
    Item(ItemOutcome, u32, Option<Item>),
    /// An item whose value is the Trellis payload of a collection.
    Collection(Item),
}

impl Reply {
    /// Decodes one reply.
    ///
    /// # Errors
    /// Returns the node's error, or a protocol error if the reply is malformed.
    pub(super) fn read(encoded: &Bytes) -> Result<Self, Error> {
        match item::read_shared(encoded) {
            Answer::Item(ItemReply { outcome, version, marks, ttl_ms, len, value, .. }) => {
                let item = value.map(|content| {
                    let value = match content {
                        Content::Shared(bytes) if bytes.len() >= LARGE_VALUE_BYTES => bytes,
                        small => Bytes::copy_from_slice(small.bytes()),
                    };
                    let ttl = ttl_ms.map(Duration::from_millis);
                    let ItemMetadata { flags, is_stale, is_promised, .. } = marks;
                    Item { value, version, ttl, flags, is_stale, is_promised }
                });
                Ok(match (item, marks.encoding()) {
                    (Some(item), Encoding::Collection(_)) => Self::Collection(item),
                    (item, _) => Self::Item(outcome, len, item),
                })
            }
            Answer::Error(line) => Err(Error::from_line(line)),
            Answer::Ok | Answer::Null | Answer::Int(_) | Answer::Strange => value(encoded).map(Self::Value),
        }
    }
}

/// Decodes a RESP3 reply.
///
/// # Errors
/// Returns the node's error, or a protocol error if the reply is malformed.
pub(super) fn value(encoded: &Bytes) -> Result<Value, Error> {
    if let Some(value) = plain_bulk(encoded) {
        return Ok(Value::Bulk(value));
    }
    match ReplyReader::new(2 * FRAME_BYTES_MAX).next(&mut BytesMut::from(&encoded[..])) {
        Ok(Some(Value::Error(line))) => Err(Error::from_line(&line)),
        Ok(Some(value)) => Ok(value),
        Ok(None) => Err(Error::unexpected("truncated reply")),
        Err(error) => Err(Error::unexpected(error)),
    }
}

/// Decodes a single bulk string, the most common reply, without the incremental parser.
fn plain_bulk(encoded: &Bytes) -> Option<Bytes> {
    let rest = encoded.strip_prefix(b"$")?;
    let digits = memchr::memchr(b'\r', rest)?;
    let length = usize::try_from(crate::base::number::integer(&rest[..digits])?).ok()?;
    let value = rest.get(digits + 2..)?.strip_suffix(b"\r\n")?;
    let is_whole = value.len() == length && rest.get(digits + 1) == Some(&b'\n');
    is_whole.then(|| if length >= LARGE_VALUE_BYTES { encoded.slice_ref(value) } else { Bytes::copy_from_slice(value) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::reply::Wire;
    use crate::client::{Applied, ErrorKind};
    use proptest::prelude::*;

    fn read(encoded: &'static [u8]) -> Result<Value, Error> {
        match Reply::read(&Bytes::from_static(encoded))? {
            Reply::Value(value) => Ok(value),
            Reply::Item(..) | Reply::Collection(_) => panic!("an item"),
        }
    }

    #[test]
    fn each_reply_type_is_decoded() {
        assert_eq!(read(b"+OK\r\n"), Ok(Value::OK));
        assert_eq!(read(b":-7\r\n"), Ok(Value::Int(-7)));
        assert_eq!(read(b"_\r\n"), Ok(Value::Null));
        assert_eq!(read(b"$3\r\na\r\n\r\n"), Ok(Value::Bulk(Bytes::from_static(b"a\r\n"))));
        assert_eq!(read(b"*1\r\n:1\r\n"), Ok(Value::Array(vec![Value::Int(1)])));
        assert_eq!(read(b"-BUSY no\r\n").unwrap_err().kind(), ErrorKind::Busy);
        for unexpected in [&b""[..], b"$3\r\nab\r\n", b"$5\r\nab\r\n", b"$\r\n\r\n", b"x"] {
            let error = read(unexpected).unwrap_err();
            assert_eq!((error.kind(), error.applied()), (ErrorKind::Protocol, Applied::Yes), "{unexpected:?}");
        }
    }

    proptest! {
        #[test]
        fn bulk_strings_round_trip(bytes in prop_oneof![
            prop::collection::vec(any::<u8>(), 0..40),
            any::<u8>().prop_map(|byte| vec![byte; LARGE_VALUE_BYTES + 1]),
        ]) {
            let value = Value::Bulk(bytes.into());
            let mut encoded = Vec::new();
            value.encode(Wire::Item, &mut encoded);
            prop_assert_eq!(Reply::read(&encoded.into()), Ok(Reply::Value(value)));
        }

        #[test]
        fn arbitrary_input_does_not_panic(bytes: Vec<u8>) {
            let _ = Reply::read(&bytes.into());
        }
    }
}
