//! Errors of the control API. A message may quote a name, but no other value from a request.

use std::fmt::Display;

use serde::Serialize;
use serde_json::{Value, json};

use crate::actors::scheduler::records::HookError;
use crate::base::error::{Applied, Kind, OwnedError, RequestError};
use crate::jobs::endpoint::FieldError;

/// Longest field name that an error repeats.
const FIELD_CHARS_MAX: usize = 64;

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug, Serialize, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Error {
    #[serde(skip)]
    pub(crate) status: u16,
    pub(crate) code: &'static str,
    pub(crate) message: String,
    pub(crate) applied: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) field: Option<String>,
    /// The position of the job in an array.
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<usize>,
}

impl Error {
    pub(crate) fn new(status: u16, code: &'static str, message: impl Display) -> Self {
        Self { status, code, message: message.to_string(), applied: Applied::No.as_str(), field: None, index: None }
    }

    pub(crate) fn invalid(field: &str, reason: impl Display) -> Self {
        let field: String = field.escape_debug().take(FIELD_CHARS_MAX).collect();
        let error = Self::new(400, "bad_request", format!("`{field}`: {reason}"));
        Self { field: Some(field), ..error }
    }

    pub(crate) fn too_large(field: &str, limit: usize, unit: &str) -> Self {
        Self { status: 413, code: "too_large", ..Self::invalid(field, format!("exceeds the limit of {limit} {unit}")) }
    }

    pub(crate) fn not_found(what: &str) -> Self {
        Self::new(404, "not_found", format!("no such {what}"))
    }

    pub(crate) fn forbidden() -> Self {
        Self::new(403, "forbidden", "permission denied")
    }

    pub(crate) fn conflict(message: impl Display) -> Self {
        Self::new(409, "conflict", message)
    }

    /// Attributes the error to one job of an array.
    pub(crate) fn at(self, index: usize) -> Self {
        Self { message: format!("job at index {index}: {}", self.message), index: Some(index), ..self }
    }

    pub(crate) fn may_be_applied(&self) -> bool {
        self.applied != Applied::No.as_str()
    }

    pub(crate) fn with_applied(self, applied: Applied) -> Self {
        Self { applied: applied.min(Applied::Unknown).as_str(), ..self }
    }

    /// Converts the error of a read that precedes the request's write.
    pub(crate) fn before_write(error: OwnedError) -> Self {
        Self::from(error).with_applied(Applied::No)
    }

    /// Converts an error that follows the request's write.
    pub(crate) fn after_write(error: impl Into<Self>) -> Self {
        error.into().with_applied(Applied::Unknown)
    }

    pub(crate) fn into_response(self) -> (u16, String) {
        (self.status, json!({ "error": self }).to_string())
    }
}

impl From<FieldError> for Error {
    fn from((field, reason): FieldError) -> Self {
        Self::invalid(field, reason)
    }
}

impl From<RequestError<'_>> for Error {
    fn from(error: RequestError<'_>) -> Self {
        let (status, code) = status_and_code(error.kind);
        Self::new(status, code, error.message).with_applied(error.applied())
    }
}

impl From<OwnedError> for Error {
    fn from(error: OwnedError) -> Self {
        error.get().into()
    }
}

impl From<HookError> for Error {
    fn from(error: HookError) -> Self {
        if let HookError::Request(error) = error { error.into() } else { Self::conflict(error) }
    }
}

/// Builds an error body for a request that was not applied.
pub fn error(code: &str, message: &str) -> Value {
    json!({ "error": { "code": code, "message": message, "applied": "no" } })
}

/// The HTTP status and error code for an error of the router or the store.
pub(crate) fn status_and_code(kind: Kind<'_>) -> (u16, &'static str) {
    match kind {
        Kind::Busy => (503, "busy"),
        Kind::Shutdown => (503, "shutdown"),
        Kind::NoQuorum => (503, "no_quorum"),
        Kind::Timeout => (504, "timeout"),
        Kind::OutOfMemory => (507, "out_of_memory"),
        Kind::DiskFailed => (503, "disk_failed"),
        Kind::Command("WRONGTYPE") => (409, "wrong_type"),
        Kind::Command("IMMUTABLE") => (409, "immutable"),
        Kind::Command("SIBLINGS") => (409, "too_many_siblings"),
        Kind::Command("BADCONTEXT" | "NOTCAUSAL") => (400, "bad_request"),
        Kind::Command("NOHISTORY") => (404, "no_history"),
        Kind::Command("NOTFOUND") => (404, "not_found"),
        Kind::Command("TRIMMED") => (410, "trimmed"),
        Kind::Command("HEADMISMATCH") => (412, "precondition_failed"),
        Kind::Command("SIGNATURE") => (403, "bad_signature"),
        Kind::Denied(_) | Kind::Command(_) => (500, "internal"),
    }
}
