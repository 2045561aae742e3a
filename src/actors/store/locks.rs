//! Grants transaction locks on one store, and holds back the batches that they exclude. The rules are in
//! `storage::concurrency::locks`. Admission control bounds the waiters.
//!
//! A *holder* here is the ID of a transaction that has locks, not a replica. Its *driver* is the router task that runs
//! it and renews the locks. A *claim* is the slots and mode that a transaction or a batch asks for.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::deferred::{NeedsValues, ReplyState};
use super::{DeferredReply, Execute, Executed, LATE, Restamp, StoreActor, is_first_serving};
use crate::base::id::RequestId;
use crate::base::lock::{LockActivity, LockMode, SlotSet};
use crate::base::op::Op;
use crate::base::reply::{ReplyRef, ReplySink};
use crate::base::slot::{Partition, SLOTS_PER_PARTITION, Slot};
use crate::commands::eval::is_script;
use crate::commands::generic;
use crate::protocol::locks::{Acquire, Capacity, KeyState};
use crate::storage::ValueCopy;
use crate::storage::concurrency::locks::{Claim, ClaimKind, LockTable, TICK_MS, Waiter};

pub(super) const TICK: Duration = Duration::from_millis(TICK_MS);
/// Bounds [`Locks::expired`]. A release removes its entry, so only those of dead drivers accumulate.
const EXPIRED_MAX: usize = 1_024;
const WAITED_TOO_LONG: &str = "TIMEOUT a transaction held the key for too long, applied: no";

#[derive(Default)]
pub(super) struct Locks {
    table: LockTable<Work>,
    /// The keys of each holder whose values the store keeps for the commit.
    kept: BTreeMap<RequestId, Vec<Bytes>>,
    /// The holders whose locks have expired, oldest first, until they release them.
    expired: VecDeque<RequestId>,
}

/// A request that waits in the lock table.
enum Work {
    Lock(Lock),
    Execute(Execute, oneshot::Sender<Executed>),
    Restamp(Restamp, oneshot::Sender<Executed>),
}

/// Locks slots of this store. Drops `to` if it fails.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct Lock {
    pub(super) request: Acquire,
    /// The driver runs on this node, and gets copies of the values.
    pub(super) is_local: bool,
    /// The age that the request has reached on other stores.
    pub(super) age: u32,
    pub(super) to: oneshot::Sender<Locked>,
}

/// The state of a store under the locks.
pub(super) struct Locked {
    pub(super) keys: Vec<(KeyState, Option<ValueCopy>)>,
    pub(super) capacity: Capacity,
    /// See [`Claim::age`].
    pub(super) age: u32,
}

/// Returns true if the holder still has these slots.
#[derive(Message)]
#[rtype(result = "bool")]
pub(super) struct Renew(pub(super) RequestId, pub(super) SlotSet);

#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct Release(pub(super) RequestId);

/// Describes and copies a key without locking it.
#[derive(Message)]
#[rtype(result = "(KeyState, Option<ValueCopy>)")]
pub(crate) struct CopyUnlocked(pub(crate) Bytes);

/// A [`Restamp`] on behalf of a transaction, or of none.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct RestampFor {
    pub(crate) holder: Option<RequestId>,
    pub(crate) restamp: Restamp,
    pub(crate) to: oneshot::Sender<Executed>,
}

handlers!(
    fn handle(self: &mut StoreActor, mut lock: Lock) {
        let Acquire { holder, mode, slots, waits, .. } = &mut lock.request;
        let kind = if lock.is_local { ClaimKind::LocalLock } else { ClaimKind::RemoteLock };
        let mut claim = Claim::new(Some(*holder), *mode, std::mem::take(slots), kind);
        claim.age = lock.age;

        let mut is_admitted = self.locks.table.admits(&claim);
        if !is_admitted {
            // Expire overdue locks now. A dead driver may have locks on every store, and this transaction would
            // otherwise wait for a tick on each in turn.
            self.expire(self.locks.table.overdue(&claim));
            is_admitted = self.locks.table.admits(&claim);
        }

        if is_admitted {
            self.grant(&claim, lock);
        } else if *waits {
            self.locks.table.wait(claim, Work::Lock(lock));
        }
    }

    fn handle(self: &mut StoreActor, Renew(holder, slots): Renew) -> bool {
        let is_held = self.locks.table.renew(holder, &slots);
        is_held && !self.has_lock_expired(holder)
    }

    fn handle(self: &mut StoreActor, CopyUnlocked(key): CopyUnlocked) -> MessageResult<CopyUnlocked> {
        let copies_value = true;
        MessageResult(self.describe(&key, copies_value, self.clock.unix_ms()))
    }

    fn handle(self: &mut StoreActor, Release(holder): Release, ctx: &mut Context<Self>) {
        self.release(holder);
        self.locks.expired.retain(|expired| *expired != holder);
        self.resume_lock_waiters(Some(holder), None, ctx);
    }

    /// A new version of a locked key would make its transaction's commit fail.
    fn handle(self: &mut StoreActor, RestampFor { holder, restamp, to }: RestampFor, ctx: &mut Context<Self>) {
        let slots = restamp.keys.iter().map(|(_, key, _)| Slot::of(key)).collect();
        let claim = Claim::new(holder, LockMode::Write, slots, ClaimKind::Batch);
        if self.locks.table.admits(&claim) {
            self.resume(&claim, Work::Restamp(restamp, to), ctx);
        } else {
            self.locks.table.wait(claim, Work::Restamp(restamp, to));
        }
    }
);

impl StoreActor {
    /// Returns the batch unless another transaction's lock excludes it. It waits as a whole, to keep its order.
    #[inline]
    pub(super) fn pass_locks(&mut self, batch: Execute) -> ControlFlow<DeferredReply<Execute>, Execute> {
        if self.locks.table.is_free_for(|| batch.lock_holder()) {
            ControlFlow::Continue(batch)
        } else {
            self.wait_if_locked(batch)
        }
    }

    pub(super) fn has_locks(&self) -> bool {
        !self.locks.table.is_free_for(|| None)
    }

    #[inline(never)]
    fn wait_if_locked(&mut self, batch: Execute) -> ControlFlow<DeferredReply<Execute>, Execute> {
        let mode = if batch.ops.iter().any(|op| op.act.writes()) { LockMode::Write } else { LockMode::Read };
        let claim = Claim::new(batch.lock_holder(), mode, self.slots_of(&batch.ops), ClaimKind::Batch);
        if self.locks.table.admits(&claim) {
            return ControlFlow::Continue(batch);
        }

        let (reply, executed) = oneshot::channel();
        self.locks.table.wait(claim, Work::Execute(batch, reply));
        ControlFlow::Break(DeferredReply(ReplyState::Later(executed)))
    }

    /// The slots that operations may access on this store. For a script, those include undeclared keys.
    fn slots_of(&self, ops: &[Op]) -> SlotSet {
        let mut slots = Vec::with_capacity(ops.len());
        for op in ops {
            if !is_script(op) {
                slots.push(Slot::of(&op.key));
                slots.extend(generic::other_stored_keys(op).map(|key| Slot::of(&key)));
            } else if self.core.has_all_keys() {
                return SlotSet::all();
            } else {
                let Slot(first) = Partition::of(&op.key).first_slot();
                slots.extend((first..first + SLOTS_PER_PARTITION).map(Slot));
            }
        }
        slots.into()
    }

    /// Takes the locks of an admitted claim, and sends the driver the state of its keys.
    fn grant(&mut self, claim: &Claim, Lock { request, is_local, to, .. }: Lock) {
        if to.is_closed() {
            return;
        }

        let view = self.view.load();
        let now = self.clock.unix_ms();
        self.locks.table.grant(request.holder, claim);
        if claim.mode != LockMode::Read {
            view.lock_activity.set(&claim.slots, LockActivity::LOCKED);
        }

        let mut keys: Vec<_> = request.keys.iter().map(|key| self.describe(key, is_local, now)).collect();
        for (key, (state, _)) in request.keys.into_iter().zip(&mut keys) {
            if !is_first_serving(&view, Partition::of(&key)) {
                continue;
            }
            // The value may expire or be evicted before the commit, so the coordinator keeps a copy. An offloaded value
            // is copied only when it is read.
            let is_kept = self.core.keep_for_commit(&key, now);
            if is_kept {
                state.must_be_read = self.core.is_cold(&key).is_some();
                self.locks.kept.entry(request.holder).or_default().push(key);
            }
        }

        self.update_limits();
        let capacity = self.core.capacity(self.read_only);
        // A driver that has given up releases its locks.
        let _ = to.send(Locked { keys, capacity, age: claim.age });
    }

    fn describe(&mut self, key: &[u8], copies_value: bool, now: u64) -> (KeyState, Option<ValueCopy>) {
        let version = self.core.live_version(key, now);
        let state = KeyState {
            latest: version.unwrap_or_else(|| self.core.version(key)),
            is_live: version.is_some(),
            is_reserved: self.blocked.is_reserved(&self.core, key) == Some(true),
            lacks_event_memory: self.core.lacks_event_memory(key),
            must_be_read: false,
        };
        let copy = if copies_value && state.is_live { self.core.copy_value(key) } else { None };
        (state, copy)
    }

    fn release(&mut self, holder: RequestId) {
        if let Some((LockMode::Write | LockMode::Flush, slots)) = self.locks.table.release(holder) {
            self.view.load().lock_activity.set(&slots, self.clock.unix_us());
        }
        let kept_keys = self.locks.kept.remove(&holder).unwrap_or_default();
        for key in &kept_keys {
            self.core.drop_kept(key);
        }
    }

    /// Continues the waiters that no longer have to wait. Drops the requests of a `released` holder, and
    /// fails the batches whose deadline precedes `now`.
    fn resume_lock_waiters(&mut self, released: Option<RequestId>, now: Option<Instant>, ctx: &mut Context<Self>) {
        let mut queue = self.locks.table.take_queue();

        // Batches finish at once and their leases are short, so they run before waiting transactions.
        let table = &self.locks.table;
        let can_pass = |waiter: &mut Waiter<Work>| waiter.claim.kind == ClaimKind::Batch && table.admits(&waiter.claim);
        let passing: Vec<_> = queue.extract_if(.., can_pass).collect();

        for waiter in passing.into_iter().chain(queue) {
            match waiter.work {
                Work::Lock(_) if waiter.claim.holder == released || waiter.is_abandoned() => {}
                Work::Execute(batch, reply) if now.is_some_and(|now| self.clock.extend(batch.deadline) <= now) => {
                    drop(reply.send(batch.refused(WAITED_TOO_LONG)));
                }
                work if self.locks.table.admits(&waiter.claim) => self.resume(&waiter.claim, work, ctx),
                _ => self.locks.table.requeue(waiter),
            }
        }
    }

    fn resume(&mut self, claim: &Claim, work: Work, ctx: &mut Context<Self>) {
        match work {
            Work::Lock(lock) => self.grant(claim, lock),
            // The batch has certainly not run, so its sender can repeat it as a first attempt.
            Work::Execute(batch, to) if batch.start_by.is_some_and(|start_by| start_by <= self.clock.monotonic()) => {
                drop(to.send(batch.refused(LATE)));
            }
            Work::Execute(batch, to) => self.fetch_and_execute(batch, ctx).deliver(|done| drop(to.send(done))),
            Work::Restamp(..) if claim.holder.is_some_and(|holder| self.has_lock_expired(holder)) => {}
            Work::Restamp(restamp, to) => self.handle(restamp, ctx).deliver(|done| drop(to.send(done))),
        }
    }

    fn expire(&mut self, holders: Vec<RequestId>) {
        for holder in holders {
            tracing::info!(router = holder.router, "transaction lock expired");
            self.release(holder);
            if self.locks.expired.len() == EXPIRED_MAX {
                self.locks.expired.pop_front();
            }
            self.locks.expired.push_back(holder);
        }
    }

    /// Returns true if others may have used the holder's keys. This store then takes no further part in its commit.
    pub(super) fn has_lock_expired(&self, holder: RequestId) -> bool {
        self.locks.expired.contains(&holder) && !injected_bug!(ExtraBug::UnfencedCommit)
    }

    /// Locks and leases do not age while a member is blocked, because it may hold them and cannot renew them.
    pub(super) fn tick_locks(&mut self, ctx: &mut Context<Self>) {
        let is_suspended = self.clock.busy.is_any_peer_blocked(self.clock.uptime());
        self.leases.set_suspended(is_suspended, self.clock.unix_ms());
        if !is_suspended {
            let expired = self.locks.table.tick();
            self.expire(expired);
        }
        self.resume_lock_waiters(None, Some(self.clock.monotonic()), ctx);
    }

    /// Answers [`idle_op`](crate::commands::locking::idle_op).
    #[cold]
    pub(super) fn reply_idle(&self, key: &[u8], sink: &mut impl ReplySink) {
        let until_us = self.view.load().lock_activity.locked_until_us(Slot::of(key));
        sink.reply(ReplyRef::Int(self.clock.unix_us().saturating_sub(until_us) as i64));
    }
}
