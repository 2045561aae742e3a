//! Eviction and expiry in a replicated cache.
