//! Background syncing of logs and snapshots.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use super::cold::ColdStore;
use super::directory::{UNFINISHED, data_name, number_of};
use super::file_system::{FileSystem, Sink};
use super::state::WriterMessage;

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
                let cold_synced = cold.map_or(Ok(()), |cold| cold.persist());
                let result = cold_synced.and_then(|()| sink.sync()).and_then(|()| finish(fs, snapshot));
                WriterMessage::SnapshotDone { snapshot, result }
            }
        };
        if to.send(done).is_err() {
            return;
        }
    }
}

/// Renames a snapshot to its final name and removes older logs and snapshots.
fn finish(fs: &dyn FileSystem, snapshot: u64) -> io::Result<()> {
    let name = data_name(snapshot);
    fs.rename(&format!("{name}{UNFINISHED}"), &name)?;
    fs.sync_names()?;
    let older = |name: &String| ["log", "data"].iter().any(|kind| number_of(name, kind).is_some_and(|n| n < snapshot));
    for name in fs.names()?.iter().filter(|name| older(name)) {
        fs.remove(name)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::disk::faulty_fs::{Fault, FaultyFileSystem};

    #[test]
    fn snapshot_is_not_installed_after_failed_sync() {
        let fs = FaultyFileSystem::default();
        let before = data_name(1);
        fs.create(&before).expect("no fault injected");
        let sink = fs.create(&format!("{}{UNFINISHED}", data_name(2))).expect("no fault injected");
        sink.append(b"a part").expect("no fault injected");
        fs.fail(Fault::Broken, 0, 1);
        let ((jobs, taken), (to, results)) = (channel(), channel());
        jobs.send(Job::Advance { snapshot: 2, sink: sink.clone() }).expect("receiver is alive");
        jobs.send(Job::Finish { snapshot: 2, sink, cold: None }).expect("receiver is alive");
        drop(jobs);
        do_jobs(&fs, &taken, &to);
        assert!(matches!(results.try_recv(), Ok(WriterMessage::SnapshotDone { snapshot: 2, result: Err(_) })));
        assert!(results.try_recv().is_err() && fs.names().expect("names").contains(&before));
    }
}
