//! Converts between gRPC and the JSON of the HTTP API. `build.rs` derives serde for the messages that both share.

use actix_web::body::MessageBody;
use actix_web::{HttpResponse, ResponseError};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;
use tonic::{Code, Status};

use crate::admin::error::ApiError;

/// Longest error message. It travels in a header, and clients limit the size of headers.
const MESSAGE_BYTES_MAX: usize = 1024;

/// Converts an error's HTTP status and JSON body.
pub(super) fn status(http_status: u16, body: &[u8]) -> Status {
    let code = match http_status {
        400 | 405 | 413 | 414 | 422 => Code::InvalidArgument,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::NotFound,
        408 | 504 => Code::DeadlineExceeded,
        409 | 412 => Code::FailedPrecondition,
        429 | 507 => Code::ResourceExhausted,
        503 => Code::Unavailable,
        _ => Code::Internal,
    };
    let error = &serde_json::from_slice::<Value>(body).unwrap_or_default()["error"];
    let message = error["message"].as_str().unwrap_or_default();
    let mut status = Status::new(code, &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]);
    for (name, field) in [("trellis-code", "code"), ("trellis-applied", "applied"), ("trellis-field", "field")] {
        if let Some(value) = error[field].as_str().and_then(|text| text.parse().ok()) {
            status.metadata_mut().insert(name, value);
        }
    }
    status
}

pub(super) fn status_of_response(response: HttpResponse) -> Status {
    status(response.status().as_u16(), &response.into_body().try_into_bytes().unwrap_or_default())
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        status_of_response(error.error_response())
    }
}

/// Returns true if a field was not set.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Embeds JSON text unchanged.
pub(super) fn write_meta<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    let invalid = |error| serde::ser::Error::custom(format!("`meta` must be JSON text: {error}"));
    serde_json::from_str::<&RawValue>(text).map_err(invalid)?.serialize(serializer)
}

/// Extracts JSON text unchanged.
pub(super) fn read_meta<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(<&RawValue>::deserialize(deserializer)?.get().to_owned())
}
