//! Encodes the payload of Redis's `DUMP`: a type, a value, an RDB version and a checksum.

use bytes::Bytes;

use super::output::Output;
use super::{STRING, Target, Writer, Written};
use crate::base::hlc::UnixMs;
use crate::base::wall::WallOffset;
use crate::protocol::dump::{COLLECTION_BYTES_MAX, TOO_LARGE};
use crate::protocol::rdb::module;
use crate::types::collection::{CollectionRef, CollectionType};
use crate::types::{has_times, shift_times};

// A server refuses a version above its own, so each payload declares the first that has its encoding.
const REDIS_5: u16 = 9;
const REDIS_7_2: u16 = 11;
const REDIS_7_4: u16 = 12;
const REDIS_8_8: u16 = 14;
const INFALLIBLE: &str = "writing to a vector cannot fail";

pub(crate) fn string(value: &[u8]) -> Bytes {
    let mut out = Output::new(Vec::new());
    out.bytes(&[STRING]).and_then(|()| out.string(value)).expect(INFALLIBLE);
    finish(out, REDIS_5)
}

/// Converts cluster times, such as `now`, to wall times. Returns `None` for a hash whose fields have all expired.
pub(crate) fn collection(
    collection: CollectionRef<'_>,
    now: UnixMs,
    wall: WallOffset,
) -> Result<Option<Bytes>, &'static str> {
    if !module::fits_in_rdb(collection) {
        return Err(TOO_LARGE);
    }

    let mut shifted = (!wall.is_zero() && has_times(collection)).then(|| collection.to_collection());
    if let Some(copy) = &mut shifted {
        shift_times(&mut copy.edit(None), wall.0);
    }
    let collection = shifted.as_ref().map_or(collection, |copy| copy.view());

    let mut writer = Writer {
        out: Output::new(Vec::new()),
        target: Target::Redis7,
        database: None,
        omitted_producers: false,
        assembled: None,
    };
    let version = match writer.value(None, collection, now.saturating_add_signed(wall.0)).expect(INFALLIBLE) {
        Written::Nothing => return Ok(None),
        Written::Portable if collection.kind == CollectionType::Stream => REDIS_7_2,
        Written::Portable if collection.kind == CollectionType::Array => REDIS_8_8,
        Written::Portable => REDIS_5,
        Written::FieldExpiry | Written::AmbiguousLength => REDIS_7_4,
    };

    let payload = finish(writer.out, version);
    if payload.len() > COLLECTION_BYTES_MAX { Err(TOO_LARGE) } else { Ok(Some(payload)) }
}

fn finish(mut out: Output<Vec<u8>>, version: u16) -> Bytes {
    out.bytes(&version.to_le_bytes()).and_then(|()| out.finish()).expect(INFALLIBLE).into()
}
