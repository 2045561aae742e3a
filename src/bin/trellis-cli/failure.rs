//! Why a command failed, and the exit code that says so.

use std::io;
use std::path::Path;

/// A command failure, displayed to the user.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The request failed or the key does not exist.
    #[error("{0}")]
    Request(String),
    /// A negative result that has already been printed.
    #[error("")]
    Reported,
    /// Invalid arguments or input.
    #[error("trellis-cli: {0}")]
    Usage(String),
    /// No node was reached, or the connection broke before the answer.
    #[error("trellis-cli: {0}")]
    Unreachable(String),
    /// Local I/O failed.
    #[error("trellis-cli: {0}")]
    Output(#[from] std::io::Error),
}

impl Failure {
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Request(_) | Self::Reported | Self::Output(_) => 1,
            Self::Usage(_) => 2,
            Self::Unreachable(_) => 3,
        }
    }
}

pub(crate) fn file_error(path: &Path, reason: impl std::fmt::Display) -> Failure {
    Failure::Usage(format!("{}: {reason}", path.display()))
}

/// Reports an unusable backup folder as a usage error.
pub(crate) fn usage_error(error: io::Error) -> Failure {
    Failure::Usage(error.to_string())
}
