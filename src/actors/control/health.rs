//! A node's health, combined from every kind of data. Readiness, `safe_to_stop`, status and the metrics all use it.
//!
//! Each kind answers the same questions in a [`Health`], so a new kind cannot be left out of one of them.

use std::sync::atomic::Ordering;

use futures_util::future::OptionFuture;

use super::keyspaces::mode_problem;
use super::report::Report;
use crate::actors::blobs::ClusterChunks;
use crate::actors::connection::handles::Handles;
use crate::actors::strong::{LocalGroup, LocalReport};
use crate::base::error::Reason;
use crate::base::feature::Feature;
use crate::base::mutex::lock;
use crate::base::slot::{PARTITIONS, Partition};
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::raft::survey::Survey;
use crate::cluster::reach;
use crate::cluster::view::View;
use crate::disk::Room;
use crate::jobs::backup::LastBackup;
use crate::protocol::catalog::Section;

/// A scheduled backup is a problem if it has not succeeded for so long.
const LATE_MS: u64 = 3_600_000;

/// The answers of one kind of data, or of all.
#[derive(Default)]
pub(crate) struct Health {
    /// Why the node should get no traffic.
    pub(crate) not_ready: Option<String>,
    /// Why stopping the node and losing its data could leave too few copies.
    pub(crate) not_safe_to_stop: Option<String>,
    /// The partitions, and the number of strong shards, that lack a complete copy.
    lacking: PartitionSet,
    lacking_shards: usize,
    /// Faults that need an operator.
    pub(crate) problems: Vec<String>,
}

impl Health {
    fn merge(mut self, other: Self) -> Self {
        self.problems.extend(other.problems);
        Self {
            not_ready: self.not_ready.or(other.not_ready),
            not_safe_to_stop: self.not_safe_to_stop.or(other.not_safe_to_stop),
            lacking: self.lacking.union(&other.lacking),
            lacking_shards: self.lacking_shards + other.lacking_shards,
            problems: self.problems,
        }
    }

    /// A strong shard counts as one partition.
    pub(crate) fn under_replicated(&self) -> usize {
        (usize::from(self.lacking.count()) + self.lacking_shards).min(PARTITIONS.into())
    }
}

/// A node's health, and the details that it was derived from.
pub(crate) struct HealthReport {
    pub(crate) health: Health,
    pub(crate) groups: Vec<LocalGroup>,
    pub(crate) chunks: ClusterChunks,
    pub(crate) replicas: LocalReport,
    /// The main shard, if this node has no replica of it.
    remote_main_shard: Option<Survey>,
}

impl HealthReport {
    /// `None` in `lww` mode.
    pub(crate) fn main_shard(&self, view: &View) -> Option<&Survey> {
        let local = self.groups.iter().find(|group| Some(group.id) == view.keyspaces.main_shard());
        local.map(|group| &group.survey).or(self.remote_main_shard.as_ref())
    }
}

impl Handles {
    /// Asks the other members about the strong shards and blobs that this node shares with them.
    pub(crate) async fn check_health(&self, report: &Report) -> HealthReport {
        let blobs = self.blobs();
        let (groups, chunks, replicas) = tokio::join!(self.local_groups(), blobs.cluster_chunks(), self.local_report());
        let remote = report.view.keyspaces.main_shard().filter(|id| groups.iter().all(|group| group.id != *id));
        let remote_main_shard = OptionFuture::from(remote.zip(self.groups()).map(|(id, all)| all.survey(id))).await;
        let health = self.evaluate(report, &groups, &replicas, &chunks).await;
        HealthReport { health, groups, chunks, replicas, remote_main_shard }
    }

    /// The reason why the node is not ready, and its own problems. A node that has been ready asks no other member.
    pub(crate) async fn check_readiness(&self, report: &Report) -> (Option<String>, Vec<String>) {
        let has_caught_up = self.groups().is_none_or(|groups| groups.has_caught_up());
        let groups = if has_caught_up { Vec::new() } else { self.local_groups().await };
        let health = self.evaluate(report, &groups, &self.local_report().await, &self.blobs().own_chunks()).await;
        (health.not_ready, health.problems)
    }

    async fn evaluate(
        &self,
        report: &Report,
        groups: &[LocalGroup],
        replicas: &LocalReport,
        chunks: &ClusterChunks,
    ) -> Health {
        // Shards and chunks are known only once the node has its partitions.
        let has_joined = report.not_ready().is_none();
        let mut health = self
            .key_health(report)
            .merge(self.shard_health(groups, replicas, has_joined))
            .merge(self.blob_health(chunks, has_joined))
            .merge(self.catalog_health(has_joined))
            .merge(self.path_health(report));
        health.problems.extend(self.cluster_problems().into_iter().chain(self.operator_problems()));
        health.not_ready = self.not_in_cluster().or(health.not_ready);
        if health.not_ready.is_none() {
            health.not_ready = Box::pin(self.not_usable()).await;
        }
        health
    }

    /// The faults that do not keep the node from serving: of settings, files set aside, the certificate and backups.
    fn operator_problems(&self) -> Vec<String> {
        let mut problems =
            Vec::from_iter(lock(&self.live.overrides).iter().filter_map(|it| it.problem(self.live.is_strong())));
        problems.extend(self.groups().into_iter().flat_map(|groups| groups.set_aside_folders().to_vec()));
        problems.extend(self.identity.tls.as_ref().and_then(|tls| tls.expiry_warning()));
        if let Some(backups) = &self.live.backups {
            let last = LastBackup::of(&self.catalog().load());
            let now = self.clock.wall_ms();
            let is_late = now > last.due(&backups.schedule, self.clock.started_wall_ms(), now).saturating_add(LATE_MS);
            problems.extend(match (last.error, last.running, last.attempt_node) {
                (Some(error), _, node) => Some(format!("backup: failed on `{node}`: {error}")),
                (_, Some(_), node) => is_late.then(|| format!("backup: still running on `{node}` after an hour")),
                _ => {
                    is_late.then(|| "backup: over an hour late, because it needs a majority and a ready member".into())
                }
            });
            let too_old = self.view.load().require(Feature::Settings).err();
            problems.extend(too_old.map(|error| format!("scheduled backups are waiting: {error}")));
        }
        problems
    }

    fn path_health(&self, Report { view, .. }: &Report) -> Health {
        let started_ms = self.clock.unix_ms().saturating_sub(self.clock.uptime().as_millis() as u64);
        let clocks = self.clock.with_system_clocks(|clocks| clocks.problems(view, started_ms));
        Health {
            not_ready: reach::not_ready(view, self.settings.consistency, self.clock.uptime()),
            not_safe_to_stop: reach::not_safe_to_stop(view),
            problems: [reach::problems(view, self.clock.uptime()), clocks].concat(),
            ..Health::default()
        }
    }

    fn catalog_health(&self, has_joined: bool) -> Health {
        let catalog = self.catalog();
        let view = self.view.load();
        let has_users = catalog.load().iter(Section::Users).next().is_some();
        let has_caught_up = catalog.has_caught_up(&view, has_joined && (!has_users || self.are_users_current()));
        let unreadable = |name: &String| format!("the search index {name:?} is kept, but this release cannot read it");
        let is_unconfirmed = has_users && view.is_replicated() && !catalog.has_compared();
        Health {
            not_ready: (!has_caught_up).then(|| "users and function libraries are still being copied".to_owned()),
            problems: catalog
                .disk_error()
                .map(|error| format!("disk: cannot write users and functions: {error}"))
                .into_iter()
                .chain(is_unconfirmed.then(|| "users may be out of date: no other member can be reached".to_owned()))
                .chain(catalog.indexes().load().unreadable.iter().map(unreadable))
                .collect(),
            ..Health::default()
        }
    }

    /// The keys outside strong keyspaces, jobs, routes and hooks, and the disk.
    fn key_health(&self, report: &Report) -> Health {
        let refuses_writes =
            self.disk.as_ref().is_some_and(|disk| disk.is_failed() || disk.space().room() >= Room::Full);
        let disk_error =
            report.disk.as_ref().and_then(|disk| disk.error.as_ref()).map(|error| format!("disk: {error}"));
        Health {
            not_ready: report.not_ready().or(if refuses_writes { disk_error.clone() } else { None }),
            not_safe_to_stop: report.not_safe_to_stop(),
            lacking: report.view.lacking_copies(),
            problems: disk_error.into_iter().collect(),
            ..Health::default()
        }
    }

    fn shard_health(&self, groups: &[LocalGroup], replicas: &LocalReport, has_joined: bool) -> Health {
        let problem = |group: &LocalGroup| {
            let error =
                group.survey.errors.get(&self.identity.node).filter(|it| it.reason == Reason::ReplicaDiskFailed);
            Some(group.problem(&error.map(ToString::to_string).or_else(|| group.outage())?))
        };

        let forming = self.view.load().rules.is_forming().then(|| "the strong cluster is still forming".to_owned());
        let declared = self.live.keyspaces.lock();
        Health {
            not_ready: forming
                .or(declared.missing.clone())
                .or_else(|| replicas.disk_error.as_ref().map(|error| format!("disk: {error}")))
                .or_else(|| if has_joined { self.groups()?.not_ready(groups) } else { None }),
            not_safe_to_stop: groups.iter().find_map(|group| group.not_safe_to_stop(&self.identity.node)),
            lacking_shards: groups.iter().filter(|group| group.behind().is_some()).count(),
            problems: groups
                .iter()
                .filter_map(problem)
                .chain(replicas.problems.iter().cloned())
                .chain(declared.differences.iter().cloned())
                .chain(mode_problem(self))
                .collect(),
            ..Health::default()
        }
    }

    fn blob_health(&self, chunks: &ClusterChunks, has_joined: bool) -> Health {
        let blobs = self.blobs();
        let me = &self.identity.node;
        // A chunk that goes missing later is served by its other replicas, so the node stays ready.
        let has_caught_up = &blobs.state.has_caught_up;
        has_caught_up.fetch_or(has_joined && !chunks.is_catching_up, Ordering::Relaxed);

        let mut members =
            chunks.others.iter().map(|(id, status)| (id, status.as_ref())).chain([(me, Some(&chunks.own))]);
        let not_safe_to_stop = members.find_map(|(id, status)| match status {
            Some(status) => (status.missing > 0).then(|| format!("`{id}` lacks {} blob chunks", status.missing)),
            None => Some(format!("`{id}` does not report its blob chunks")),
        });

        let lost = chunks.lost();
        let lost = lost.first().map(|first| format!("{} blobs have lost a chunk, such as {first}", lost.len()));
        let lacks_room = self.disk.as_ref().is_some_and(|disk| disk.space().room() == Room::NoUploads);
        let is_ignored = injected_bug!(ExtraBug::IgnoredChunks);

        Health {
            not_ready: (!has_caught_up.load(Ordering::Relaxed) && !is_ignored)
                .then(|| format!("{} blob chunks are still being copied", chunks.own.missing)),
            not_safe_to_stop: if is_ignored { None } else { not_safe_to_stop },
            lacking: chunks
                .statuses()
                .flat_map(|status| &status.partitions)
                .map(|p| Partition(p % PARTITIONS))
                .collect(),
            problems: lost
                .into_iter()
                .chain(lacks_room.then(|| "disk: too little space for blobs".to_owned()))
                .collect(),
            ..Health::default()
        }
    }
}
