//! One attempt at a job: claims it, delivers it while renewing the lease, and stores the result.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;

use super::Shared;
use super::delivery::{Delivery, Response};
use super::records::Records;
use crate::actors::runtime::task::spawn;
use crate::base::limits::CLOCK_AHEAD_MAX;
use crate::jobs::hook;
use crate::jobs::job::{self, AttemptResult, Job, LEASE_MS, Next};
use crate::jobs::op::SystemOp;
use crate::jobs::route::Route;
use crate::protocol::record::decode;
use crate::storage::jobs::DueJob;

/// How long to wait for a route's current record before using the cached one.
const ROUTE_WAIT: Duration = Duration::from_millis(300);
/// How long a job is skipped after a failed claim, while the local copy catches up.
const CLAIM_PAUSE: Duration = Duration::from_millis(200);
const RENEW_EVERY: Duration = Duration::from_millis(LEASE_MS / 3);
/// The HTTP status by which a receiver asks for no further attempt.
const GONE: u16 = 410;

/// The route of an attempt.
#[derive(Clone)]
enum Lookup {
    Found(Arc<Route>),
    Deleted,
    Unavailable,
}

/// Starts an attempt for each job. Their slots must be reserved.
pub(super) async fn start_all(shared: Rc<Shared>, route_id: String, jobs: Vec<DueJob>) {
    let route = read_route(&shared, &route_id).await;
    for DueJob { key, .. } in jobs {
        let token = shared.rng.borrow_mut().random();
        spawn(Attempt { shared: shared.clone(), key, token, route_id: route_id.clone(), route: route.clone() }.run());
    }
}

/// Reads the route for each batch, so that a change applies at once on every node.
async fn read_route(shared: &Shared, id: &str) -> Lookup {
    let cached = shared.slots.borrow_mut().cached_route(id).clone();
    let wait =
        if cached.is_some() { shared.handles.clock.allow(ROUTE_WAIT, 3) } else { Duration::from_millis(LEASE_MS) };
    let Ok(Ok(route)) = tokio::time::timeout(wait, Records(&shared.handles).route(id)).await else {
        return cached.map_or(Lookup::Unavailable, Lookup::Found);
    };
    let route = route.map(Arc::new);
    shared.slots.borrow_mut().cached_route(id).clone_from(&route);
    route.map_or(Lookup::Deleted, Lookup::Found)
}

struct Attempt {
    shared: Rc<Shared>,
    key: Bytes,
    token: u64,
    route_id: String,
    route: Lookup,
}

impl Attempt {
    async fn run(self) {
        let slots = &self.shared.slots;
        let clock = self.shared.handles.clock;
        if let Some(job) = self.claim().await {
            slots.borrow_mut().end_claim(&self.key);
            let started = clock.monotonic();
            let response = tokio::select! {
                biased;
                response = self.deliver(&job) => response,
                never = self.renew_lease() => never,
            };
            self.end_attempt();
            self.finish(&job, response, clock.monotonic() - started).await;
        } else {
            self.end_attempt();
            tokio::time::sleep(CLAIM_PAUSE).await;
            slots.borrow_mut().end_claim(&self.key);
        }
        slots.borrow_mut().end_job();
    }

    fn end_attempt(&self) {
        if self.shared.slots.borrow_mut().end_attempt(&self.route_id) {
            self.shared.slot_freed.notify_one();
        }
    }

    async fn claim(&self) -> Option<Job> {
        if matches!(self.route, Lookup::Unavailable) {
            tokio::time::sleep(CLAIM_PAUSE).await;
            return None;
        }
        // A claim leases the key, and repair skips leased keys. Repeated claims would keep the copies different forever.
        let was_refused = self.shared.refused.borrow().contains(&self.key);
        if was_refused && !self.is_due_at_quorum().await {
            return None;
        }
        let claim = SystemOp::Claim { token: self.token, route: self.route_id.clone() };
        let Some(record) = self.shared.writer.execute(&self.key, &claim).await?.record else {
            self.shared.refused.borrow_mut().insert(self.key.clone());
            return None;
        };
        self.shared.refused.borrow_mut().remove(&self.key);
        let job: Job = decode(&record)?;
        // After a pause of this process, the job may have been claimed by another node and then cancelled.
        (self.shared.handles.clock.wall_ms() + (CLOCK_AHEAD_MAX.as_millis() as u64) < job.due_ms).then_some(job)
    }

    async fn is_due_at_quorum(&self) -> bool {
        let reply = self.shared.writer.execute(&self.key, &SystemOp::Get).await;
        let job = reply.and_then(|reply| decode::<Job>(&reply.record?));
        job.is_some_and(|job| job.route == self.route_id && job.due_ms <= self.shared.handles.clock.wall_ms())
    }

    async fn renew_lease(&self) -> ! {
        loop {
            tokio::time::sleep(RENEW_EVERY).await;
            self.shared.writer.execute(&self.key, &SystemOp::Renew { token: self.token }).await;
        }
    }

    async fn deliver(&self, job: &Job) -> Response {
        let Lookup::Found(route) = &self.route else { return Response::failed("the route does not exist") };
        let (collection, job_id) = job::split_key(&self.key).unwrap_or_default();

        let now = self.shared.handles.clock.wall_ms();
        if job.history.iter().filter(|attempt| attempt.trigger_ms == job.trigger_ms).count() == 1 {
            let created_ms = self.shared.handles.clock.wall_offset().to_wall(job.created.unix_ms());
            let late_ms = now.saturating_sub(job.trigger_ms.max(created_ms));
            self.shared.handles.live.jobs.lateness_seconds.observe(Duration::from_millis(late_ms).as_secs_f64());
        }

        let id = job.delivery_id(&self.key);
        let delivery = Delivery {
            id: &id,
            collection,
            job_id,
            trigger_ms: job.trigger_ms,
            attempt: job.failures + 1,
            payload: &job.payload,
            now,
        };

        let timeout_ms = route.policy.timeout_ms;
        let response = tokio::time::timeout(
            Duration::from_millis(timeout_ms),
            self.shared.transport.send(&route.target, delivery),
        );
        response.await.unwrap_or_else(|_| Response::failed(format!("timed out after {timeout_ms} ms")))
    }

    /// Stores the result. If that fails, the lease expires and the attempt is repeated.
    async fn finish(&self, job: &Job, response: Response, duration: Duration) {
        let writer = &self.shared.writer;
        let metrics = &self.shared.handles.live.jobs;
        let policy = if let Lookup::Found(route) = &self.route { route.policy } else { Default::default() };
        let (collection, id) = job::split_key(&self.key).unwrap_or_default();
        let Response { status, error, retry_after_ms } = response;

        let next = if let Some(error) = &error {
            metrics.failed.inc();
            let delay_ms = policy.retry_delay_ms(job.failures + 1, retry_after_ms, self.token);
            let delay_ms = delay_ms.filter(|_| status != Some(GONE));
            if delay_ms.is_none() {
                metrics.exhausted.inc();
                tracing::warn!(collection, id, route = self.route_id, error, "job failed its last attempt");
            }
            delay_ms.map_or(Next::End { keep_ms: policy.keep_dead_ms }, |delay_ms| Next::Retry { delay_ms })
        } else {
            metrics.delivered.inc();
            if let Some((key, version)) = &job.transient
                && writer.execute(key, &SystemOp::DeleteTransient(*version)).await.is_none()
            {
                return;
            }
            Next::End { keep_ms: if collection == hook::COLLECTION { 0 } else { policy.keep_done_ms } }
        };

        let result = AttemptResult { duration_ms: duration.as_millis() as u64, status, error };
        writer.execute(&self.key, &SystemOp::Finish { token: self.token, result, next }).await;
    }
}
