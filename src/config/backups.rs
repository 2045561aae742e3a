//! Settings of scheduled backups.

use std::path::PathBuf;

use super::{ConfigError, bad, number, path};

const KEEP_DEFAULT: u16 = 7;

/// The unparsed form of [`BackupConfig`].
#[derive(Debug, Default)]
pub(crate) struct BackupSettings {
    pub(crate) dir: Option<String>,
    pub(crate) every: Option<String>,
    pub(crate) keep: Option<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct BackupConfig {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub(crate) dir: PathBuf,
    /// A duration or a cron expression, which `options` has checked.
    pub(crate) every: String,
    pub(crate) keep: u16,
}

/// Another kind of URL would become a directory on the node. `trellis-cli` checks the bucket's name and the prefix.
fn is_location(text: &str) -> bool {
    match text.split_once("://") {
        Some((scheme, rest)) => scheme == "s3" && rest.starts_with(char::is_alphanumeric),
        None => !text.is_empty(),
    }
}

impl BackupConfig {
    /// Returns `None` if backups are not scheduled.
    pub(super) fn new(settings: BackupSettings) -> Result<Option<Self>, ConfigError> {
        let keep = settings.keep.as_ref().map_or(Ok(KEEP_DEFAULT), |text| number("backup-keep", text, 1..=u16::MAX))?;
        match (settings.dir, settings.every, settings.keep) {
            (None, None, None) => Ok(None),
            (Some(dir), ..) if !is_location(&dir) => Err(bad("backup-dir", &dir, "a directory or s3://BUCKET/PREFIX")),
            (Some(dir), Some(every), _) => Ok(Some(Self { dir: path("backup-dir", &dir)?, every, keep })),
            (Some(dir), None, _) => Err(bad("backup-dir", &dir, "possible without backup-every")),
            (None, Some(every), _) => Err(bad("backup-every", &every, "possible without backup-dir")),
            (None, None, Some(keep)) => Err(bad("backup-keep", &keep, "possible without backup-dir")),
        }
    }
}
