//! A directory or S3 prefix of dated backups, as `backup --keep` maintains it.
//!
//! ```text
//! CLUSTER-20300131T030000Z           a complete, verified backup
//! CLUSTER-20300131T030000Z-no-keys   the same, of a cluster without keys
//! CLUSTER-20300131T030000Z.partial   one that is being written
//! CLUSTER-20300131T030000Z.deleted   one that is being removed
//! ```
//!
//! Other entries are never touched.
//!
//! S3 cannot rename, so no name there has a suffix. A backup is complete once it has a manifest, and one of a cluster
//! without keys also has the empty object `no-keys`.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use nix::sys::statvfs::statvfs;

use crate::archive::directory::Directory;
use crate::archive::folder::{Folder, path_error};
use crate::archive::s3::{Prefix, State};
use crate::archive::writer::Writer;
use crate::output::terminal;

const NO_KEYS: &str = "-no-keys";
const PARTIAL: &str = ".partial";
const DELETED: &str = ".deleted";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// The backups that an error names, and the folders that are examined to find them.
const CHOICES_MAX: usize = 10;
const CANDIDATES_MAX: usize = 100;

const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The options of `backup` that add to a series.
#[derive(Debug, clap::Args)]
pub(crate) struct SeriesOptions {
    /// Add a dated, verified backup to DIR instead, then remove all but the newest N
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) keep: Option<u16>,
    /// The data directory of the node that runs this command, and the free bytes that it needs
    #[arg(long, hide = true, requires_all = ["keep", "reserve"])]
    data_dir: Option<PathBuf>,
    #[arg(long, hide = true, requires = "data_dir")]
    reserve: Option<u64>,
}

impl SeriesOptions {
    /// Fails if `dir` has so little space that a node on the same file system would soon refuse writes.
    pub(super) fn check_space(&self, dir: &Path) -> io::Result<()> {
        let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
        let reserve = self.reserve.filter(|_| self.data_dir.as_deref().and_then(device) == device(dir));
        #[allow(clippy::useless_conversion, reason = "the types differ between systems")]
        let free = statvfs(dir).map(|it| u64::from(it.blocks_available()) * u64::from(it.fragment_size()));
        if reserve.zip(free.ok()).is_some_and(|(reserve, free)| free < reserve) {
            Err(io::Error::other("the node needs the remaining space: lower backup-keep, or use another disk"))
        } else {
            Ok(())
        }
    }

    /// Returns once [`Self::check_space`] fails.
    pub(super) async fn watch_space(&self, dir: &Path) -> io::Error {
        loop {
            match self.check_space(dir) {
                Ok(()) => tokio::time::sleep(SPACE_CHECK_INTERVAL).await,
                Err(error) => return error,
            }
        }
    }
}

/// A backup that is being added. Dropping it removes what it has written, unless it is complete.
pub(super) struct Series {
    dir: PathBuf,
    bucket: Option<Prefix>,
    cluster: String,
    keep: usize,
    /// The new backup's name, without a suffix.
    name: String,
    /// The backups that existed at the start, oldest first.
    earlier: Vec<String>,
}

impl Series {
    /// Chooses the new backup's name. An error includes the path.
    pub(super) fn begin(dir: &Path, cluster: &str, keep: usize, now_ms: u64) -> io::Result<Self> {
        let bucket = Prefix::parse(dir)?;
        let named = |error| path_error(dir, error);
        let dir = if bucket.is_some() { dir.to_owned() } else { std::path::absolute(dir).map_err(named)? };
        let mut series = Self { dir, bucket, cluster: cluster.into(), keep, name: String::new(), earlier: Vec::new() };
        series.earlier = series.prepare().map_err(named)?;

        for second in (now_ms / 1_000).cast_signed().. {
            let time = Timestamp::from_second(second).map_err(io::Error::other)?;
            series.name = format!("{cluster}-{}", time.strftime(TIME_FORMAT));
            if !series.earlier.iter().any(|name| name.starts_with(&series.name)) {
                break;
            }
        }
        Ok(series)
    }

    /// Frees space for the new backup, and returns the names that remain taken.
    fn prepare(&self) -> io::Result<Vec<String>> {
        if let Some(bucket) = &self.bucket {
            // Without a rename, removal cannot stop a concurrent backup from completing and then removing older ones.
            // So objects are removed only once there is a new backup.
            bucket.abort_uploads(&|key| key.split_once('/').is_some_and(|(name, _)| self.suffix(name) == Some("")));
            let mut names = bucket.children()?;
            names.retain(|name| self.suffix(name) == Some(""));
            return Ok(names);
        }

        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        for name in &self.names(&[PARTIAL, DELETED])? {
            self.remove(name);
        }

        let taken = self.names(&["", NO_KEYS])?;
        self.prune(&taken, self.keep, true);
        Ok(taken)
    }

    fn partial(&self) -> PathBuf {
        self.dir.join(format!("{}{PARTIAL}", self.name))
    }

    /// Where to write the new backup.
    pub(super) fn folder(&self) -> Arc<dyn Folder> {
        match &self.bucket {
            Some(bucket) => Arc::new(bucket.child(&self.name)),
            None => Arc::new(Directory(self.partial())),
        }
    }

    /// Verifies and completes the new backup, removes the surplus, and returns its path. An error includes a path.
    pub(super) fn add(&self, writer: Writer, has_keys: bool) -> io::Result<PathBuf> {
        let named = |error| path_error(&self.dir, error);
        let Some(bucket) = &self.bucket else {
            writer.verify_and_finish()?;
            return self.complete(has_keys).map_err(named);
        };

        if !has_keys {
            bucket.child(&self.name).mark_without_keys().map_err(named)?;
        }
        writer.verify_and_finish()?;

        if let Err(error) = self.prune_bucket(bucket, has_keys) {
            terminal::report(format!("warning: cannot remove older backups: {}", named(error)));
        }
        Ok(self.dir.join(&self.name))
    }

    /// Considers only backups that began before this one, so that two concurrent runs cannot remove each other's.
    fn prune_bucket(&self, bucket: &Prefix, has_keys: bool) -> io::Result<()> {
        let mut older = Vec::new();
        for name in &self.earlier {
            match bucket.child(name).state()? {
                State::Unfinished => self.remove(name),
                State::WithKeys => older.push(name.clone()),
                State::WithoutKeys => older.push(format!("{name}{NO_KEYS}")),
            }
        }
        self.prune(&older, self.keep.saturating_sub(1), !has_keys);
        Ok(())
    }

    /// Gives a local backup its name, and then removes the surplus.
    fn complete(&self, has_keys: bool) -> io::Result<PathBuf> {
        let name = format!("{}{}", self.name, if has_keys { "" } else { NO_KEYS });
        fs::rename(self.partial(), self.dir.join(&name))?;
        File::open(&self.dir)?.sync_all()?;

        // The new backup is the newest, even if the clock was set back.
        let mut older = self.names(&["", NO_KEYS])?;
        older.retain(|other| *other != name);
        self.prune(&older, self.keep.saturating_sub(1), !has_keys);
        Ok(self.dir.join(name))
    }

    /// Removes all but the newest `keep` of `names`. The newest with keys can be spared, so that a cluster that has
    /// lost its data does not delete what would restore it.
    fn prune(&self, names: &[String], keep: usize, spares_keys: bool) {
        let spared = names.iter().rfind(|name| spares_keys && !name.ends_with(NO_KEYS));
        for name in names.iter().rev().skip(keep).filter(|name| Some(*name) != spared) {
            self.remove(name);
        }
    }

    /// What follows the time in a name, if it is one of this cluster's.
    fn suffix<'a>(&self, name: &'a str) -> Option<&'a str> {
        let rest = name.strip_prefix(&self.cluster)?.strip_prefix('-')?;
        let (time, suffix) = rest.split_at_checked("20300131T030000Z".len())?;
        jiff::fmt::strtime::parse(TIME_FORMAT, time).is_ok().then_some(suffix)
    }

    /// This cluster's local entries that have one of the suffixes, oldest first.
    fn names(&self, suffixes: &[&str]) -> io::Result<Vec<String>> {
        let is_ours = |name: &String| self.suffix(name).is_some_and(|suffix| suffixes.contains(&suffix));
        let entries = fs::read_dir(&self.dir)?.collect::<io::Result<Vec<_>>>()?;
        let mut names = Vec::from_iter(entries.iter().flat_map(|it| it.file_name().into_string()).filter(is_ours));
        names.sort();
        Ok(names)
    }

    /// Renames a local entry first, so that neither a crash nor its writer leaves a part of it under a backup's name.
    fn remove(&self, name: &str) {
        let stem = [NO_KEYS, PARTIAL, DELETED].iter().fold(name, |name, suffix| name.trim_end_matches(suffix));
        let deleted = self.dir.join(format!("{stem}{DELETED}"));
        let removed = match &self.bucket {
            Some(bucket) => bucket.child(stem).remove_backup(),
            None => fs::rename(self.dir.join(name), &deleted).and_then(|()| fs::remove_dir_all(deleted)),
        };
        if let Err(error) = removed {
            terminal::report(format!("warning: cannot remove {}: {error}", self.dir.join(name).display()));
        }
    }
}

impl Drop for Series {
    fn drop(&mut self) {
        if !self.name.is_empty() && self.bucket.is_none() {
            // The next backup removes whatever is left.
            let _ = fs::remove_dir_all(self.partial());
        }
    }
}

/// An error that names the newest complete backups under a prefix, if it holds any.
pub(super) fn choices(prefix: &Prefix) -> Option<io::Error> {
    let describe = |name: &String| {
        let backup = prefix.child(name);
        match backup.state().ok()? {
            State::Unfinished => None,
            State::WithKeys => Some(backup.path().display().to_string()),
            State::WithoutKeys => Some(format!("{} (no keys)", backup.path().display())),
        }
    };

    let names = prefix.children().ok()?;
    let found = Vec::from_iter(names.iter().rev().take(CANDIDATES_MAX).filter_map(describe).take(CHOICES_MAX));
    let reason = format!("is a series of backups; restore one of them, such as {}", found.join(", "));
    (!found.is_empty()).then(|| path_error(prefix.path(), reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(dir: &Path, second: u64, has_keys: bool, keep: usize) {
        let series = Series::begin(dir, "c", keep, second * 1_000).unwrap();
        fs::create_dir(series.partial()).unwrap();
        assert!(series.complete(has_keys).unwrap().is_dir());
    }

    fn listing(dir: &Path) -> Vec<String> {
        let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names = Vec::from_iter(names.map(|name| name.replace("19700101T0000", "")));
        names.sort();
        names
    }

    #[test]
    fn only_surplus_and_unfinished_backups_of_this_cluster_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["c-19700101T000001Z.partial", "c-19700101T000001Z.copy", "c-d-19700101T000001Z", "c-monday"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        for second in [2, 3, 3] {
            add(dir.path(), second, true, 2);
        }
        assert_eq!(listing(dir.path()), ["c-01Z.copy", "c-03Z", "c-04Z", "c-d-01Z", "c-monday"]);
    }

    #[test]
    fn backups_of_an_empty_cluster_keep_the_last_with_keys() {
        let dir = tempfile::tempdir().unwrap();
        for second in 1..=5 {
            add(dir.path(), second, second <= 2, 1);
        }
        assert_eq!(listing(dir.path()), ["c-02Z", "c-05Z-no-keys"]);
        add(dir.path(), 6, true, 1);
        assert_eq!(listing(dir.path()), ["c-06Z"]);
    }

    #[test]
    fn a_failed_backup_or_an_earlier_time_removes_no_newer_data() {
        let dir = tempfile::tempdir().unwrap();
        add(dir.path(), 9, true, 1);
        fs::create_dir(Series::begin(dir.path(), "c", 1, 10_000).unwrap().partial()).unwrap();
        add(dir.path(), 1, true, 2);
        assert_eq!(listing(dir.path()), ["c-01Z", "c-09Z"]);
    }
}
