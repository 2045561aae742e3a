//! Decides which due jobs this node may claim. It performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::base::slot::Partition;
use crate::jobs::route::Route;
use crate::storage::Role;
use crate::storage::jobs::DuePolicy;

/// How overdue a job must be before a replica other than its coordinator claims it. This covers a coordinator that has
/// stalled or has missed the job.
const TAKEOVER_MS: u64 = 1_000;

/// The work in progress on a node.
#[derive(Clone)]
pub(super) struct Slots {
    /// This node's role in each partition.
    pub(super) roles: Arc<[Role]>,
    routes: BTreeMap<String, RouteSlots>,
    claiming: BTreeSet<Bytes>,
    /// Jobs in progress, from their claim until their result is stored.
    jobs: usize,
    jobs_max: usize,
}

#[derive(Clone, Default)]
struct RouteSlots {
    /// The route as last read.
    cached: Option<Arc<Route>>,
    attempts: usize,
}

impl RouteSlots {
    /// One attempt may start before the route has been read.
    fn limit(&self) -> usize {
        self.cached.as_ref().map_or(1, |route| route.policy.concurrency as usize)
    }
}

impl Slots {
    pub(super) fn new(jobs_max: usize) -> Self {
        Self { roles: Arc::default(), routes: BTreeMap::new(), claiming: BTreeSet::new(), jobs: 0, jobs_max }
    }

    /// Reserves a slot for a job that is about to be claimed.
    pub(super) fn reserve(&mut self, route: &str, key: Bytes) {
        self.routes.entry(route.to_owned()).or_default().attempts += 1;
        self.claiming.insert(key);
        self.jobs += 1;
    }

    /// Lets polls select the job again.
    pub(super) fn end_claim(&mut self, key: &[u8]) {
        self.claiming.remove(key);
    }

    /// Frees the route's slot. Returns true if half of its slots are free now, which is worth an immediate poll.
    pub(super) fn end_attempt(&mut self, route: &str) -> bool {
        self.routes.get_mut(route).is_some_and(|slots| {
            slots.attempts -= 1;
            slots.attempts == slots.limit() / 2
        })
    }

    /// Frees the node's slot.
    pub(super) fn end_job(&mut self) {
        self.jobs -= 1;
    }

    pub(super) fn is_idle(&self) -> bool {
        self.jobs == 0
    }

    pub(super) fn cached_route(&mut self, id: &str) -> &mut Option<Arc<Route>> {
        &mut self.routes.entry(id.to_owned()).or_default().cached
    }

    /// Drops the cached routes that have no attempt in progress.
    pub(super) fn prune(&mut self) {
        self.routes.retain(|_, slots| slots.attempts > 0);
    }
}

impl DuePolicy for Slots {
    fn delay_ms(&self, partition: Partition) -> Option<u64> {
        match self.roles[partition.index()] {
            Role::Coordinator => Some(0),
            Role::Replica => Some(TAKEOVER_MS),
            Role::Behind | Role::None => None,
        }
    }

    fn capacity(&self, route: &str) -> usize {
        let slots = self.routes.get(route);
        let limit = slots.map_or(1, RouteSlots::limit);
        // A route holds no more than half as many slots as are free, so unresponsive routes leave room for others.
        limit.min((self.jobs_max - self.jobs).div_ceil(2)).saturating_sub(slots.map_or(0, |slots| slots.attempts))
    }

    fn skips(&self, key: &[u8]) -> bool {
        self.claiming.contains(key)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::jobs::route::{Policy, Target};

    const JOBS_MAX: usize = 4_096;

    fn cache(slots: &mut Slots, id: &str, concurrency: usize) {
        let policy = Policy { concurrency: concurrency as u32, ..Policy::default() };
        *slots.cached_route(id) = Some(Arc::new(Route { target: Target::Publish { channel: id.into() }, policy }));
    }

    #[test]
    fn each_route_gets_exactly_its_concurrency() {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut slots = Slots::new(JOBS_MAX);
        let mut running: [Vec<Bytes>; 3] = Default::default();
        for step in 0..10_000 {
            let n = rng.random_range(0..running.len());
            let route = n.to_string();
            let key = Bytes::from(step.to_string());
            let limit = rng.random_range(1..8);
            cache(&mut slots, &route, limit);
            assert_eq!(slots.capacity(&route), limit.saturating_sub(running[n].len()));
            if rng.random_bool(0.6) && slots.capacity(&route) > 0 {
                slots.reserve(&route, key.clone());
                running[n].push(key);
            } else if let Some(key) = running[n].pop() {
                assert!(slots.skips(&key));
                slots.end_claim(&key);
                slots.end_attempt(&route);
                slots.end_job();
                assert!(!slots.skips(&key));
            }
            slots.prune();
            assert_eq!(slots.is_idle(), running.iter().all(Vec::is_empty));
        }
    }

    #[test]
    fn unresponsive_routes_leave_room_for_another() {
        let mut slots = Slots::new(JOBS_MAX);
        for route in (0..60).map(|n| n.to_string()) {
            cache(&mut slots, &route, if route == "0" { JOBS_MAX } else { 32 });
            for _ in 0..slots.capacity(&route) {
                slots.reserve(&route, Bytes::new());
            }
        }
        cache(&mut slots, "healthy", 64);
        assert_eq!(slots.capacity("healthy"), 64);
    }
}
