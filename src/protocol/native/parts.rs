//! Encodes a payload as a list of buffers, without copying its large fields.

use bytes::Bytes;
use postcard::ser_flavors::Flavor;
use serde::Serialize;

/// Returns the bytes of [`super::encode_payload`] in parts. `shared` lists the fields that are not copied, in order.
/// They are recognised by their address.
pub(crate) fn encode(payload: &impl Serialize, shared: &[&Bytes]) -> Vec<Bytes> {
    let encoder = Encoder { shared, parts: Vec::new(), pending: Vec::new() };
    postcard::serialize_with_flavor(payload, encoder).expect("writing to a Vec cannot fail")
}

struct Encoder<'a> {
    /// The shared fields that are still to come.
    shared: &'a [&'a Bytes],
    parts: Vec<Bytes>,
    /// The bytes after the last shared field.
    pending: Vec<u8>,
}

impl Flavor for Encoder<'_> {
    type Output = Vec<Bytes>;

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.pending.push(byte);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        match self.shared {
            [field, rest @ ..] if std::ptr::eq(&field[..], bytes) => {
                self.parts.extend([std::mem::take(&mut self.pending).into(), Bytes::clone(field)]);
                self.shared = rest;
            }
            _ => self.pending.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(mut self) -> postcard::Result<Vec<Bytes>> {
        self.parts.push(self.pending.into());
        Ok(self.parts)
    }
}
