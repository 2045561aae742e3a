//! Lets a decoded value share the buffer of its frame, block or log entry, if it is huge and fills most of it.
//!
//! Serde passes no context to a field, so the buffer is known to the thread while it is decoded.

use std::cell::Cell;

use bytes::Bytes;
use serde::{Deserialize, Deserializer};

use crate::base::limits::HUGE_VALUE_BYTES;
use crate::base::op::{Op, OpRef};

thread_local! {
    static BUFFER: Cell<Option<Bytes>> = const { Cell::new(None) };
}

/// Runs `decode`, during which [`find`] knows the buffer.
pub(crate) fn within<T>(buffer: &Bytes, decode: impl FnOnce() -> T) -> T {
    let outer = (buffer.len() >= HUGE_VALUE_BYTES).then(|| BUFFER.replace(Some(buffer.clone())));
    let decoded = decode();
    if let Some(outer) = outer {
        BUFFER.set(outer);
    }
    decoded
}

/// Returns `part` without a copy, unless that would keep much more than it in memory.
#[inline]
pub(crate) fn find(part: &[u8]) -> Option<Bytes> {
    if part.len() < HUGE_VALUE_BYTES {
        return None;
    }
    let buffer = BUFFER.take()?;
    let is_most = buffer.as_ptr_range().contains(&part.as_ptr()) && part.len() >= buffer.len() - buffer.len() / 8;
    let shared = is_most.then(|| buffer.slice_ref(part));
    BUFFER.set(Some(buffer));
    shared
}

fn find_or_copy(part: &[u8]) -> Bytes {
    find(part).unwrap_or_else(|| Bytes::copy_from_slice(part))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    <&[u8]>::deserialize(deserializer).map(find_or_copy)
}

pub(crate) fn deserialize_ops<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Op>, D::Error> {
    let owned = |op: OpRef<'_>| Op { key: Bytes::copy_from_slice(op.key), act: op.act, value: find_or_copy(op.value) };
    Ok(Vec::deserialize(deserializer)?.into_iter().map(owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_most_of_a_huge_buffer_is_shared() {
        let buffer = Bytes::from(vec![0; 4 * HUGE_VALUE_BYTES]);
        let other = vec![0; 4 * HUGE_VALUE_BYTES];
        within(&buffer, || {
            assert_eq!(find(&buffer[100..]).map(|part| part.as_ptr()), Some(buffer[100..].as_ptr()));
            assert_eq!([find(&buffer[HUGE_VALUE_BYTES..]), find(&other)], [None, None]);
        });
        assert!(find(&buffer).is_none() && buffer.is_unique());
    }
}
