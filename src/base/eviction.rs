//! Eviction policies and their names.

/// The policy applied when a write would exceed the memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    /// Evicts the least recently used keys.
    Lru,
    /// Evicts the least frequently used keys. Access counts decay over time.
    Lfu,
    /// The write is refused with `OOM`.
    Refuse,
    /// Offloads the least recently used values to disk. No key is lost.
    Disk,
}

/// Each policy with its Trellis and Redis names.
const NAMES: [(Eviction, &str, &str); 4] = [
    (Eviction::Lru, "lru", "allkeys-lru"),
    (Eviction::Lfu, "lfu", "allkeys-lfu"),
    (Eviction::Refuse, "none", "noeviction"),
    // Clients see no eviction here either. A lookup of `noeviction` finds the row above.
    (Eviction::Disk, "disk", "noeviction"),
];

impl Eviction {
    /// Looks up a policy by its Trellis or Redis name.
    pub fn named(name: &str) -> Option<Self> {
        NAMES.iter().find(|(_, own, redis)| name == *own || name == *redis).map(|(policy, ..)| *policy)
    }

    /// Looks up a policy by its Redis name, ignoring case.
    pub fn redis_named(name: &[u8]) -> Option<Self> {
        NAMES.iter().find(|(.., redis)| name.eq_ignore_ascii_case(redis.as_bytes())).map(|(policy, ..)| *policy)
    }

    /// Redis's name.
    pub fn redis_name(self) -> &'static str {
        NAMES.iter().find(|(policy, ..)| *policy == self).map_or("", |(.., redis)| *redis)
    }

    /// Returns the policy after a client requests `other`. `Disk` and `Refuse` share a Redis name, so requesting
    /// `Refuse` leaves `Disk` in place.
    pub fn changed_to(self, other: Self) -> Self {
        if (self, other) == (Self::Disk, Self::Refuse) { self } else { other }
    }

    /// Returns true if the policy removes keys.
    pub fn evicts(self) -> bool {
        matches!(self, Self::Lru | Self::Lfu)
    }

    /// Returns true if the policy tracks accesses.
    pub fn has_order(self) -> bool {
        self != Self::Refuse
    }
}

/// Which key a cache evicts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// The least recently or least frequently used.
    Use,
    /// The one that expires first.
    Expiry,
    Random,
}

/// A complete policy. [`Eviction`] is a released type, and has no variants for most of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    pub(crate) eviction: Eviction,
    /// Only keys with a TTL are evicted.
    pub(crate) is_volatile: bool,
    pub(crate) order: Order,
}

/// The policies that have no variant in [`Eviction`], with their Redis names.
const POLICIES: [(Policy, &str); 5] = [
    (Policy { eviction: Eviction::Lru, is_volatile: true, order: Order::Use }, "volatile-lru"),
    (Policy { eviction: Eviction::Lfu, is_volatile: true, order: Order::Use }, "volatile-lfu"),
    (Policy { eviction: Eviction::Lru, is_volatile: true, order: Order::Random }, "volatile-random"),
    (Policy { eviction: Eviction::Lru, is_volatile: true, order: Order::Expiry }, "volatile-ttl"),
    (Policy { eviction: Eviction::Lru, is_volatile: false, order: Order::Random }, "allkeys-random"),
];

impl From<Eviction> for Policy {
    fn from(eviction: Eviction) -> Self {
        Self { eviction, is_volatile: false, order: Order::Use }
    }
}

impl Policy {
    /// Looks up a policy by its Trellis or Redis name, ignoring case.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Eviction::named(&name.to_ascii_lowercase()).map(Self::from).or_else(|| Self::redis_named(name.as_bytes()))
    }

    /// Looks up a policy by its Redis name, ignoring case.
    pub(crate) fn redis_named(name: &[u8]) -> Option<Self> {
        let found = POLICIES.iter().find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(policy, _)| *policy).or_else(|| Eviction::redis_named(name).map(Self::from))
    }

    pub(crate) fn redis_name(self) -> &'static str {
        POLICIES.iter().find(|(policy, _)| *policy == self).map_or(self.eviction.redis_name(), |(_, name)| name)
    }

    /// Like [`Self::redis_name`], but tells `disk` from `noeviction`.
    pub(crate) fn name(self) -> &'static str {
        if self.eviction == Eviction::Disk { "disk" } else { self.redis_name() }
    }

    /// The closest [`Eviction`] that keeps every key that this policy keeps.
    pub(crate) fn to_eviction(self) -> Eviction {
        if self.is_volatile { Eviction::Refuse } else { self.eviction }
    }

    /// See [`Eviction::changed_to`].
    pub(crate) fn changed_to(self, other: Self) -> Self {
        Self { eviction: self.eviction.changed_to(other.eviction), ..other }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_redis_policy_keeps_its_name() {
        for name in POLICIES.map(|(_, name)| name).into_iter().chain(["allkeys-lru", "allkeys-lfu", "noeviction"]) {
            let policy = Policy::named(&name.to_uppercase()).unwrap();
            assert_eq!((policy.redis_name(), policy.is_volatile), (name, name.starts_with("volatile")));
            assert_eq!(policy.to_eviction().evicts(), name.starts_with("allkeys"));
        }
    }

    #[test]
    fn each_policy_has_two_names() {
        assert_eq!((Eviction::named("disk"), Eviction::Disk.redis_name()), (Some(Eviction::Disk), "noeviction"));
        for (policy, own, redis) in NAMES.into_iter().filter(|(policy, ..)| *policy != Eviction::Disk) {
            assert_eq!((Eviction::named(own), Eviction::named(redis)), (Some(policy), Some(policy)));
            assert_eq!(Eviction::redis_named(policy.redis_name().to_uppercase().as_bytes()), Some(policy));
        }
        assert_eq!((Eviction::named("LRU"), Eviction::redis_named(b"lru")), (None, None));
    }
}
