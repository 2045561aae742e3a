//! Says what a repair would lose, sets the damaged files aside, and replaces them with what is intact.
//!
//! A log ends at its damage. A snapshot has no prefix that is a state of the data. If other nodes have that data, the
//! node therefore starts without it and copies theirs. Otherwise it keeps the intact pages and the log.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::replica::StoredReplica;
use super::{Context, StoredData};
use crate::actors::strong::loading::replace_files;
use crate::cluster::partition_set::PartitionSet;
use crate::disk::raft::{self, Marker};
use crate::disk::small_files::{CATALOG, JOINING, WALL_TIME};
use crate::disk::{COLD, NODE, set_aside, subdirectory};
use crate::protocol::journal::NodeRecord;
use crate::protocol::native::encode_payload;

const NO_NODE: &str = "the file `node` cannot be repaired; `trellis-cli disk backup` saves the keys without it";
const TORN: &str = "the snapshot already has parts of lost writes, so some transactions will not be whole";
const MAYBE_TORN: &str = "if the damage is near the start of the log, some transactions may not be whole";
const SALVAGE: &str = "if they cannot, run `disk repair` and `disk backup` on a copy of the folder that is set aside";

fn lost_pages(bytes: usize) -> String {
    format!(
        "the keys in {bytes} damaged bytes of the snapshot, and any after a truncation, are lost unless the log has \
         their whole values; the other keys are kept, so some transactions may not be whole"
    )
}

impl StoredReplica {
    /// Returns true if the node must copy the group as a new replica.
    fn starts_empty(&self, context: &Context) -> bool {
        let is_usable = self.snapshot_damage.is_none() && self.log.state.replica != 0;
        !(is_usable || self.is_sole_voter(context) || context.is_set_aside)
    }

    fn losses(&self, context: &Context) -> Vec<String> {
        if self.starts_empty(context) {
            return vec![format!("this node loses its whole replica, and the other voters must supply it; {SALVAGE}")];
        }

        let mut lines = Vec::from_iter(self.snapshot_damage.as_ref().map(|_| lost_pages(self.lost_snapshot_bytes)));
        if self.log_damage.is_some() {
            let kept = self.last_index;
            let lost = self.last_written_index.saturating_sub(self.last_index);
            let count = if lost > 0 { format!(" (at least {lost} entries)") } else { String::new() };
            let keys = self.machine.store.len();
            let written_ms = self.machine.store.next_stamp(0).unix_ms();
            let time = if written_ms > 0 { format!(", as of {}", context.time(written_ms)) } else { String::new() };
            lines.push(format!("the log entries after {kept} are lost{count}; about {keys} keys are kept{time}"));
            match self.complete_at {
                Some(index) if index > kept => lines.push(TORN.into()),
                None if self.log_damage.iter().any(|it| it.file.ends_with(&self.names[1])) => {
                    lines.push(MAYBE_TORN.into())
                }
                Some(_) | None => {}
            }
        }

        if !self.is_sole_voter(context) && !context.is_set_aside {
            lines.push("the replica votes again once it has copied the leader, or after `keyspace recover`".into());
        }
        lines
    }

    fn repair(&mut self, context: &Context) -> io::Result<()> {
        if self.starts_empty(context) {
            return self.files.remove_all();
        }
        self.files.add_marker(Marker::Repaired)?;
        subdirectory(context.path.join(raft::DIRECTORY)).sync_names()?;
        replace_files(&mut self.files, &self.log, &mut self.machine)?;
        self.files.remove_obsolete()
    }
}

impl StoredData {
    /// Returns true if the node must copy its partitions again. With an incomplete snapshot, it would claim to have
    /// keys that it lacks, and the other replicas could take them for deleted.
    fn leaderless_starts_empty(&self) -> bool {
        let context = &self.context;
        let theirs = context.others().fold(PartitionSet::default(), |all, member| all.union(&member.held.partitions));
        let has_copies =
            !theirs.is_empty() && context.me().is_some_and(|me| me.held.partitions.difference(&theirs).is_empty());
        self.leaderless.directory.damage.snapshot.is_some() && has_copies && !context.is_set_aside
    }

    fn leaderless_losses(&self) -> Vec<String> {
        if self.leaderless_starts_empty() {
            return vec![format!("this node loses its copy, and the other members must supply the data; {SALVAGE}")];
        }

        let leaderless = &self.leaderless;
        let directory = &self.leaderless.directory;
        let mut lines =
            Vec::from_iter(directory.damage.snapshot.as_ref().map(|_| lost_pages(leaderless.lost_snapshot_bytes)));
        if directory.damage.log.is_some() {
            let logs_ms = directory.logs().iter().map(|log| log.last_ms).max().unwrap_or(0);
            lines.push(match directory.last_ms {
                0 => "all writes in the logs are lost".into(),
                _ if logs_ms == 0 => "all writes after the snapshot are lost".into(),
                _ => format!("the writes after {} are lost", self.context.time(logs_ms)),
            });
            if directory.last_ms > logs_ms {
                lines.push("the snapshot may have parts of those writes, so some transactions may not be whole".into());
            }
        }

        if leaderless.lost_keys > 0 || leaderless.cold_damage.is_some() {
            lines.push(format!("the values of {} keys cannot be read, and are lost", leaderless.lost_keys));
        }
        if !lines.is_empty() && !self.context.is_set_aside && self.context.others().next().is_some() {
            lines.push("other members supply the lost data if they have it".into());
        }
        lines
    }

    /// What [`Self::repair`] would lose.
    ///
    /// # Errors
    /// This user cannot repair the directory, or nobody can.
    pub fn losses(&self) -> io::Result<Vec<String>> {
        let context = &self.context;
        let path = &self.context.path;
        self.leaderless.directory.node.as_ref().ok_or_else(|| io::Error::other(NO_NODE))?;
        let owner = fs::metadata(path.join(NODE))?.uid();
        if tempfile::tempfile_in(path)?.metadata()?.uid() != owner {
            return Err(io::Error::other(format!(
                "run this as user {owner}, or the node could not read the new files"
            )));
        }

        let title = if context.keyspaces.has_leaderless_keys() { "leaderless keys and jobs" } else { "jobs and blobs" };
        let mut lines = Vec::from_iter(self.leaderless_losses().iter().map(|loss| format!("{title}: {loss}")));
        for replica in self.replicas.iter().filter(|replica| replica.damage().next().is_some()) {
            lines.extend(replica.losses(context).iter().map(|loss| format!("{}: {loss}", replica.title(context))));
        }

        for damage in &self.dispensable {
            let loss = match Path::new(&damage.file).file_name().and_then(|name| name.to_str()) {
                Some(CATALOG) => "users, functions, indexes and settings are lost, unless the log or a member has them",
                Some(JOINING) => "the addresses of the cluster that the node was about to join are lost",
                Some(WALL_TIME) => "a correction of the clocks is lost, which may shift expiry times",
                _ => "the blobs with this chunk are lost, unless another member has it",
            };
            lines.push(format!("{}: {loss}", damage.file));
        }
        Ok(lines)
    }

    /// Repairs the directory, and returns the folder that has the original files. Call [`Self::losses`] first, and not
    /// [`Self::summary`], which applies uncommitted entries.
    ///
    /// # Errors
    /// An I/O error. The repair can be repeated.
    pub fn repair(mut self) -> io::Result<PathBuf> {
        let path = self.context.path.clone();
        let time = self.context.time(self.context.now);

        self.replicas.retain(|replica| replica.damage().next().is_some());
        let mut files = Vec::from_iter(self.dispensable.iter().map(|damage| PathBuf::from(&damage.file)));
        files.extend(self.replicas.iter().flat_map(|it| &it.names).map(|name| Path::new(raft::DIRECTORY).join(name)));
        let is_leaderless_damaged = self.leaderless.damage().next().is_some();
        if is_leaderless_damaged {
            files.extend(self.leaderless.directory.data_files()?.into_iter().map(PathBuf::from));
        }
        files.retain(|file| path.join(file).exists());

        let name = format!("repair-{}-{:04x}", time.replace(['-', ':'], ""), rand::random::<u16>());
        let reason = format!("the damaged files that `trellis-cli disk repair` replaced at {time}");
        let folder = set_aside::keep(&path, &name, &files, &reason)?;

        if is_leaderless_damaged {
            self.repair_leaderless(&folder)?;
        }
        for replica in &mut self.replicas {
            replica.repair(&self.context)?;
        }
        for file in self.dispensable.iter().map(|damage| path.join(&damage.file)) {
            fs::remove_file(&file)?;
            file.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())?;
        }
        Ok(folder)
    }

    fn repair_leaderless(&self, folder: &Path) -> io::Result<()> {
        let path = &self.context.path;
        let leaderless = &self.leaderless;
        let directory = &self.leaderless.directory;
        let node = directory.node.as_ref().ok_or_else(|| io::Error::other(NO_NODE))?;
        let set_cold_aside = || match path.join(COLD).exists() {
            true => fs::rename(path.join(COLD), folder.join(COLD)).and_then(|()| File::open(folder)?.sync_all()),
            false => Ok(()),
        };

        if let Some(me) = self.context.me().filter(|_| self.leaderless_starts_empty()) {
            let mut membership = self.context.membership.clone();
            let none = PartitionSet::default();
            membership
                .set_held(&me.id, me.held.incarnation, none, me.held.founding, &none)
                .map_err(io::Error::other)?;
            set_cold_aside()?;
            return directory.clear(&NodeRecord { membership: encode_payload(&membership), ..node.clone() });
        }

        if let Some(cold) = leaderless.cold.as_ref().filter(|_| leaderless.cold_damage.is_some()) {
            set_cold_aside()?;
            cold.rebuild(path, &leaderless.offloaded)?;
        }
        if let Some(damage) = &directory.damage.snapshot {
            directory.rewrite_snapshot(&damage.file)?;
        }
        if directory.damage.log.is_some() { directory.cut_logs(node) } else { Ok(()) }
    }
}
