//! Locks slots on all stores of this node, in an order that rules out deadlocks.
//!
//! [`super::locks`] defines *holder* and *driver*.
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

use std::cell::Cell;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::locks::{Lock, Release, Renew};
use super::shards::Local;
use crate::actors::runtime::task::join_all;
use crate::base::id::RequestId;
use crate::base::lock::SlotSet;
use crate::base::slot::Partition;
use crate::protocol::locks::{Acquire, Grant, KeyState};
use crate::storage::ValueCopy;

/// Locks all `targets`, such as stores, which are in an order that every transaction shares. `lock` gets a target and
/// whether to wait. Returns `None` if it fails, and the caller must then release all targets.
///
/// All targets are tried at once. To wait for one, the transaction first releases the later ones, so no cycle of
/// waiters can form. Each wait ends with a lock that is not given up again, so no transaction starves.
pub(crate) async fn lock_in_order<P, G>(
    targets: &[P],
    waits: bool,
    lock: impl AsyncFn(&P, bool) -> Option<G>,
    release: impl Fn(&P),
) -> Option<Vec<G>> {
    let mut granted = Vec::with_capacity(targets.len());
    while granted.len() < targets.len() {
        let rest = &targets[granted.len()..];
        if rest.len() > 1 || !waits {
            let tried = join_all(rest.iter().map(|target| lock(target, false))).await;
            let first_failed = tried.iter().position(Option::is_none).unwrap_or(rest.len());
            for (target, grant) in rest.iter().zip(&tried).skip(first_failed) {
                if grant.is_some() {
                    release(target);
                }
            }
            granted.extend(tried.into_iter().take(first_failed).flatten());
        }

        if let Some(target) = targets.get(granted.len()) {
            if !waits {
                return None;
            }
            granted.push(lock(target, true).await?);
        }
    }
    Some(granted)
}

impl Local {
    /// The slots of each store that has any.
    fn by_shard(&self, slots: &SlotSet) -> Vec<(usize, SlotSet)> {
        let mut shards = vec![Vec::new(); self.stores.len()];
        for slot in slots.iter() {
            shards[self.shard_of(slot.partition())].push(slot);
        }
        shards.into_iter().map(SlotSet::from).enumerate().filter(|(_, slots)| !slots.is_empty()).collect()
    }

    /// Locks slots. A driver that `is_local` also gets a copy of each key's value, if that is in memory.
    pub(crate) async fn lock(&self, request: &Acquire, is_local: bool) -> Option<(Grant, Vec<Option<ValueCopy>>)> {
        let shard_of = |key: &Bytes| self.shard_of(Partition::of(key));
        let shards = self.by_shard(&request.slots);
        let key_shards = Vec::from_iter(request.keys.iter().map(shard_of));
        let indexes_in = |shard: usize| {
            key_shards.iter().enumerate().filter(move |(_, key_shard)| **key_shard == shard).map(|(index, _)| index)
        };

        // A request expires at a certain age unless its driver renews it. The age carries over between stores, or a
        // dead driver's request would get a full lifetime on each.
        let age = Cell::new(0);
        let lock = async |(shard, slots): &(usize, SlotSet), waits| {
            let keys = indexes_in(*shard).map(|index| request.keys[index].clone()).collect();
            let request = Acquire { slots: slots.clone(), keys, waits, ..*request };
            let (to, locked) = oneshot::channel();
            self.stores[*shard].do_send(Lock { request, is_local, age: age.get(), to });
            let locked = locked.await.ok()?;
            age.set(locked.age);
            Some(locked)
        };
        let release = |(shard, _): &(usize, SlotSet)| self.stores[*shard].do_send(Release(request.holder));

        let Some(granted) = lock_in_order(&shards, request.waits, lock, release).await else {
            for shard in &shards {
                release(shard);
            }
            return None;
        };

        // Put the stores' results back in the order of the request's keys.
        let mut grant =
            Grant { keys: vec![KeyState::default(); key_shards.len()], capacities: vec![None; self.stores.len()] };
        let mut copies = Vec::from_iter(key_shards.iter().map(|_| None));
        for ((shard, _), locked) in shards.iter().zip(granted) {
            grant.capacities[*shard] = Some(locked.capacity);
            for (index, (state, copy)) in indexes_in(*shard).zip(locked.keys) {
                grant.keys[index] = state;
                copies[index] = copy;
            }
        }
        Some((grant, copies))
    }

    /// Renews locks and requests. Returns true if the holder has all `slots`.
    pub(crate) async fn renew_locks(&self, holder: RequestId, slots: &SlotSet) -> bool {
        let renewals =
            self.by_shard(slots).into_iter().map(|(shard, slots)| self.stores[shard].send(Renew(holder, slots)));
        join_all(renewals).await.into_iter().all(|is_held| is_held == Ok(true))
    }

    pub(crate) fn release_locks(&self, holder: RequestId, slots: &SlotSet) {
        for (shard, _) in self.by_shard(slots) {
            self.stores[shard].do_send(Release(holder));
        }
    }
}
