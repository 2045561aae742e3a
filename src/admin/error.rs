//! Errors of key requests over HTTP and gRPC, with their status codes.

use actix_web::http::StatusCode;
use actix_web::{HttpResponse, ResponseError};

use crate::actors::blobs::BlobError;
use crate::actors::control::error::{Error, status_and_code};
use crate::base::error::{Applied, Kind, OwnedError};
use crate::base::limits::KEY_BYTES_MAX;

/// A failed request. Only `Node`, `Blob` and `Gone` can follow a write that was applied.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    /// The request is invalid.
    #[error("{0}")]
    Malformed(String),
    /// The key does not exist.
    #[error("no such key")]
    NoKey,
    /// A precondition failed.
    #[error("precondition failed")]
    Condition,
    /// The key exceeds the size limit.
    #[error("key exceeds the limit of {KEY_BYTES_MAX} bytes")]
    LongKey,
    /// The value exceeds this limit, in bytes.
    #[error("value exceeds the limit of {0} bytes")]
    LargeValue(usize),
    /// The body has a content encoding, which would not be stored with the value.
    #[error("Content-Encoding is not supported: values are stored as sent")]
    Encoded,
    /// The value did not arrive in time.
    #[error("the value did not arrive in time")]
    Slow,
    /// The memory budget for request bodies is exhausted.
    #[error("the node is overloaded, nothing was done")]
    Busy,
    /// An error reply from the router or the store.
    #[error(transparent)]
    Node(OwnedError),
    /// A blob request failed.
    #[error(transparent)]
    Blob(#[from] BlobError),
    /// The node stopped during the request.
    #[error("the node stopped during the request")]
    Gone,
}

impl ApiError {
    /// Creates an error for an invalid request.
    pub(super) fn malformed(why: impl Into<String>) -> Self {
        Self::Malformed(why.into())
    }

    /// Decodes the line of an error reply.
    pub(super) fn from_reply(line: &[u8]) -> Self {
        Self::Node(OwnedError::decode(line.to_vec().into()))
    }

    /// Returns true if the request was malformed, too large or too slow.
    pub(super) fn is_invalid_request(&self) -> bool {
        matches!(self, Self::Malformed(_) | Self::LongKey | Self::LargeValue(_) | Self::Encoded | Self::Slow)
    }

    fn status_and_code(&self) -> (StatusCode, &'static str) {
        match self {
            Self::Malformed(_) => (StatusCode::BAD_REQUEST, "bad_request"),
            Self::NoKey => (StatusCode::NOT_FOUND, "not_found"),
            Self::Condition => (StatusCode::PRECONDITION_FAILED, "precondition_failed"),
            Self::LongKey => (StatusCode::URI_TOO_LONG, "too_large"),
            Self::LargeValue(_) => (StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
            Self::Encoded => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_encoding"),
            Self::Slow => (StatusCode::REQUEST_TIMEOUT, "request_timeout"),
            Self::Busy => (StatusCode::SERVICE_UNAVAILABLE, "busy"),
            Self::Blob(BlobError::NotFound | BlobError::UnknownUpload) => (StatusCode::NOT_FOUND, "not_found"),
            Self::Blob(BlobError::WrongOffset(_) | BlobError::Conflict) => (StatusCode::CONFLICT, "conflict"),
            Self::Blob(BlobError::HashMismatch) => (StatusCode::PRECONDITION_FAILED, "precondition_failed"),
            Self::Blob(BlobError::TooLarge) => (StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
            Self::Blob(BlobError::NoSpace) => (StatusCode::INSUFFICIENT_STORAGE, "no_space"),
            Self::Blob(BlobError::Busy) => (StatusCode::SERVICE_UNAVAILABLE, "busy"),
            Self::Blob(BlobError::Interrupted(_)) => (StatusCode::BAD_REQUEST, "bad_request"),
            Self::Blob(BlobError::Unsupported(_) | BlobError::Unavailable(_)) => {
                (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
            }
            Self::Gone => (StatusCode::SERVICE_UNAVAILABLE, "shutdown"),
            Self::Node(error) => {
                let (status, code) = status_and_code(error.get().kind);
                (StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), code)
            }
        }
    }

    /// Returns whether the request was applied. The HTTP API reports only `no` and `unknown`.
    fn applied(&self) -> Applied {
        match self {
            Self::Node(error) => error.get().applied().min(Applied::Unknown),
            Self::Gone | Self::Blob(BlobError::Unavailable(_) | BlobError::Interrupted(_)) => Applied::Unknown,
            _ => Applied::No,
        }
    }
}

/// The error for a reply of the wrong type.
pub(super) fn unexpected() -> ApiError {
    ApiError::Node(Kind::Command("ERR").error("unexpected reply type").into())
}

impl From<&ApiError> for Error {
    fn from(error: &ApiError) -> Self {
        let (status, code) = error.status_and_code();
        Self::new(status.as_u16(), code, error).with_applied(error.applied())
    }
}

impl ResponseError for ApiError {
    fn status_code(&self) -> StatusCode {
        self.status_and_code().0
    }

    fn error_response(&self) -> HttpResponse {
        super::refuse(self.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::reply::{BUSY, STOPPING};

    #[test]
    fn node_errors_map_to_status_and_outcome() {
        for (text, status, code, applied) in [
            (BUSY, 503, "busy", "no"),
            (STOPPING, 503, "shutdown", "no"),
            ("NOQUORUM too few, applied: no", 503, "no_quorum", "no"),
            ("NOQUORUM too few, applied: unknown", 503, "no_quorum", "unknown"),
            ("NOQUORUM reply lost, applied: yes", 503, "no_quorum", "unknown"),
            ("TIMEOUT too late, applied: no", 504, "timeout", "no"),
            ("TIMEOUT too late, applied: unknown", 504, "timeout", "unknown"),
            ("OOM command not allowed", 507, "out_of_memory", "no"),
            ("MISCONF the disk of this node has failed", 503, "disk_failed", "no"),
            ("ERR unexpected", 500, "internal", "no"),
        ] {
            let refusal = ApiError::from_reply(text.as_bytes());
            let (found, name) = refusal.status_and_code();
            assert_eq!((found.as_u16(), name, refusal.applied().as_str()), (status, code, applied), "{text}");
        }
    }
}
