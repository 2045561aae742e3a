//! Commits a transaction that has its locks.
//!
//! After a draft, each partition's writes go to its coordinator, which repeats them (`commands::replay`).
//!
//! A [`Draft`] is a trial run on copies of the values, which logs its writes for the commit. A *unit* is what a client
//! expects to be atomic: a `MULTI`, or one command of a pipeline.

use bytes::Buf;

use super::abort::{Abort, commit_error};
use super::draft::{Draft, Workspaces, replay};
use super::locks::Locks;
use super::requests;
use super::values::Values;
use crate::actors::router::ops::{errors, has_errors};
use crate::actors::router::spanning::{self, Executor};
use crate::actors::router::{assemble, cluster_wide, direct};
use crate::actors::store::scripts::PublishAll;
use crate::actors::store::shards::remix;
use crate::base::error::Reason;
use crate::base::id::RequestId;
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink};
use crate::commands::locking::estimate_growth;
use crate::commands::plan::{self, Planner, Step, Units, as_condition};
use crate::commands::replay::Ending;
use crate::commands::request::Request;
use crate::protocol::resp::encode::ReplyBuf;

/// The runs under one set of locks that may read undeclared keys before locking them.
const SPECULATIVE_RUNS_MAX: usize = 3;

/// Commits requests in which no store needs data of another, by executing them at their coordinators.
pub(super) async fn without_draft(locks: &Locks<'_>, units: &mut Units) -> Result<ReplyBuf, Abort> {
    let writes = units.requests.iter().flat_map(Request::plain_ops).filter(|op| op.act.writes());
    locks.check_capacity(writes.map(|op| (&op.key, estimate_growth(op))))?;
    locks.confirm().await?;

    // The caller has checked the watched keys. Each check replies 1, for an unchanged key.
    let conditions = units.requests.iter().map_while(as_condition).count();
    let is_write: Vec<bool> = units.requests.iter().map(plan::writes).collect();
    let mut replies = ReplyBuf::new(locks.options.wire);
    for _ in 0..conditions {
        replies.reply(ReplyRef::Int(1));
    }

    let router = locks.router;
    let options = locks.commit_options();
    let view = locks.router.view.load_full();
    // The whole transaction has one level.
    let planner = Planner { applies_levels: false, ..router.planner(&view, &options) };

    let mut rest = units.requests.split_off(conditions).into_iter();
    while rest.len() > 0 {
        let is_multi = false;
        let (_, steps) = planner.plan(&mut rest, is_multi);
        for step in steps {
            // `direct::send` checks the size of the replies itself.
            let is_direct = matches!(step, Step::Direct(_));
            if !is_direct && direct::refuse_if_over_limit(router, step.requests(), options, &mut replies) {
                continue;
            }

            match step {
                Step::Direct(requests) => {
                    let (ops, assembly) = assemble::split(requests);
                    let mut done = ReplyBuf::new(options.wire);
                    let sent =
                        direct::send(router, &mut ops.into_iter(), options, replies.remaining(), &mut done).await;
                    debug_assert!(sent.is_ok(), "a script is not independent");
                    assembly.append(router, done, options.deadline, &mut replies).await;
                }
                Step::Atomic(requests) => Box::pin(direct::run_atomic(router, requests, options, &mut replies)).await,
                Step::ClusterWide(op) => Box::pin(cluster_wide::run(router, op, options, &mut replies)).await,
                Step::Spanning(request) => {
                    Box::pin(spanning::run(Executor { router, options, draft: None }, request, &mut replies)).await;
                }
                Step::Locked(_) | Step::Phases(_) => unreachable!("the transaction has its locks"),
            }
        }
    }

    Ok(fail_whole_units(replies, units, &is_write))
}

/// Gives every request of a unit the same error if the commit of one of its writes has failed.
fn fail_whole_units(replies: ReplyBuf, units: &Units, is_write: &[bool]) -> ReplyBuf {
    if !has_errors(&replies) {
        return replies;
    }

    let mut out = ReplyBuf::new(replies.wire());
    for unit in units.ranges() {
        match commit_error(&replies, unit.clone().filter(|index| is_write[*index])) {
            Some(error) if unit.len() > 1 => out.append_all(errors(out.wire(), unit.len(), error.get())),
            _ => out.append(&replies, unit),
        }
    }
    out
}

/// Runs the units until all the values that they used are locked and current, and commits. If they are slow, it may
/// leave out the later ones, which then have no replies.
pub(super) async fn after_draft(
    workspaces: &Workspaces,
    values: &mut Values<'_>,
    units: &Units,
    seed: RequestId,
) -> Result<ReplyBuf, Abort> {
    let locks = values.locks;
    let mut runs = 0;
    let (replies, mut log) = loop {
        values.may_speculate = runs < SPECULATIVE_RUNS_MAX;
        runs += 1;

        let mut draft = Draft::new(workspaces, values, remix(seed.router) ^ seed.sequence).await?;
        let replies = requests::run_units(&mut draft, units).await;
        let log = draft.finish(workspaces);

        // The draft may have failed only because it read a stale value without a lock. A failure is therefore validated
        // like a success, and the draft runs again if such a value has changed.
        let result = match replies {
            Ok(_) | Err(Abort::Failed(_)) => replies.map(|replies| (replies, log)),
            Err(restart) => return Err(restart),
        };
        if values.validate().await? {
            break result?;
        }
    };

    locks.check_capacity(log.growth.iter().map(|(key, bytes)| (key, *bytes)))?;
    if log.growth.iter().any(|(key, bytes)| *bytes > 0 && values.bases[key].state.lacks_event_memory) {
        return Err(Abort::OutOfMemory);
    }
    locks.confirm().await?;
    values.drop_copies();

    let router = locks.router;
    let options = locks.commit_options();
    let mut committed = ReplyBuf::new(options.wire);
    // A `COPY` or `RENAME` of a huge value logs only the source's key and version. The target's partition commits
    // first, because the other writes may change or delete that source.
    if let Some(partition) = log.copies_to
        && let Some(writes) = log.steps.remove(&partition)
    {
        committed = Box::pin(direct::send_all(router, vec![replay(values, writes, Ending::Commit)], options)).await;
    }
    if committed.kind(0) != Some(ReplyKind::Error) {
        let commits = log.steps.into_values().map(|writes| replay(values, writes, Ending::Commit)).collect();
        committed.append_all(direct::send_all(router, commits, options).await);
    }

    // Starting again is safe only if all the writes that were sent have been refused.
    let is_fenced = |index| matches!(committed.reason(index), Some(Reason::KeyChanged | Reason::LockExpired));
    if committed.replies() > 0 && (0..committed.replies()).all(is_fenced) {
        return Err(Abort::Restart);
    }
    if let Some(error) = commit_error(&committed, 0..committed.replies()) {
        return Ok(errors(options.wire, replies.replies(), error.get()));
    }

    if !log.messages.is_empty() {
        router.local.stores[router.shard].do_send(PublishAll(log.messages));
    }
    Ok(replies)
}
