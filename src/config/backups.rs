//! Settings of scheduled backups.

use std::path::PathBuf;

use super::{ConfigError, Unparsed, bad, number, path};

const KEEP_DEFAULT: u16 = 7;

#[derive(Clone, Debug)]
pub(crate) struct BackupConfig {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub(crate) dir: PathBuf,
    /// A duration or a cron expression, which `options` has checked.
    pub(crate) every: String,
    pub(crate) keep: u16,
}

/// The bucket and prefix of a valid `s3://BUCKET/PREFIX`.
#[doc(hidden)]
pub fn split_s3_url(url: &str) -> Option<(&str, &str)> {
    let rest = url.strip_prefix("s3://")?;
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_name = bucket.starts_with(|c: char| c.is_ascii_alphanumeric())
        && bucket.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
    // A URL cannot carry these segments unchanged.
    let is_path = prefix.split_terminator('/').all(|segment| !["", ".", ".."].contains(&segment));
    (is_name && is_path).then_some((bucket, prefix))
}

/// Another kind of URL would become a directory on the node.
fn is_location(text: &str) -> bool {
    if text.contains("://") { split_s3_url(text).is_some() } else { !text.is_empty() }
}

impl BackupConfig {
    /// Returns `None` if backups are not scheduled.
    pub(super) fn new(given: &Unparsed) -> Result<Option<Self>, ConfigError> {
        let keep_text = given.text("backup-keep");
        let keep = keep_text.as_ref().map_or(Ok(KEEP_DEFAULT), |text| number("backup-keep", text, 1..=u16::MAX))?;

        match (given.text("backup-dir"), given.text("backup-every"), keep_text) {
            (None, None, None) => Ok(None),
            (Some(dir), ..) if !is_location(&dir) => Err(bad("backup-dir", &dir, "a directory or s3://BUCKET/PREFIX")),
            (Some(dir), Some(every), _) => Ok(Some(Self { dir: path("backup-dir", &dir)?, every, keep })),
            (Some(dir), None, _) => Err(bad("backup-dir", &dir, "possible without backup-every")),
            (None, Some(every), _) => Err(bad("backup-every", &every, "possible without backup-dir")),
            (None, None, Some(keep)) => Err(bad("backup-keep", &keep, "possible without backup-dir")),
        }
    }
}
