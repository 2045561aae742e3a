//! The `--fsync` policy.

/// When writes are synced to disk. Acknowledged writes survive a process crash under every policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// Before the write is acknowledged.
    Always,
    /// About once per second.
    EverySec,
    /// Left to the operating system; about 30 s on Linux.
    Os,
}

impl Fsync {
    /// Returns the policy's name in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::EverySec => "everysec",
            Self::Os => "os",
        }
    }

    /// Returns a phrase that completes "a write is on disk ...".
    pub fn on_disk(self) -> &'static str {
        match self {
            Self::Always => "before it is acknowledged",
            Self::EverySec => "about a second after it is acknowledged",
            Self::Os => "when the operating system flushes it, about 30 s after it is acknowledged",
        }
    }

    /// Parses a name, ignoring case.
    pub(super) fn parse(text: &str) -> Option<Self> {
        [Self::Always, Self::EverySec, Self::Os].into_iter().find(|fsync| fsync.name().eq_ignore_ascii_case(text))
    }
}
