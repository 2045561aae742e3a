//! Serializes values with postcard. All formats share this encoder, so that each type's serializer is compiled once.

use postcard::ser_flavors::Flavor;
use serde::Serialize;

/// Appends the encoding of `value` to `out`.
pub(super) fn append(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::serialize_with_flavor(value, Append(out)).expect("writing to a Vec cannot fail");
}

/// Returns what precedes and follows a field of `len` bytes, so that it need not be copied into an encoder. In
/// `encoded`, that field is empty and followed by `tail_bytes`.
pub(super) fn split_at_field(encoded: &[u8], tail_bytes: usize, len: usize) -> (Vec<u8>, &[u8]) {
    let (head, tail) = encoded.split_at(encoded.len() - tail_bytes);
    let mut head = head[..head.len() - 1].to_vec();
    append(&len, &mut head);
    (head, tail)
}

struct Append<'a>(&'a mut Vec<u8>);

impl Flavor for Append<'_> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}
