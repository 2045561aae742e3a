//! Background syncing of logs and snapshots.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};

use super::cold::ColdStore;
use super::directory::{UNFINISHED, data_name, number_of};
use super::medium::{Medium, Sink};
use super::state::Item;

/// A background sync job.
pub(super) enum Job {
    /// Sync these logs. `log` and `up_to` give the position reached in the last one.
    Sync { log: u64, up_to: u64, sinks: Vec<Arc<dyn Sink>> },
    /// Sync a partially written snapshot.
    Advance { picture: u64, sink: Arc<dyn Sink> },
    /// Sync and install a complete snapshot.
    Finish { picture: u64, sink: Arc<dyn Sink>, cold: Option<ColdStore> },
}

/// Runs jobs in order and reports the results to the writer.
pub(super) fn do_jobs(medium: &dyn Medium, jobs: &Receiver<Job>, to: &Sender<Item>) {
    // Remember a failed snapshot: the sync may have lost data, and the next sync will not report the error again.
    let mut failed = None;
    for job in jobs {
        let done = match job {
            Job::Sync { log, up_to, sinks } => {
                Item::Synced { log, up_to, result: sinks.iter().try_for_each(|sink| sink.sync()) }
            }
            Job::Advance { picture, sink } => match sink.sync() {
                Ok(()) => continue,
                error => {
                    failed = Some(picture);
                    Item::Pictured { picture, result: error }
                }
            },
            Job::Finish { picture, .. } if failed == Some(picture) => continue,
            Job::Finish { picture, sink, cold } => {
                // The snapshot references values in the cold store.
                let there = cold.map_or(Ok(()), |cold| cold.persist());
                let result = there.and_then(|()| sink.sync()).and_then(|()| finish(medium, picture));
                Item::Pictured { picture, result }
            }
        };
        if to.send(done).is_err() {
            return;
        }
    }
}

/// Renames a snapshot to its final name and removes older logs and snapshots.
fn finish(medium: &dyn Medium, picture: u64) -> io::Result<()> {
    let name = data_name(picture);
    medium.rename(&format!("{name}{UNFINISHED}"), &name)?;
    medium.sync_names()?;
    let older = |name: &String| ["log", "data"].iter().any(|kind| number_of(name, kind).is_some_and(|n| n < picture));
    for name in medium.names()?.iter().filter(|name| older(name)) {
        medium.remove(name)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::disk::tests::platter::{Fault, Platter};

    #[test]
    fn snapshot_is_not_installed_after_failed_sync() {
        let platter = Platter::default();
        let before = data_name(1);
        platter.create(&before).expect("no fault injected");
        let sink = platter.create(&format!("{}{UNFINISHED}", data_name(2))).expect("no fault injected");
        sink.append(b"a part").expect("no fault injected");
        platter.fail(Fault::Broken, 0, 1);
        let ((jobs, taken), (to, told)) = (channel(), channel());
        jobs.send(Job::Advance { picture: 2, sink: sink.clone() }).expect("receiver is alive");
        jobs.send(Job::Finish { picture: 2, sink, cold: None }).expect("receiver is alive");
        drop(jobs);
        do_jobs(&platter, &taken, &to);
        assert!(matches!(told.try_recv(), Ok(Item::Pictured { picture: 2, result: Err(_) })));
        assert!(told.try_recv().is_err() && platter.names().expect("names").contains(&before));
    }
}
