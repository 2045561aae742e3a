//! When data reaches the disk. Never touches one. Tested in `config/tests.rs`.

/// When what is acknowledged is on disk. Whatever it is, it survives the end of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// Before it is acknowledged.
    Always,
    /// About a second later.
    EverySec,
    /// When the operating system thinks fit: with Linux some 30 s later.
    Os,
}

impl Fsync {
    /// As it is written.
    pub fn name(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::EverySec => "everysec",
            Self::Os => "os",
        }
    }

    /// When what was written is on disk, as a sentence about it ends.
    pub fn on_disk(self) -> &'static str {
        match self {
            Self::Always => "before it is acknowledged",
            Self::EverySec => "about a second after it is acknowledged",
            Self::Os => "when the operating system thinks fit, some 30 s after it is acknowledged",
        }
    }

    /// The one that is written so.
    pub(super) fn parse(text: &str) -> Option<Self> {
        [Self::Always, Self::EverySec, Self::Os].into_iter().find(|fsync| fsync.name().eq_ignore_ascii_case(text))
    }
}
