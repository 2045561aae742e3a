//! The payload of `FUNCTION DUMP`: the source of each library as in an RDB file, a version and a checksum.

use bytes::Bytes;

use super::LIBRARY;
use super::input::{CHECKSUM, Input};
use super::write::output::Output;
use crate::protocol::catalog::CATALOG_BYTES_MAX;

/// The opcode of a library in the release candidates of Redis 7.0.
const PRE_RELEASE_LIBRARY: u8 = 246;
/// The first RDB version with functions. Every later server accepts it.
const VERSION: u16 = 10;

const WRONG_FOOTER: &str = "ERR DUMP payload version or checksum are wrong";

pub(crate) fn encode(sources: &[&[u8]]) -> Bytes {
    let write = || {
        let mut out = Output::new(Vec::new());
        for source in sources {
            out.bytes(&[LIBRARY])?;
            out.string(source)?;
        }
        out.bytes(&VERSION.to_le_bytes())?;
        out.finish()
    };
    write().expect("writing to a vector cannot fail").into()
}

/// Returns the sources, or an error reply. Any version is accepted, because all encode a library in the same way.
pub(crate) fn decode(payload: &[u8]) -> Result<Vec<Bytes>, &'static str> {
    if payload.len() > CATALOG_BYTES_MAX {
        return Err("ERR the payload exceeds the size limit of all function libraries");
    }
    let (checked, sum) = payload.split_last_chunk().ok_or(WRONG_FOOTER)?;
    let (body, _version) = checked.split_last_chunk::<2>().ok_or(WRONG_FOOTER)?;
    if CHECKSUM.checksum(checked) != u64::from_le_bytes(*sum) {
        return Err(WRONG_FOOTER);
    }
    let mut input = Input::new(body, CATALOG_BYTES_MAX as u64);
    let mut sources = Vec::new();
    while let Ok(opcode) = input.byte() {
        match opcode {
            LIBRARY => sources.push(input.string().map_err(|_| "ERR Failed loading library payload")?),
            PRE_RELEASE_LIBRARY => return Err("ERR Pre-GA function format not supported"),
            _ => return Err("ERR given type is not a function"),
        }
    }
    Ok(sources)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_payload_of_redis_7_4_is_decoded() {
        let source = "#!lua name=l\nredis.register_function('f',function(k,a) return 1 end)";
        let payload = [b"\xf5@D", source.as_bytes(), b"\x0c\x00/u\xfd\xcbJdHB"].concat();
        assert_eq!(decode(&payload).unwrap(), [source]);
    }

    #[test]
    fn sources_of_every_length_encoding_round_trip() {
        let sources = [0, 63, 64, 16_383, 16_384].map(|len| vec![b'x'; len]);
        assert_eq!(decode(&encode(&sources.each_ref().map(Vec::as_slice))).unwrap(), sources);
    }

    proptest! {
        #[test]
        fn a_changed_payload_is_refused(source: Vec<u8>, at: prop::sample::Index, change in 1u8..) {
            let mut payload = encode(&[&source]).to_vec();
            *at.get_mut(&mut payload) ^= change;
            prop_assert_eq!(decode(&payload), Err(WRONG_FOOTER));
        }
    }
}
