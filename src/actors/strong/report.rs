//! Reports what only this node knows about its replicas: the state of their files, and doubts about their data.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::state::{Group, Groups, Input, LocalReport};
use crate::actors::runtime::task::join_all;
use crate::base::wall::format_time;
use crate::cluster::raft::{Doubt, SetAsideCause};
use crate::disk::{self, Status, set_aside};
use crate::protocol::keyspace::GroupId;

const LIST_EVERY: Duration = Duration::from_secs(1);

impl LocalReport {
    fn merge(mut self, other: Self) -> Self {
        self.problems.extend(other.problems);
        Self {
            unsynced_bytes: self.unsynced_bytes + other.unsynced_bytes,
            lag_ms: self.lag_ms.max(other.lag_ms),
            bytes: self.bytes + other.bytes,
            disk_error: self.disk_error.or(other.disk_error),
            problems: self.problems,
            differing: self.differing + other.differing,
        }
    }
}

impl Groups {
    /// Omits replicas that do not answer in time.
    pub(crate) async fn local_report(&self) -> LocalReport {
        self.collect(self.hosted(), Input::Report).await.into_iter().fold(LocalReport::default(), LocalReport::merge)
    }

    /// Returns false also if a replica cannot tell.
    pub(crate) async fn have_stored_nothing(&self) -> bool {
        let is_unused = |group| self.with(group, |group| !group.machine.has_stored_write());
        let answers = join_all(self.hosted().into_iter().map(is_unused)).await;
        answers.iter().all(|answer| *answer == Some(true))
    }

    /// Adds the Raft files to the status of the node's own log.
    pub(crate) fn add_to_disk_status(&self, status: &mut Status, report: LocalReport) {
        status.unsynced_bytes += report.unsynced_bytes;
        status.lag_ms = status.lag_ms.max(report.lag_ms);
        status.bytes += report.bytes;
        status.syncs += self.running.syncs.load(Ordering::Relaxed);
        status.errors += self.running.disk_errors.load(Ordering::Relaxed);
        status.error = status.error.take().or(report.disk_error);
    }

    /// A line for each folder in `set-aside/`.
    pub(crate) fn set_aside_folders(&self) -> Arc<Vec<String>> {
        self.running.set_aside.load_full()
    }

    /// Keeps [`Self::set_aside_folders`] current, so that a status request never waits for the disk.
    pub(super) async fn follow_set_aside_folders(self: Arc<Self>) {
        while let Some(data_dir) = self.data_dir.clone() {
            if let Ok(folders) = self.blocking(move || set_aside::list(&data_dir)).await {
                let describe = |(path, reason): (std::path::PathBuf, String)| {
                    let advice = "save it with `trellis-cli disk backup` before you remove it";
                    format!("set aside: {} holds {reason}; {advice}", path.display())
                };
                self.running.set_aside.store(Arc::new(folders.into_iter().map(describe).collect()));
            }
            sleep(LIST_EVERY).await;
        }
    }

    /// Names a group for the operator.
    pub(super) fn shard_name(&self, id: GroupId) -> String {
        match self.view.load().keyspaces.get(id.keyspace) {
            Some(rule) => format!("shard {} of keyspace `{}`", id.shard, rule.name),
            None => format!("Raft group {id}"),
        }
    }
}

impl Group {
    pub(super) fn local_report(&self) -> LocalReport {
        let now = self.groups.clock.monotonic();
        let (snapshot, logs) = self.files.sizes();
        let lag = self.writing.unsynced_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        let problems = [self.doubt_problem(), self.refusal_problem(), self.difference_problem(), self.space_problem()];
        let with_name = |problem| format!("{}: {problem}", self.groups.shard_name(self.id));

        LocalReport {
            unsynced_bytes: self.files.unsynced_bytes(),
            lag_ms: lag.as_millis() as u64,
            bytes: snapshot + logs,
            disk_error: if self.is_disk_hung(now) { Some(disk::HUNG.to_owned()) } else { None },
            problems: problems.into_iter().flatten().map(with_name).collect(),
            differing: self.replica.difference().is_some().into(),
        }
    }

    fn doubt_problem(&self) -> Option<String> {
        let cause = match self.replica.doubt()? {
            Doubt::Outdated(node) => format!("this node's disk is older than that of `{node}`"),
            Doubt::Repaired => "this replica has been repaired".to_owned(),
            Doubt::Differs => return None,
        };
        Some(format!("{cause}, so it votes only after it has copied a leader, or after `keyspace recover`"))
    }

    fn refusal_problem(&self) -> Option<String> {
        let leader = self.replica.refused_leader()?;
        Some(format!("`{leader}` leads with outdated voters and lacks committed writes; this replica keeps its data"))
    }

    fn difference_problem(&self) -> Option<String> {
        let (comparison, nodes) = self.replica.difference()?;
        let nodes = Vec::from_iter(nodes.iter().map(|node| format!("`{node}`"))).join(", ");
        let outcome = if comparison.has_majority {
            format!("the data of {nodes} is set aside and copied again")
        } else {
            format!("no majority agrees among {nodes}, so none is changed")
        };
        Some(format!("the replicas differ at log entry {}; {outcome}", comparison.index))
    }

    fn space_problem(&self) -> Option<String> {
        self.snapshots.transfers.lacked_room_at.map(|_| {
            "this replica has stopped, because the disk has no room for both its own data and the leader's".to_owned()
        })
    }

    /// Says what the replica's files hold, for their folder in `set-aside/`.
    pub(super) fn describe_files(&self, cause: SetAsideCause) -> String {
        let cause = match cause {
            SetAsideCause::Contradicted => "the leader lacked writes that this replica had committed",
            SetAsideCause::Outdated => "the disk was older than those of the other voters",
            SetAsideCause::Differs => "its data differed from that of the other replicas",
            SetAsideCause::Superseded => "the shard was recovered from another replica",
        };

        let keys: usize = self.machine.key_counts().databases.iter().map(|count| count.keys).sum();
        let time = format_time(self.groups.clock.wall_ms());
        format!("{keys} keys of {} as of {time}, because {cause}", self.groups.shard_name(self.id))
    }
}
