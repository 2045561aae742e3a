//! Per-key leases for writes at `quorum` or `all`: an in-memory acceptor of single-decree Paxos.
//!
//! Before a read-modify-write, the coordinator reads a quorum. Each responding replica leases it the key for
//! [`LEASE_MAX`]. The replica rejects other coordinators' writes during that time, and accepts leased writes only while
//! the lease is valid. Competing coordinators therefore cannot overwrite each other's reads.
//!
//! This follows "CASPaxos" (Rystsov, 2018), except that versions are ordered by time instead of ballot, to preserve
//! last-writer-wins elsewhere. A holder's versions must be within [`LEASE_STAMPS_MAX`] of its ballot, and the next
//! ballot must be above that window. A write left on a minority thus loses to the next holder's writes.
//!
//! A retry must not run if its effect may already be in the value. Each replica therefore tracks the unbroken chain of
//! writes that it accepted for a key. A request of that period that it has no record of was not applied.
//!
//! Discarding a lease is safe: writes under unknown leases are rejected, as are ballots below those of discarded
//! leases.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;

use super::fifo_map::FifoMap;
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::{ACTIVE_LEASES_MAX, LEASE_MAX, LEASE_STAMPS_MAX, LEASES_MAX};
use crate::base::round_trip::RoundTrip;
use crate::storage::table::PREFETCH_BATCH;

#[cfg(test)]
mod tests;

const LEASE_MS: u64 = LEASE_MAX.as_millis() as u64;
const STAMPS_MS: u64 = LEASE_STAMPS_MAX.as_millis() as u64;
/// A holder cannot renew its lease for this long after another coordinator requested it.
const CONTENDED_MS: u64 = 100;
/// How long an expired lease is retained before an insert may purge it.
const RETENTION_MS: u64 = 5_000;
/// Maximum leases purged per insert, which bounds latency after an idle period.
const PURGED_PER_LEASE: usize = 2;
/// A requested lease is copied to the back of the queue once this many newer ones exist.
const REQUEUE_AFTER: usize = LEASES_MAX / 4;

/// The key is leased to another coordinator. No lease was granted and no write applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leased {
    /// The next ballot or version must be above this.
    pub above: Version,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    /// The hash of the key.
    id: u64,
    /// The holder's first ballot in this lease. Its origin identifies the holder.
    since: Version,
    /// Exclusive upper bound of the holder's versions.
    version_limit: Version,
    until: UnixMs,
    /// When another coordinator last requested the lease.
    wanted: Option<UnixMs>,
    /// Start and end of the unbroken chain of accepted writes. The start is the first write's base version, or its own
    /// version if the base is unknown.
    chain: (Version, Version),
}

impl Lease {
    fn new(id: u64, ballot: Version, now: UnixMs, round_trip: RoundTrip) -> Self {
        Self {
            id,
            since: ballot,
            version_limit: version_limit_for(ballot, round_trip),
            until: now + lease_ms(round_trip),
            wanted: None,
            chain: (Version::ZERO, Version::ZERO),
        }
    }

    /// A lease that would outlast a new one predates a backward clock jump and counts as expired.
    fn is_active(&self, now: UnixMs, round_trip: RoundTrip) -> bool {
        now < self.until && self.until <= now + lease_ms(round_trip)
    }

    fn is_contended(&self, now: UnixMs, round_trip: RoundTrip) -> bool {
        self.wanted.is_some_and(|at| now.abs_diff(at) < round_trip.allow_ms(CONTENDED_MS, 2))
    }
}

#[inline]
pub(crate) fn lease_ms(round_trip: RoundTrip) -> u64 {
    round_trip.allow_ms(LEASE_MS, 3)
}

/// Exclusive upper bound of the versions written under a ballot, with the default `--max-round-trip`.
pub fn version_limit(ballot: Version) -> Version {
    version_limit_for(ballot, RoundTrip::DEFAULT)
}

#[inline]
pub(crate) fn version_limit_for(ballot: Version, round_trip: RoundTrip) -> Version {
    Version::earliest_at(ballot.unix_ms() + round_trip.allow_ms(STAMPS_MS, 2))
}

/// The leases granted by one store, in a bounded table.
#[derive(Debug)]
pub struct Leases {
    /// Indexed by key hash. Colliding keys share a lease, which only causes a delay.
    held: FifoMap<Lease>,
    hash: FixedState,
    /// Exclusive upper bound of the versions written under discarded leases.
    forgotten: Version,
    /// Leases age by their own time, which lags by `suspended_ms` and stands still while this is set.
    suspended_at: Option<UnixMs>,
    suspended_ms: u64,
    /// Determines the length of new leases.
    pub(crate) round_trip: RoundTrip,
}

impl Leases {
    /// Creates an empty table. `seed` must be secret, so that clients cannot craft collisions.
    pub fn new(seed: u64) -> Self {
        let held = FifoMap::new(ACTIVE_LEASES_MAX, 0);
        let hash = FixedState::with_seed(!seed);
        Self {
            held,
            hash,
            forgotten: Version::ZERO,
            suspended_at: None,
            suspended_ms: 0,
            round_trip: RoundTrip::DEFAULT,
        }
    }

    /// Stops or resumes the ageing of all leases. A longer lease is always safe.
    pub(crate) fn set_suspended(&mut self, is_suspended: bool, now: UnixMs) {
        if is_suspended {
            self.suspended_at.get_or_insert(now);
        } else if let Some(since) = self.suspended_at.take() {
            self.suspended_ms += now.saturating_sub(since);
        }
    }

    #[inline]
    fn lease_time(&self, now: UnixMs) -> UnixMs {
        self.suspended_at.unwrap_or(now).saturating_sub(self.suspended_ms)
    }

    #[inline]
    fn is_active(&self, lease: &Lease, now: UnixMs) -> bool {
        lease.is_active(self.lease_time(now), self.round_trip)
    }

    /// Grants the lease on `key` to the ballot's coordinator, or renews it if uncontended.
    ///
    /// # Errors
    /// [`Leased`] if another coordinator holds or awaits it, or `ballot` is below the previous lease's version bound.
    pub fn acquire(&mut self, key: &[u8], ballot: Version, now: UnixMs) -> Result<(), Leased> {
        let id = self.hash.hash_one(key);
        let now = self.lease_time(now);
        let round_trip = self.round_trip;

        let Some(lease) = self.touch(id, now) else {
            if ballot < self.forgotten {
                return Err(Leased { above: self.forgotten });
            }
            self.make_room(now);
            self.held.push(id, Lease::new(id, ballot, now, round_trip));
            return Ok(());
        };

        let refused = Err(Leased { above: lease.version_limit });
        let active = lease.is_active(now, round_trip);
        let wanted = lease.is_contended(now, round_trip);
        if lease.since.origin == ballot.origin {
            if ballot < lease.since || wanted && !active {
                return refused;
            }
            lease.version_limit = lease.version_limit.max(version_limit_for(ballot, round_trip));
            if !wanted {
                lease.until = now + lease_ms(round_trip);
            }
            return Ok(());
        }

        if active {
            lease.wanted = Some(now);
        }
        if active || ballot < lease.version_limit {
            return refused;
        }

        *lease = Lease { chain: lease.chain, ..Lease::new(id, ballot, now, round_trip) };
        Ok(())
    }

    /// Records an accepted write and its base version ([`Version::ZERO`] if unknown). Ignores keys without a lease
    /// record.
    pub fn record_write(&mut self, key: &[u8], base: Version, version: Version) {
        if self.held.is_empty() {
            return;
        }
        if let Some(lease) = self.index_of(self.hash.hash_one(key)).and_then(|index| self.held.get_mut(index)) {
            let follows = base > Version::ZERO && lease.chain.1 == base;
            // The lease holder read a quorum, so no other write lies between the base and this one.
            let first = match base {
                _ if follows => lease.chain.0,
                Version::ZERO => version,
                _ => base,
            };
            lease.chain = (first, version);
        }
    }

    /// The version after which this replica accepted every write leading to `held`.
    pub fn known_since(&self, key: &[u8], held: Version) -> Option<Version> {
        let lease = self.get(key)?;
        (lease.chain.1 == held && held > Version::ZERO).then_some(lease.chain.0)
    }

    /// Returns true if the lease for this ballot is still valid.
    pub fn covers(&self, key: &[u8], ballot: Version, now: UnixMs) -> bool {
        if injected_bug!(IgnoredLease) {
            return true;
        }
        let lease = self.get(key);
        lease.is_some_and(|l| l.since.origin == ballot.origin && l.since <= ballot && self.is_active(l, now))
    }

    /// Checks whether a write without a lease may be accepted.
    ///
    /// # Errors
    /// [`Leased`] if another coordinator holds the lease, or `version` is below a previous lease's version bound.
    pub fn admits(&self, key: &[u8], version: Version, now: UnixMs) -> Result<(), Leased> {
        // Fast path: no read-modify-write is in flight.
        if self.held.is_empty() && version >= self.forgotten {
            return Ok(());
        }
        match self.get(key) {
            // The holder's writes from before the lease get no special treatment.
            Some(lease) if lease.since.origin == version.origin && version >= lease.since => Ok(()),
            Some(lease) if self.is_active(lease, now) || version < lease.version_limit => {
                Err(Leased { above: lease.version_limit })
            }
            None if version < self.forgotten => Err(Leased { above: self.forgotten }),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns true if the key is leased to a coordinator other than `origin`.
    pub fn is_held_by_other(&self, key: &[u8], origin: u32, now: UnixMs) -> bool {
        let lease = self.get(key);
        lease.is_some_and(|lease| lease.since.origin != origin && self.is_active(lease, now))
    }

    /// Prefetches the leases of up to [`PREFETCH_BATCH`] keys.
    pub(crate) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        if self.held.is_empty() {
            return;
        }
        let ids: smallvec::SmallVec<[u64; PREFETCH_BATCH]> = keys.map(|key| self.hash.hash_one(key)).collect();
        for id in &ids {
            self.held.prefetch_bucket(*id);
        }
        for id in &ids {
            self.held.prefetch_item(*id);
        }
    }

    fn index_of(&self, id: u64) -> Option<usize> {
        self.held.find(id, |lease| lease.id == id)
    }

    fn get(&self, key: &[u8]) -> Option<&Lease> {
        if self.held.is_empty() {
            return None;
        }
        self.held.get(self.index_of(self.hash.hash_one(key))?)
    }

    /// Returns a lease, and keeps it from being dropped soon. A copy hides the original, which is dropped first.
    fn touch(&mut self, id: u64, now: UnixMs) -> Option<&mut Lease> {
        let mut index = self.index_of(id)?;
        if self.held.len() - index > REQUEUE_AFTER {
            let lease = *self.held.get(index)?;
            self.make_room(now);
            index = self.held.len();
            self.held.push(id, lease);
        }
        self.held.get_mut(index)
    }

    fn make_room(&mut self, now: UnixMs) {
        for _ in 0..PURGED_PER_LEASE {
            let Some(oldest) = self.held.get(0) else { return };
            let is_kept = match self.held.len() {
                ..LEASES_MAX => now < oldest.until.saturating_add(RETENTION_MS),
                LEASES_MAX..ACTIVE_LEASES_MAX => oldest.is_active(now, self.round_trip),
                _ => false,
            };
            if is_kept {
                return;
            }
            self.forgotten = self.forgotten.max(oldest.version_limit);
            self.held.pop();
        }
    }
}
