//! Background syncing of logs and snapshots.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use super::cold::ColdStore;
use super::directory::{UNFINISHED, data_name, number_of};
use super::file_system::{FileSystem, Sink};
use super::state::WriterMessage;

/// Pause between the steps of removing a file, in which the disk serves reads.
const REMOVAL_PAUSE: Duration = Duration::from_millis(5);

/// A background sync job.
pub(super) enum Job {
    /// Sync these logs. `log` and `up_to` give the position reached in the last one.
    Sync { log: u64, up_to: u64, sinks: Vec<Arc<dyn Sink>> },
    /// Sync a partially written snapshot.
    Advance { snapshot: u64, sink: Arc<dyn Sink> },
    /// Sync and install a complete snapshot.
    Finish { snapshot: u64, sink: Arc<dyn Sink>, cold: Option<ColdStore> },
}

/// Runs jobs in order and reports the results to the writer.
pub(super) fn do_jobs(fs: &dyn FileSystem, jobs: impl IntoIterator<Item = Job>, to: &Sender<WriterMessage>) {
    // Remember a failed snapshot: the sync may have lost data, and the next sync will not report the error again.
    let mut failed = None;
    for job in jobs {
        let done = match job {
            Job::Sync { log, up_to, sinks } => {
                WriterMessage::Synced { log, up_to, result: sinks.iter().try_for_each(|sink| sink.sync()) }
            }
            Job::Advance { snapshot, sink } => match sink.sync() {
                Ok(()) => continue,
                error => {
                    failed = Some(snapshot);
                    WriterMessage::SnapshotDone { snapshot, result: error }
                }
            },
            Job::Finish { snapshot, .. } if failed == Some(snapshot) => continue,
            Job::Finish { snapshot, sink, cold } => {
                // The snapshot references values in the cold store.
                let cold_synced = cold.as_ref().map_or(Ok(()), ColdStore::persist);
                let result = cold_synced.and_then(|()| sink.sync()).and_then(|()| finish(fs, snapshot, cold.is_some()));
                WriterMessage::SnapshotDone { snapshot, result }
            }
        };
        if to.send(done).is_err() {
            return;
        }
    }
}

/// Renames a snapshot to its final name and removes older logs and snapshots.
fn finish(fs: &dyn FileSystem, snapshot: u64, has_cold_store: bool) -> io::Result<()> {
    let name = data_name(snapshot);
    fs.rename(&format!("{name}{UNFINISHED}"), &name)?;
    fs.sync_names()?;
    let older = |name: &String| ["log", "data"].iter().any(|kind| number_of(name, kind).is_some_and(|n| n < snapshot));
    for name in fs.names()?.iter().filter(|name| older(name)) {
        if has_cold_store {
            // Freeing a gigabyte at once can keep the disk from serving clients' reads for half a second.
            fs.remove_gradually(name, &mut || std::thread::park_timeout(REMOVAL_PAUSE))?;
        } else {
            fs.remove(name)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::sync::mpsc::channel;

    use super::*;
    use crate::disk::directory::log_name;
    use crate::disk::faulty_fs::{Fault, FaultyFileSystem};
    use crate::disk::file_system::{OsFileSystem, REMOVAL_STEP_BYTES};

    /// A directory with a sparse log of four removal steps.
    fn with_large_log() -> (tempfile::TempDir, OsFileSystem, File) {
        let dir = tempfile::tempdir().unwrap();
        let fs = OsFileSystem::take(dir.path()).unwrap().unwrap();
        let log = File::create(dir.path().join(log_name(1))).unwrap();
        log.set_len(4 * REMOVAL_STEP_BYTES).unwrap();
        (dir, fs, log)
    }

    fn steps_left(log: &File) -> u64 {
        log.metadata().unwrap().len() / REMOVAL_STEP_BYTES
    }

    #[test]
    fn replaced_log_is_freed_gradually_with_a_cold_store() {
        let (dir, fs, log) = with_large_log();
        let sink = fs.create(&format!("{}{UNFINISHED}", data_name(2))).unwrap();
        let cold = Some(ColdStore::open(dir.path()).unwrap());
        let (to, results) = channel();
        do_jobs(&fs, [Job::Finish { snapshot: 2, sink, cold }], &to);
        assert!(matches!(results.try_recv(), Ok(WriterMessage::SnapshotDone { snapshot: 2, result: Ok(()) })));
        assert!(!fs.names().unwrap().contains(&log_name(1)));
        assert_eq!(steps_left(&log), 1);
    }

    #[test]
    fn gradual_removal_pauses_after_each_step() {
        let (_dir, fs, log) = with_large_log();
        let mut seen = Vec::new();
        fs.remove_gradually(&log_name(1), &mut || seen.push(steps_left(&log))).unwrap();
        assert_eq!(seen, [3, 2, 1]);
    }

    #[test]
    fn gradual_removal_leaves_hard_links_intact() {
        let (dir, fs, log) = with_large_log();
        std::fs::hard_link(dir.path().join(log_name(1)), dir.path().join("backup")).unwrap();
        fs.remove_gradually(&log_name(1), &mut || {}).unwrap();
        assert!(!fs.names().unwrap().contains(&log_name(1)));
        assert_eq!(steps_left(&log), 4);
    }

    #[test]
    fn snapshot_is_not_installed_after_failed_sync() {
        let fs = FaultyFileSystem::default();
        let before = data_name(1);
        fs.create(&before).expect("no fault injected");
        let sink = fs.create(&format!("{}{UNFINISHED}", data_name(2))).expect("no fault injected");
        sink.append(b"a part").expect("no fault injected");
        fs.fail(Fault::Broken, 0, 1);
        let (jobs, taken) = channel();
        let (to, results) = channel();
        jobs.send(Job::Advance { snapshot: 2, sink: sink.clone() }).expect("receiver is alive");
        jobs.send(Job::Finish { snapshot: 2, sink, cold: None }).expect("receiver is alive");
        drop(jobs);
        do_jobs(&fs, &taken, &to);
        assert!(matches!(results.try_recv(), Ok(WriterMessage::SnapshotDone { snapshot: 2, result: Err(_) })));
        assert!(results.try_recv().is_err() && fs.names().expect("names").contains(&before));
    }
}
