//! The scheduler actor, one per node. It polls the stores for due jobs and starts an attempt for each.
//!
//! It keeps no durable state. Jobs are replicated records, and the rules are in `jobs::job`, `storage::jobs`
//! and `slots`. It also runs the removal of expired hash fields.

mod attempt;
mod backup;
pub(crate) mod delivery;
mod field_expiry;
mod outbox;
pub(crate) mod records;
mod retention;
mod slots;
mod writer;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::Notify;

use self::delivery::Transport;
use self::slots::Slots;
use self::writer::Writer;
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::task::spawn;
use crate::actors::runtime::wait::wait_until;
use crate::actors::store::jobs::role;
use crate::actors::store::shards::Gone;
use crate::base::hlc::UnixMs;
use crate::base::slot::Partition;
use crate::storage::jobs::{DueJob, DuePolicy};

/// Bounds of the pause between polls. A new job or a freed slot ends the pause early. The maximum bounds the
/// reaction to a change of the cluster view.
const PAUSE_MIN: Duration = Duration::from_millis(8);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Interval at which unused routes and refused claims are forgotten.
const PRUNE_EVERY: Duration = Duration::from_secs(60);

/// Stops claiming jobs. Completes when the attempts in progress have ended.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Drain;

/// State shared by the polling loop and all attempts.
struct Shared {
    handles: Handles,
    transport: Box<dyn Transport>,
    writer: Writer,
    slots: RefCell<Slots>,
    rng: RefCell<SmallRng>,
    /// Jobs that were due in the local copy, and whose last claim was refused.
    refused: RefCell<BTreeSet<Bytes>>,
    /// Notified when a route that was at its limit can start more attempts.
    slot_freed: Notify,
}

pub(crate) struct Scheduler {
    shared: Rc<Shared>,
    polling: SpawnHandle,
}

impl Scheduler {
    /// `seed` must differ between nodes and between restarts.
    pub(crate) fn new(handles: Handles, transport: Box<dyn Transport>, seed: u64) -> Self {
        let writer = Writer::start(handles.clone());
        let rng = RefCell::new(SmallRng::seed_from_u64(seed));
        let slots = RefCell::new(Slots::new(handles.live.deliveries_max));
        let shared =
            Shared { handles, transport, writer, slots, rng, refused: RefCell::default(), slot_freed: Notify::new() };
        Self { shared: Rc::new(shared), polling: SpawnHandle::default() }
    }
}

impl Actor for Scheduler {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let handles = || self.shared.handles.clone();
        let loops = futures_util::future::join4(
            poll(self.shared.clone()),
            field_expiry::run(handles()),
            outbox::run(handles()),
            retention::run(handles()),
        );
        self.polling = ctx.spawn(loops.into_actor(self).map(|_, _, _| ()));
        ctx.run_interval(PRUNE_EVERY, |scheduler, _| {
            scheduler.shared.slots.borrow_mut().prune();
            scheduler.shared.refused.take();
        });
    }
}

handlers!(
    fn handle(self: &mut Scheduler, _: Drain, ctx: &mut Context<Self>) -> ResponseFuture<()> {
        ctx.cancel_future(self.polling);
        let shared = self.shared.clone();
        Box::pin(async move { wait_until(PAUSE_MIN, &|| shared.slots.borrow().is_idle()).await })
    }
);

/// Polls the stores until they stop.
async fn poll(shared: Rc<Shared>) -> Result<(), Gone> {
    let handles = &shared.handles;
    let new_job = Arc::new(Notify::new());
    let mut roles_of = None;
    loop {
        let view = handles.view.load_full();
        // Roles change without a new view only during standby.
        let is_standby = view.standby.current().is_some();
        if is_standby || !roles_of.is_some_and(|old| Arc::ptr_eq(&old, &view)) {
            shared.slots.borrow_mut().roles = Partition::all().map(|partition| role(&view, partition)).collect();
        }
        roles_of = (!is_standby).then_some(view);

        let slots = Arc::new(shared.slots.borrow().clone());
        let mut due = BTreeMap::<String, Vec<DueJob>>::new();
        let mut next = UnixMs::MAX;
        for (routes, time) in handles.local.poll_jobs(slots, new_job.clone()).await? {
            for (route, jobs) in routes {
                due.entry(route).or_default().extend(jobs);
            }
            next = next.min(time);
        }
        for (route, jobs) in due {
            start_attempts(&shared, route, jobs);
        }

        if tokio::time::timeout(PAUSE_MIN, shared.slot_freed.notified()).await.is_err() {
            let pause = Duration::from_millis(next.saturating_sub(handles.clock.unix_ms()));
            let _ = tokio::time::timeout(pause.min(PAUSE_MAX), new_job.notified()).await;
        }
    }
}

fn start_attempts(shared: &Rc<Shared>, route: String, mut jobs: Vec<DueJob>) {
    let mut slots = shared.slots.borrow_mut();
    jobs.sort_unstable();
    jobs.truncate(slots.capacity(&route));
    for job in &jobs {
        slots.reserve(&route, job.key.clone());
    }
    if !jobs.is_empty() {
        spawn(attempt::start_all(shared.clone(), route, jobs));
    }
}
