//! Describes what a directory holds, and what it lacks.

use std::io;

use bytes::Bytes;

use super::StoredData;
use crate::base::slot::{PARTITIONS, Partition};
use crate::base::system_key::is_system;
use crate::disk::small_files::SmallFiles;
use crate::protocol::keyspace::Mode;

impl StoredData {
    /// Labels and their values. The counts include the log entries beyond the commit index.
    ///
    /// # Errors
    /// One of those entries is unreadable.
    pub fn summary(&mut self) -> io::Result<Vec<(&'static str, String)>> {
        let is_user_key = |key: &&Bytes| !is_system(key);
        let mut keys: usize =
            Partition::all().map(|it| self.leaderless_keys(it).iter().filter(is_user_key).count()).sum();
        let context = &self.context;
        let directory = &self.leaderless.directory;
        let mut newest_ms = self.leaderless.newest_write_ms;
        let mut groups = Vec::new();

        for replica in &mut self.replicas {
            let title = replica.title(context);
            let commit = replica.log.applied.index;
            let last = replica.last_index;
            replica.apply_whole_log()?;

            let store = &replica.machine.store;
            let members = &replica.log.applied.members;
            if replica.is_backed_up(context) {
                keys += store.len();
                newest_ms = newest_ms.max(store.next_stamp(0).unix_ms());
            }

            let voters = Vec::from_iter(members.voters.iter().filter_map(|id| Some(members.nodes.get(id)?.as_str())));
            let keys = store.len();
            let term = replica.log.state.term;
            let voters = voters.join(" ");
            let text =
                format!("{title}: {keys} keys, term {term}, last entry {last}, committed {commit}, voters {voters}");
            groups.push(("raft", text));
        }

        let mut lines = Vec::new();
        if let Some(node) = &directory.node {
            let mode = if context.keyspaces.mode() == Mode::Strong { "strong" } else { "lww" };
            lines.extend([("cluster", node.cluster.clone()), ("node", node.id.clone()), ("mode", mode.to_owned())]);
            lines.push(("members", context.membership.present().count().to_string()));
            lines.push(("format", directory.format.to_string()));
        }
        lines.push(("keys", keys.to_string()));
        lines.push(("newest write", if newest_ms == 0 { "none".to_owned() } else { context.time(newest_ms) }));
        lines.extend(groups);
        Ok(lines)
    }

    /// The live keys and records of a partition, without the copies that a conversion to a Raft group has left.
    pub(super) fn leaderless_keys(&self, partition: Partition) -> Vec<Bytes> {
        let context = &self.context;
        let keyspaces = &self.context.keyspaces;
        let has_group = |key: &[u8]| self.replicas.iter().any(|replica| Some(replica.group) == keyspaces.group_of(key));
        let mut keys = self.leaderless.image.live_keys(partition, context.now);
        keys.retain(|key| !keyspaces.is_strong(key) || context.is_set_aside && !has_group(key));
        keys
    }

    /// The reasons why a backup of the directory is not one of the whole cluster.
    pub fn omissions(&self) -> Vec<String> {
        let context = &self.context;
        let directory = &self.leaderless.directory;
        let mut lines = Vec::new();

        let records = match context.keyspaces.has_leaderless_keys() {
            true => "leaderless keys, jobs, routes, hooks and blobs",
            false => "jobs, routes, hooks and blobs",
        };
        let held = context.me().map_or(0, |me| me.held.partitions.count());
        if directory.node.is_none() {
            let lost = "keyspace definitions and history are missing, and keyspaces become ordinary keys";
            lines.push(format!("without the file `node`, {lost}"));
        } else if context.is_set_aside && directory.parts.is_empty() {
            lines.push(format!("the folder holds none of the cluster's {records}"));
        } else if held < PARTITIONS && context.others().next().is_some() {
            lines.push(format!("the directory holds only part of the {records}: {held} of {PARTITIONS} partitions"));
        }

        for rule in context.keyspaces.active() {
            let held = rule.groups().filter(|group| self.replicas.iter().any(|it| it.group == *group)).count();
            if held < usize::from(rule.shards) {
                lines.push(format!("the directory holds {held} of {} shards of keyspace `{}`", rule.shards, rule.name));
            }
        }

        if let keys @ 1.. = self.leaderless.lost_keys {
            lines.push(format!("the values of {keys} keys are missing from the files"));
        }
        for replica in &self.replicas {
            let title = replica.title(context);
            if !replica.is_backed_up(context) {
                lines.push(format!("{title} is dropped or not active yet, so its keys are left out"));
            } else if replica.complete_at > Some(replica.last_index) {
                lines.push(format!(
                    "the log of {title} ends too early for its snapshot, so transactions may not be whole"
                ));
            }
        }
        lines
    }

    /// What else the operator should know about the files.
    pub fn notes(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let directory = &self.leaderless.directory;
        if let Ok(Some(address)) = SmallFiles::new(&self.context.path).read_copied() {
            lines.push(format!("a node refuses this directory, because it is a copy of the one in use at {address}"));
        }
        let logs = directory.logs().iter().filter(|log| !log.is_whole && directory.damage.log.is_none());
        let raft_logs = self.replicas.iter().filter_map(|replica| replica.torn.as_ref());
        let log_ends = logs.map(|log| (&log.name, log.length)).chain(raft_logs.map(|end| (&end.file, end.at)));
        for (file, at) in log_ends {
            lines.push(format!(
                "{file} ends at byte {at} with an incomplete write, as after a crash; a node removes it"
            ));
        }
        let repaired = self.replicas.iter().filter(|it| it.was_repaired && !it.is_sole_voter(&self.context));
        for replica in repaired {
            lines.push(format!("{} was repaired, and has not copied its leader since", replica.title(&self.context)));
        }
        lines
    }
}
