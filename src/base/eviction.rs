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

#[cfg(test)]
mod tests {
    use super::*;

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
