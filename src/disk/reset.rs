//! Empties the data directory of a node that has stored no write, so that it can join another cluster.

use std::io;
use std::path::Path;

use super::directory::{NODE, data_or_log_number};
use super::raft::{self, ReplicaFiles};
use super::subdirectory;

/// Removes the Raft replicas, the node record and the logs. The caller holds the directory's lock. Blocks.
pub(crate) fn reset_data_dir(data_dir: &Path) -> io::Result<()> {
    let files = subdirectory(data_dir.to_owned());
    let replicas = subdirectory(data_dir.join(raft::DIRECTORY));
    for group in raft::stored_groups(&*replicas)? {
        ReplicaFiles::new(replicas.clone(), group).remove_all()?;
    }
    let mut names = files.names()?;
    names.retain(|name| name == NODE || data_or_log_number(name).is_some());
    // The node record goes first, and then the newest log, so that what remains can be opened.
    names.sort_unstable();
    for name in names.iter().rev() {
        files.remove(name)?;
    }
    files.sync_names()
}
