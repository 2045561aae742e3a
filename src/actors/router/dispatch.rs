//! Runs the plan of a batch. It also starts a transaction for a script that turns out to need locks.

use std::rc::Rc;

use bytes::Buf;
use tokio::time::Instant;

use super::context::RouterContext;
use super::direct::{self, NeedsLocks};
use super::locked::Transactions;
use super::messages::{Batch, ClientOptions};
use super::ops::{InOrder, Ops, RequestOptions, errors};
use super::{assemble, cluster_wide, spanning};
use crate::actors::runtime::task::spawn_with_result;
use crate::base::error::{Kind, RequestError};
use crate::base::level::Level;
use crate::commands::plan::{Step, Units};
use crate::commands::request::{ClusterOp, Request};
use crate::protocol::resp::encode::ReplyBuf;

const INTERRUPTED: RequestError<'_> = Kind::NoQuorum.maybe_applied("the transaction was interrupted");

/// Consecutive requests of a batch that have the same consistency level.
#[derive(Clone, Copy)]
struct LevelRun {
    level: Level,
    started: Instant,
    first_reply: usize,
}

pub(super) struct Dispatcher {
    pub(super) router: Rc<RouterContext>,
    pub(super) transactions: Transactions,
}

impl Dispatcher {
    pub(super) fn new(router: Rc<RouterContext>) -> Self {
        Self { transactions: Transactions::new(router.clone()), router }
    }

    /// Returns one reply for each request. The future must be polled to completion.
    pub(super) async fn run(self: Rc<Self>, batch: Batch, client: ClientOptions) -> ReplyBuf {
        let router = &self.router;
        let mut options = RequestOptions::new(&batch, client);
        let mut rest = batch.requests.into_iter();
        let mut out = ReplyBuf::new(batch.wire);
        let mut run: Option<LevelRun> = None;

        while rest.len() > 0 {
            // Each plan has a current view, because the previous one may have taken long.
            let view = router.view.load_full();
            let planner = router.planner(&view, &options);
            let is_multi = batch.together;
            let (level, steps) = planner.plan(&mut rest, is_multi);

            if planner.applies_levels && run.is_none_or(|run| run.level != level) {
                // A pipeline that alternates between levels must not time out while it makes progress.
                let now = router.clock.monotonic();
                if let Some(ended) = run
                    && out.error(ended.first_reply).is_none()
                {
                    options.deadline += now - ended.started;
                }
                run = Some(LevelRun { level, started: now, first_reply: out.replies() });
            }

            let waits = matches!(steps[..], [Step::ClusterWide(ClusterOp::Wait { .. })]);
            let wait_started = if waits { Some(router.clock.monotonic()) } else { None };
            self.run_steps(steps, RequestOptions { level, ..options }, &mut out).await;
            // `WAIT` does not count against the deadline.
            if let Some(started) = wait_started {
                options.deadline += router.clock.monotonic() - started;
            }
        }
        out
    }

    async fn run_steps(self: &Rc<Self>, steps: Vec<Step>, options: RequestOptions, out: &mut ReplyBuf) {
        let router = &self.router;
        for step in steps {
            let is_first = out.replies() == 0 && matches!(step, Step::Direct(_));
            if !is_first && direct::refuse_if_over_limit(router, step.requests(), options, out) {
                continue;
            }

            match step {
                Step::Direct(requests) => {
                    let (ops, assembly) = assemble::split(requests);
                    let mut rest = ops.into_iter();
                    let mut replies = ReplyBuf::new(options.wire);
                    while let Err(scripts) =
                        direct::send(router, &mut rest, options, out.remaining(), &mut replies).await
                    {
                        replies.append_all(Box::pin(self.with_locks(scripts, options)).await);
                    }
                    assembly.append(router, replies, options.deadline, out).await;
                }
                Step::Atomic(requests) => Box::pin(direct::run_atomic(router, requests, options, out)).await,
                Step::Locked(units) => out.append_all(Box::pin(self.transactions.run(units, options)).await),
                Step::Spanning(request) => {
                    Box::pin(spanning::run(spanning::Executor { router, options, draft: None }, request, out)).await;
                }
                Step::ClusterWide(op) => Box::pin(cluster_wide::run(router, op, options, out)).await,
                Step::Phases(phases) => out.append_all(Box::pin(self.run_phases(phases, options)).await),
            }
        }
    }

    /// Runs the phases one after another. Each has its steps, and the indexes of their replies in the result.
    async fn run_phases(
        self: &Rc<Self>,
        phases: Vec<(Vec<Step>, Vec<usize>)>,
        mut options: RequestOptions,
    ) -> ReplyBuf {
        let mut done = InOrder::default();
        let mut total = 0;
        for (steps, indexes) in phases {
            let mut replies = ReplyBuf::new(options.wire);
            let started = self.router.clock.monotonic();
            self.run_steps(steps, options, &mut replies).await;

            // A long pipeline must not time out while it makes progress.
            if replies.error(0).is_none() {
                options.deadline += self.router.clock.monotonic() - started;
            }

            total += indexes.len();
            done.add(replies, indexes);
        }
        done.finish(total, options.wire)
    }

    /// Finishes operations that a fast path has sent, given the replies to that attempt.
    pub(super) async fn finish(self: &Rc<Self>, ops: Ops, replies: ReplyBuf, options: RequestOptions) -> ReplyBuf {
        match direct::rerun_scripts(&self.router, ops, replies, options).await {
            Ok(replies) => replies,
            Err(scripts) => self.with_locks(scripts, options).await,
        }
    }

    async fn with_locks(self: &Rc<Self>, scripts: NeedsLocks, options: RequestOptions) -> ReplyBuf {
        let NeedsLocks { ops, indexes, replies } = scripts;
        let this = self.clone();
        let units = Units::pipeline(ops.into_iter().map(Request::One).collect());

        // The caller may be a connection's task, which `CLIENT KILL` aborts. The transaction gets its own task, so that
        // it cannot stop in the middle of a commit.
        let locked = spawn_with_result(async move { this.transactions.run(units, options).await }).await;
        let locked = locked.unwrap_or_else(|_| errors(options.wire, indexes.len(), INTERRUPTED));

        let total = replies.replies();
        // The replies from the transaction replace those of the first attempt at the same indexes.
        let parts = vec![(replies, (0..total).collect()), (locked, indexes)];
        InOrder { parts }.finish(total, options.wire)
    }
}
