//! The store actor's messages for the scheduler, and the reporting of expired keys.

use std::collections::BTreeSet;
use std::sync::Arc;

use actix::prelude::*;
use tokio::sync::Notify;

use super::shards::{Gone, Local};
use super::{Outbound, StoreActor};
use crate::base::hlc::UnixMs;
use crate::base::level::Level;
use crate::base::slot::Partition;
use crate::cluster::view::View;
use crate::jobs::list::{Position, Query};
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::Role;
use crate::storage::jobs::finished::Policies;
use crate::storage::jobs::{DueJob, DuePolicy, JobStats};

/// Wakes the scheduler once, for a job that is due before the given time.
pub(super) struct Alarm(UnixMs, Arc<Notify>);

/// Selects due jobs, as `Store::due_jobs` does, and sets the alarm.
pub(crate) struct PollJobs<P>(pub(crate) Arc<P>, pub(crate) Arc<Notify>);

impl<P> Message for PollJobs<P> {
    type Result = (Vec<(String, Vec<DueJob>)>, UnixMs);
}

#[derive(Message)]
#[rtype(result = "BTreeSet<Position>")]
struct ListJobs(Query);

#[derive(Message)]
#[rtype(result = "JobStats")]
struct CountJobs;

/// Counts the jobs of one collection, or of all, by state.
#[derive(Message)]
#[rtype(result = "[u64; 4]")]
struct CountStates(Option<String>);

/// Asks for the routes that have finished jobs.
#[derive(Message)]
#[rtype(result = "BTreeSet<String>")]
pub(crate) struct FinishedRoutes;

/// See `Store::apply_retention`.
#[derive(Message)]
#[rtype(result = "bool")]
pub(crate) struct ApplyRetention(pub(crate) Arc<Policies>);

/// This node's current part in a partition.
pub(crate) fn role(view: &View, partition: Partition) -> Role {
    let route = view.route(partition);
    let has_quorum = || {
        let required = route.required(Level::Quorum);
        required.sets.iter().all(|(set, needed)| set.iter().filter(|peer| view.is_alive(**peer)).count() >= *needed)
    };
    if !route.replicas().any(|peer| peer == view.me) {
        Role::None
    } else if !route.holders.contains(&view.me) || view.standby.yields(view.me, route) || !has_quorum() {
        Role::Behind
    } else if route.serving.first() == Some(&view.me) {
        Role::Coordinator
    } else {
        Role::Replica
    }
}

impl StoreActor {
    /// Follows up on writes: reports expired keys and new chunk records, makes room, and wakes waiting tasks.
    #[inline]
    pub(super) fn update_jobs(&mut self, now: UnixMs) {
        if self.core.has_expiries(now) {
            self.report_expiries(now);
        }
        self.core.drop_jobs_for_room();
        self.announce_chunks();
        self.wake_watchers();
        self.wake_blocked(now);
        let due = self.core.system.take_new_due();
        if let Some(Alarm(_, wake)) = self.scheduler_alarm.take_if(|Alarm(before, _)| due < *before) {
            wake.notify_one();
        }
    }

    /// Tells the chunk store which chunks it should have.
    #[inline]
    pub(super) fn announce_chunks(&mut self) {
        for (hash, written_ms) in self.core.system.take_new_chunks() {
            self.chunks.iter().for_each(|chunks| chunks.expect(hash, written_ms));
        }
    }

    fn report_expiries(&mut self, now: UnixMs) {
        let (view, mut out) = (self.view.load(), Outbound::default());
        self.core.watch_expiries(|key| view.route(Partition::of(key)).serving.first() == Some(&view.me));
        self.core.report_expiries(|p| role(&view, p), now, &mut |key, job| out.side_effect(0, key, job));
        self.replicate(out, Level::One, ReplyBuf::default());
    }
}

impl<P: DuePolicy + 'static> Handler<PollJobs<P>> for StoreActor {
    type Result = MessageResult<PollJobs<P>>;

    fn handle(&mut self, PollJobs(policy, wake): PollJobs<P>, _: &mut Self::Context) -> Self::Result {
        let (jobs, next) = self.core.due_jobs(&*policy, self.clock.unix_ms());
        self.scheduler_alarm = Some(Alarm(next, wake));
        MessageResult((jobs, next))
    }
}

handlers!(
    fn handle(self: &mut StoreActor, ListJobs(query): ListJobs) -> MessageResult<ListJobs> {
        MessageResult(self.core.list_jobs(&query))
    }

    fn handle(self: &mut StoreActor, _: FinishedRoutes) -> MessageResult<FinishedRoutes> {
        MessageResult(self.core.routes_with_finished_jobs())
    }

    fn handle(self: &mut StoreActor, ApplyRetention(policies): ApplyRetention) -> bool {
        self.core.apply_retention(&policies, self.clock.unix_ms())
    }

    fn handle(self: &mut StoreActor, _: CountJobs) -> MessageResult<CountJobs> {
        let view = self.view.load();
        MessageResult(self.core.job_stats(|p| view.route(p).serving.first() == Some(&view.me), self.clock.unix_ms()))
    }

    fn handle(self: &mut StoreActor, CountStates(collection): CountStates) -> MessageResult<CountStates> {
        let view = self.view.load();
        MessageResult(self.core.count_jobs(|p| view.route(p).serving.first() == Some(&view.me), collection))
    }
);

impl Local {
    /// One page of the jobs or routes on this node.
    pub(crate) async fn list_jobs(&self, query: &Query) -> Result<Vec<Position>, Gone> {
        let all: BTreeSet<Position> = self.ask_all(|| ListJobs(query.clone())).await?.into_iter().flatten().collect();
        Ok(all.into_iter().take(query.limit).collect())
    }

    /// Counts the jobs that this node coordinates, so that the sum over all nodes counts each job once.
    pub(crate) async fn job_stats(&self) -> Result<JobStats, Gone> {
        Ok(self.ask_all(|| CountJobs).await?.into_iter().fold(JobStats::default(), JobStats::merged))
    }

    /// Like [`Self::job_stats`], but only by state, and optionally for one collection.
    pub(crate) async fn count_jobs(&self, collection: Option<&str>) -> Result<[u64; 4], Gone> {
        let stores = self.ask_all(|| CountStates(collection.map(str::to_owned))).await?;
        Ok(std::array::from_fn(|state| stores.iter().map(|counts| counts[state]).sum()))
    }
}
