//! Makes the attempts of a transaction: takes its locks, checks watched keys, and starts again after a conflict.
//!
//! A *unit* is what a client expects to be atomic: a `MULTI`, or one command of a pipeline. A request is *independent*
//! if each store can execute its share without the others. Other requests, such as scripts, need a *draft*: a trial run
//! on copies of the values, whose writes are then committed.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::abort::{Abort, TIMED_OUT};
use super::commit;
use super::draft::Workspaces;
use super::locks::Locks;
use super::values::Values;
use crate::actors::router::context::RouterContext;
use crate::actors::router::direct;
use crate::actors::router::ops::RequestOptions;
use crate::base::counters::Counter;
use crate::base::error::Reason;
use crate::base::level::Level;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::lock::{LockMode, SlotSet};
use crate::base::op::Op;
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink};
use crate::base::slot::Slot;
use crate::commands::ErrorText;
use crate::commands::plan::{Units, as_condition, is_independent, slots_of};
use crate::commands::request::Request;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::OUT_OF_MEMORY;

/// Restarts after which a transaction locks all slots, so that it cannot conflict again.
const RESTARTS_MAX: usize = 4;
/// The keys whose values are requested with the locks. Others are read on first use.
const PREFETCHED_KEYS_MAX: usize = 4_096;

pub(super) struct Driver {
    pub(super) router: Rc<RouterContext>,
    pub(super) workspaces: Workspaces,
}

impl Driver {
    /// Runs all units as one transaction. If that fails, each runs alone, so that it does not fail because of another.
    pub(super) async fn run(&self, mut units: Units, slots: SlotSet, mut options: RequestOptions) -> ReplyBuf {
        let mut out = ReplyBuf::new(options.wire);
        let (error, failed_unit) = loop {
            let count = units.requests.len();
            let replies = match self.run_with_restarts(&mut units, slots.clone(), options).await {
                Ok(replies) => replies,
                Err(Abort::Stopped { unit, reason }) => break (reason, Some(unit)),
                Err(Abort::Failed(error)) => break (error, None),
                Err(_) => unreachable!("the others cause a restart"),
            };

            let done = replies.replies();
            out.append_all(replies);
            if done >= count {
                return out;
            }

            // A draft that has run for long commits the units that it has finished, so that other clients get the
            // locks. The remaining units run as a new transaction.
            units.skip(done);
            // A long pipeline must not time out while it makes progress.
            options.deadline = self.router.clock.monotonic() + REQUEST_TIMEOUT;
        };

        // None of the remaining units was applied. The one that caused the error gets it, if it is known, and each of
        // the others runs again alone.
        let failed_unit = if units.count() == 1 { Some(0) } else { failed_unit };
        for (index, unit) in units.split().into_iter().enumerate() {
            if failed_unit == Some(index) {
                for _ in &unit.requests {
                    out.push_error(&error.0);
                }
            } else {
                let slots = slots_of(&self.router.view.load().keyspaces, &unit.requests);
                out.append_all(Box::pin(self.run(unit, slots, options)).await);
            }
        }
        out
    }

    /// Makes attempts until one reaches its commit or fails, or the deadline passes. Each attempt locks the slots,
    /// checks the watched keys, runs a draft if it needs one, commits, and releases the locks.
    ///
    /// The only errors are [`Abort::Failed`] and [`Abort::Stopped`].
    async fn run_with_restarts(
        &self,
        units: &mut Units,
        mut slots: SlotSet,
        mut options: RequestOptions,
    ) -> Result<ReplyBuf, Abort> {
        let router = &self.router;
        let keyspaces = router.view.load().keyspaces.clone();

        // This router may stall after it has checked the watched keys, until its locks expire and another client
        // writes. Plain writes could then overwrite the newer value. A draft's commit names the versions that it
        // replaces, and is refused if they have changed, so even independent requests use one above level `one`.
        let writes_after_watch =
            units.requests.first().and_then(as_condition).is_some() && units.mode() == LockMode::Write;
        let needs_fencing =
            writes_after_watch && options.level != Level::One && !injected_bug!(ExtraBug::UnfencedCommit);
        let mut needs_draft =
            needs_fencing || !units.requests.iter().all(|request| is_independent(&keyspaces, request));

        // The keys that a draft is expected to use: the declared ones, and those that earlier attempts found.
        let mut known_keys = BTreeSet::new();
        // Every run makes the same random choices, and so tends to find the same keys.
        let seed = router.request_id();
        for restarts in 0.. {
            if needs_draft && known_keys.is_empty() {
                for request in &units.requests {
                    request.for_each_key(|key| {
                        known_keys.insert(key.clone());
                    });
                }
            }

            let locks = Locks::new(router, units.mode(), options);
            let mut values = Values::new(&locks);
            let attempt = async {
                // The replicas report the state of these keys with the locks. Keys of Raft groups have no locks.
                let wanted =
                    known_keys.iter().filter(|key| keyspaces.group_of(key).is_none()).take(PREFETCHED_KEYS_MAX);
                let observed = locks.acquire(&slots, wanted.cloned().collect()).await?;
                if let Some(replies) = check_watched_keys(&locks, &units.requests).await? {
                    return Ok(replies);
                }
                if !needs_draft {
                    return commit::without_draft(&locks, units).await;
                }
                values.load_locked(observed).await?;
                Box::pin(commit::after_draft(&self.workspaces, &mut values, units, seed)).await
            };

            match locks.renewed_during(attempt).await {
                done @ (Ok(_) | Err(Abort::Failed(_) | Abort::Stopped { .. })) => return done,
                Err(Abort::OutOfMemory) if needs_draft => {
                    router.count(Counter::OutOfMemory, 1);
                    return Err(Abort::Failed(OUT_OF_MEMORY.into()));
                }
                // Without a draft, the growth is an estimate that ignores the memory freed by overwrites and deletes.
                // The writes may still fit, so measure them with a draft.
                Err(Abort::OutOfMemory) => needs_draft = true,
                Err(_) if router.clock.is_past(options.deadline) => break,
                Err(Abort::NeedsLevel(level)) => options.level = level,
                Err(Abort::Restart) if restarts < RESTARTS_MAX => {}
                Err(Abort::Restart | Abort::NeedsAllSlots) => slots = SlotSet::all(),
            }

            // The next attempt begins by locking the keys that this one has found.
            known_keys.extend(values.into_keys());
            slots.add(&known_keys.iter().map(|key| Slot::of(key)).collect());
        }
        Err(TIMED_OUT.into())
    }
}

/// Checks the watched keys. If one has changed, returns the replies of the skipped transaction.
async fn check_watched_keys(locks: &Locks<'_>, requests: &[Request]) -> Result<Option<ReplyBuf>, Abort> {
    let conditions: Vec<Op> = requests.iter().map_while(as_condition).cloned().collect();
    if conditions.is_empty() {
        return Ok(None);
    }

    let mut replies = direct::send_all(locks.router, conditions, locks.options).await;
    if (0..replies.replies()).any(|index| replies.reason(index) == Some(Reason::LockExpired)) {
        return Err(Abort::Restart);
    }
    // Each check replies 0 if its key has changed since `WATCH`.
    let has_changed = (0..replies.replies()).any(|index| replies.kind(index) == Some(ReplyKind::Int(0)));
    if !has_changed {
        ErrorText::check(&replies)?;
        return Ok(None);
    }

    for _ in replies.replies()..requests.len() {
        replies.reply(ReplyRef::Null);
    }
    Ok(Some(replies))
}
