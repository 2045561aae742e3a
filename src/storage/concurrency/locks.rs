//! One store's transaction locks, and the queue of those who wait for them. See ADR 0011.
//!
//! A lock that its holder stops renewing expires. Time is counted in ticks, so that a pause of this thread does not
//! count against holders whose renewals are still unread.

use std::collections::BTreeMap;

use crate::base::id::RequestId;
use crate::base::lock::{LockMode, SlotSet};
use crate::base::slot::{SLOTS, Slot};

/// The interval between calls of [`LockTable::tick`].
pub(crate) const TICK_MS: u64 = 50;
/// Ticks without a renewal after which a lock gives way to a waiter, and a request leaves the queue.
const EXPIRY_TICKS: u32 = 14;
/// The same for a lock that nobody waits for. Its driver may be busy with a long command.
const UNCONTENDED_EXPIRY_TICKS: u32 = 200;

/// A request for locks, or a batch that needs its slots only while it executes.
#[derive(Clone, Debug)]
pub(crate) struct Claim {
    /// The transaction that it belongs to. Its own locks are no obstacle.
    pub(crate) holder: Option<RequestId>,
    pub(crate) mode: LockMode,
    pub(crate) slots: SlotSet,
    pub(crate) kind: ClaimKind,
    /// Ticks since the last renewal. A lock starts with the age of its request, so that the queued requests of a dead
    /// driver do not each get the full time.
    pub(crate) age: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClaimKind {
    Batch,
    /// The driver runs in this process and always releases the lock.
    LocalLock,
    RemoteLock,
}

/// The locks of one transaction.
struct Lock {
    mode: LockMode,
    slots: SlotSet,
    /// Ticks since the last renewal, unless the lock cannot expire.
    age: Option<u32>,
}

/// A claim in the queue, with the work that continues once it is admitted.
pub(crate) struct Waiter<W> {
    pub(crate) claim: Claim,
    pub(crate) work: W,
}

/// The number of locks of each mode on one slot, and of waiters for it.
#[derive(Clone, Copy, Default)]
struct Counts {
    locks: [u32; 3],
    waiters: u32,
}

pub(crate) struct LockTable<W> {
    locks: BTreeMap<RequestId, Lock>,
    queue: Vec<Waiter<W>>,
    /// By slot. Allocated with the first lock.
    counts: Vec<Counts>,
}

impl<W> Default for LockTable<W> {
    fn default() -> Self {
        Self { locks: BTreeMap::new(), queue: Vec::new(), counts: Vec::new() }
    }
}

impl Claim {
    pub(crate) fn new(holder: Option<RequestId>, mode: LockMode, slots: SlotSet, kind: ClaimKind) -> Self {
        Self { holder, mode, slots, kind, age: 0 }
    }

    fn conflicts_with(&self, held: LockMode) -> bool {
        match (held, self.mode) {
            (LockMode::Flush, _) if self.kind == ClaimKind::Batch => false,
            (LockMode::Read, LockMode::Read) => false,
            _ => true,
        }
    }
}

impl<W> LockTable<W> {
    /// Returns true if no transaction but `holder` has locks.
    #[inline]
    pub(crate) fn is_free_for(&self, holder: impl FnOnce() -> Option<RequestId>) -> bool {
        self.locks.is_empty() || self.locks.len() == 1 && self.locks.keys().next() == holder().as_ref()
    }

    /// Returns true if the claim need not wait. A new transaction also yields to waiters, so that none starves.
    pub(crate) fn admits(&self, claim: &Claim) -> bool {
        let own = claim.holder.and_then(|holder| self.locks.get(&holder));
        let respects_queue = claim.kind != ClaimKind::Batch && own.is_none();
        let is_free = |slot: Slot| {
            let Counts { locks, waiters } = self.counts[usize::from(slot.0)];
            let is_clear = |mode: LockMode| match locks[mode as usize] {
                0 => true,
                1 if own.is_some_and(|own| own.mode == mode && own.slots.contains(slot)) => true,
                _ => !claim.conflicts_with(mode),
            };
            [LockMode::Read, LockMode::Write, LockMode::Flush].into_iter().all(is_clear)
                && (waiters == 0 || !respects_queue)
        };
        self.counts.is_empty() || claim.slots.iter().all(is_free)
    }

    /// Locks the slots of an admitted claim, in addition to the holder's earlier ones.
    pub(crate) fn grant(&mut self, holder: RequestId, claim: &Claim) {
        self.counts.resize(usize::from(SLOTS), Counts::default());
        let lock = self.locks.entry(holder).or_insert(Lock { mode: claim.mode, slots: SlotSet::default(), age: None });
        for slot in claim.slots.iter().filter(|slot| !lock.slots.contains(*slot)) {
            self.counts[usize::from(slot.0)].locks[lock.mode as usize] += 1;
        }
        lock.slots.add(&claim.slots);
        lock.age = (claim.kind == ClaimKind::RemoteLock).then_some(claim.age);
    }

    /// Queues a claim that was not admitted.
    pub(crate) fn wait(&mut self, claim: Claim, work: W) {
        self.requeue(Waiter { claim, work });
    }

    /// Empties the queue. The caller must continue or requeue each waiter, in order.
    pub(crate) fn take_queue(&mut self) -> Vec<Waiter<W>> {
        let queue = std::mem::take(&mut self.queue);
        for slot in queue.iter().flat_map(|waiter| waiter.claim.slots.iter()) {
            self.counts[usize::from(slot.0)].waiters -= 1;
        }
        queue
    }

    pub(crate) fn requeue(&mut self, waiter: Waiter<W>) {
        for slot in waiter.claim.slots.iter() {
            self.counts[usize::from(slot.0)].waiters += 1;
        }
        self.queue.push(waiter);
    }

    /// Ends the holder's locks, and returns their mode and slots.
    pub(crate) fn release(&mut self, holder: RequestId) -> Option<(LockMode, SlotSet)> {
        let Lock { mode, slots, .. } = self.locks.remove(&holder)?;
        for slot in slots.iter() {
            self.counts[usize::from(slot.0)].locks[mode as usize] -= 1;
        }
        Some((mode, slots))
    }

    /// Renews the holder's locks and requests. Returns true if it has locked all of `slots`.
    pub(crate) fn renew(&mut self, holder: RequestId, slots: &SlotSet) -> bool {
        let claims = self.queue.iter_mut().map(|waiter| &mut waiter.claim);
        for claim in claims.filter(|claim| claim.holder == Some(holder)) {
            claim.age = 0;
        }
        let Some(lock) = self.locks.get_mut(&holder) else { return false };
        lock.age = lock.age.and(Some(0));
        slots.iter().all(|slot| lock.slots.contains(slot))
    }

    /// Returns the holders that have not renewed a lock which the claim needs. The caller must release them.
    pub(crate) fn overdue(&self, claim: &Claim) -> Vec<RequestId> {
        let is_overdue = |(holder, lock): &(&RequestId, &Lock)| {
            lock.age >= Some(EXPIRY_TICKS)
                && Some(**holder) != claim.holder
                && claim.conflicts_with(lock.mode)
                && claim.slots.iter().any(|slot| lock.slots.contains(slot))
        };
        self.locks.iter().filter(is_overdue).map(|(holder, _)| *holder).collect()
    }

    /// Returns the holders whose locks have expired. The caller must release them.
    pub(crate) fn tick(&mut self) -> Vec<RequestId> {
        for waiter in &mut self.queue {
            waiter.claim.age += 1;
        }
        let mut expired = Vec::new();
        for (holder, lock) in &mut self.locks {
            let Some(age) = &mut lock.age else { continue };
            *age += 1;
            let is_wanted = || lock.slots.iter().any(|slot| self.counts[usize::from(slot.0)].waiters > 0);
            if *age >= UNCONTENDED_EXPIRY_TICKS || *age >= EXPIRY_TICKS && is_wanted() {
                expired.push(*holder);
            }
        }
        expired
    }
}

impl<W> Waiter<W> {
    /// Returns true for the request of a driver that has stopped renewing it.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.claim.kind == ClaimKind::RemoteLock && self.claim.age >= EXPIRY_TICKS
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use LockMode::{Flush, Read, Write};

    fn id(sequence: u64) -> RequestId {
        RequestId { router: 1, sequence }
    }

    fn claim(holder: u64, mode: LockMode, slots: &[u16], kind: ClaimKind) -> Claim {
        Claim::new(Some(id(holder)), mode, slots.iter().copied().map(Slot).collect(), kind)
    }

    fn locked(mode: LockMode, kind: ClaimKind) -> LockTable<()> {
        let mut table = LockTable::default();
        table.grant(id(1), &claim(1, mode, &[1, 2], kind));
        table
    }

    #[test]
    fn modes_exclude_each_other() {
        for (held, wanted, admits_lock, admits_batch) in [
            (Read, Read, true, true),
            (Read, Write, false, false),
            (Write, Read, false, false),
            (Write, Write, false, false),
            (Flush, Read, false, true),
            (Flush, Write, false, true),
        ] {
            let table = locked(held, ClaimKind::LocalLock);
            let admits = |holder, slots, kind| table.admits(&claim(holder, wanted, slots, kind));
            assert_eq!(admits(2, &[2, 3], ClaimKind::LocalLock), admits_lock, "{held:?} {wanted:?}");
            assert_eq!(admits(2, &[2, 3], ClaimKind::Batch), admits_batch, "{held:?} {wanted:?}");
            assert!(admits(2, &[3], ClaimKind::LocalLock) && admits(1, &[2, 3], ClaimKind::Batch));
        }
    }

    #[test]
    fn only_new_transactions_yield_to_waiters() {
        let mut table = locked(Write, ClaimKind::LocalLock);
        table.wait(claim(2, Write, &[2, 3], ClaimKind::LocalLock), ());
        assert!(!table.admits(&claim(3, Write, &[3], ClaimKind::LocalLock)));
        assert!(table.admits(&claim(1, Write, &[3], ClaimKind::LocalLock)));
        assert!(table.admits(&claim(3, Write, &[3], ClaimKind::Batch)));
    }

    #[test]
    fn a_remote_lock_expires_when_it_is_wanted_and_not_renewed() {
        let expires_within = |table: &mut LockTable<()>, ticks| (0..ticks).any(|_| !table.tick().is_empty());
        let mut remote = locked(Write, ClaimKind::RemoteLock);
        let mut local = locked(Write, ClaimKind::LocalLock);
        assert!(!expires_within(&mut remote, 2 * EXPIRY_TICKS));
        assert!(remote.renew(id(1), &SlotSet::from(vec![Slot(1)])));
        assert!(!remote.renew(id(1), &SlotSet::from(vec![Slot(3)])));
        for table in [&mut remote, &mut local] {
            table.wait(claim(2, Write, &[1], ClaimKind::RemoteLock), ());
        }
        assert!(!expires_within(&mut remote, EXPIRY_TICKS - 1));
        assert_eq!(remote.tick(), [id(1)]);
        assert!(remote.take_queue()[0].is_abandoned());
        assert!(!expires_within(&mut local, 2 * UNCONTENDED_EXPIRY_TICKS));
    }

    proptest! {
        #[test]
        fn conflicting_locks_are_granted_one_at_a_time_in_order(
            requests in prop::collection::vec((any::<bool>(), prop::collection::vec(0u16..6, 1..4)), 1..20),
        ) {
            let claims: Vec<Claim> = (0..)
                .zip(&requests)
                .map(|(n, (writes, slots))| claim(n, if *writes { Write } else { Read }, slots, ClaimKind::LocalLock))
                .collect();
            let conflict =
                |a: &Claim, b: &Claim| a.conflicts_with(b.mode) && a.slots.iter().any(|s| b.slots.contains(s));
            let mut table = LockTable::default();
            let mut holding = Vec::new();
            let mut done = Vec::new();
            let mut queue: Vec<_> = (0..).zip(&claims).map(|(work, c)| Waiter { claim: c.clone(), work }).collect();
            while done.len() < claims.len() {
                for waiter in queue {
                    let n: usize = waiter.work;
                    if table.admits(&waiter.claim) {
                        prop_assert!(
                            (0..n).all(|earlier| done.contains(&earlier) || !conflict(&claims[earlier], &claims[n]))
                        );
                        table.grant(id(n as u64), &waiter.claim);
                        holding.push(n);
                    } else {
                        table.requeue(waiter);
                    }
                }
                let n = holding.pop().expect("no deadlock");
                table.release(id(n as u64));
                done.push(n);
                queue = table.take_queue();
            }
            prop_assert!(table.counts.iter().all(|counts| counts.locks == [0; 3] && counts.waiters == 0));
        }
    }
}
