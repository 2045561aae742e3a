//! The choice between JSON lines and Redis commands.

/// The format of a text file of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum FileFormat {
    /// A line of JSON for each key
    Json,
    /// Redis commands
    Resp,
}

impl FileFormat {
    /// Returns the unit of positions in error messages.
    pub(crate) fn unit(self) -> &'static str {
        match self {
            Self::Json => "line",
            Self::Resp => "command",
        }
    }
}
