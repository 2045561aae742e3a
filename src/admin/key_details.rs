//! Reads the type, size and expiry of listed keys, in batches.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::Serialize;

use super::error::{ApiError, unexpected};
use crate::actors::connection::handles::Handles;
use crate::base::database::stored_key;
use crate::base::limits::{BATCH_OPS_MAX, COMMAND_BYTES_MAX};
use crate::base::op::{Aspect, Op, OpKind};
use crate::protocol::resp::read::ReplyReader;
use crate::protocol::resp::value::Value;

/// `TYPE`, `MEMORY USAGE` and `PTTL`.
const READS: [OpKind; 3] =
    [OpKind::Type, OpKind::Describe { aspect: Aspect::MemoryBytes }, OpKind::Ttl { ms: true, absolute: false }];
/// No batch starts after this time, so that a slow member does not hold up a page once per batch.
const READING_MAX: Duration = Duration::from_secs(1);

/// All fields are `None` if the key has gone or cannot be read.
#[derive(Default, Serialize)]
pub(super) struct KeyDetails {
    #[serde(rename = "type")]
    kind: Option<String>,
    size: Option<i64>,
    ttl_ms: Option<i64>,
}

/// Returns the details of the first keys: at least one batch, and all if there is time.
pub(super) async fn read(handles: &Handles, database: u8, keys: &[Bytes]) -> Result<Vec<KeyDetails>, ApiError> {
    let began = handles.clock.monotonic();
    let mut details = Vec::with_capacity(keys.len());
    for batch in keys.chunks(BATCH_OPS_MAX / READS.len()) {
        let ops = batch.iter().flat_map(|key| READS.map(|act| Op::new(stored_key(database, key), act)));
        let replies = handles.read_all("http_details", ops.collect()).await.map_err(|_| ApiError::Gone)?;
        let mut encoded = BytesMut::new();
        let mut reader = ReplyReader::new(COMMAND_BYTES_MAX);
        for piece in replies.slices(0..replies.replies()) {
            encoded.extend_from_slice(piece);
        }
        let values = Vec::from_iter(std::iter::from_fn(|| reader.next(&mut encoded).ok().flatten()));
        match &values[..] {
            [Value::Error(text)] => return Err(ApiError::from_reply(text)),
            values if values.len() != batch.len() * READS.len() => return Err(unexpected()),
            values => details.extend(values.chunks(READS.len()).map(decode)),
        }
        if began.elapsed() >= READING_MAX {
            break;
        }
    }
    Ok(details)
}

fn decode(replies: &[Value]) -> KeyDetails {
    match replies {
        [Value::Simple(kind), Value::Int(size), Value::Int(ttl_ms)] if kind != "none" && *ttl_ms >= -1 => KeyDetails {
            kind: Some(String::from_utf8_lossy(kind).into_owned()),
            size: Some(*size),
            ttl_ms: Some(*ttl_ms).filter(|ms| *ms >= 0),
        },
        _ => KeyDetails::default(),
    }
}
