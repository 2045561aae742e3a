//! The defaults of a new cluster, and questions about its settings.

use toml::{Table, Value};

pub(super) const PORT: i64 = 5000;
pub(super) const SENTINEL_PORT: i64 = 26_379;
/// A new strong cluster of at least so many hosts gets so many voters, and then tolerates two failures.
pub(super) const VOTERS: u8 = 5;
/// The unit creates this directory.
pub(super) const BACKUP_DIR: &str = "/var/lib/trellis-backups";

pub(super) fn is_bucket(backup_dir: &str) -> bool {
    backup_dir.starts_with("s3://")
}

pub(super) fn is_strong(settings: &Table) -> bool {
    settings.get("mode").and_then(Value::as_str) == Some("strong")
}
