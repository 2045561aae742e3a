//! Evaluates the replies to a quorum read of one key: the newest version, the stale replicas and the outcome of retried
//! requests.

use std::collections::BTreeMap;

use super::tally::{Progress, Tally};
use super::view::{PeerIx, Required};
use crate::base::entry::{Body, Entry, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::id::RequestId;
use crate::base::limits::{CLOCK_AHEAD_MAX, LARGE_VALUE_BYTES, RECENT_REQUEST_TTL};
use crate::base::outcome::Outcome;
use crate::base::system_key::is_system;
use crate::base::vec_map::VecMap;
use crate::protocol::causal::set::join_entries;
use crate::protocol::retention::decode_horizon;

#[cfg(test)]
mod tests;

/// The reply to a request that must not be executed again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The request was applied with this outcome.
    Done(Outcome),
    /// Whether the request was applied is unknown.
    InDoubt,
}

/// A version and whether it is a tombstone. Clock skew can make replicas disagree on expiry.
type State = (Version, bool);

fn state(entry: Option<&Entry>) -> State {
    entry.map_or((Version::ZERO, false), |entry| (entry.version, entry.body == Body::Tombstone))
}

/// Separates a real entry from the report of a replica's horizons: that for all values, and that for those with a TTL.
fn split_horizons(entry: Option<Entry>) -> (Option<Entry>, Version, Version) {
    let (entry, volatile) = match entry.as_ref().and_then(decode_horizon) {
        Some((horizon, Version::ZERO)) => (None, horizon),
        Some((horizon, version)) => (Some(Entry { version, body: Body::Tombstone }), horizon),
        None => (entry, Version::ZERO),
    };
    match entry {
        Some(Entry { version, body: Body::Tombstone }) if version.is_horizon() => (None, version, volatile),
        entry => (entry, Version::ZERO, volatile),
    }
}

/// Values up to this size are always sent with their versions.
const INLINE_BYTES_MAX: usize = 128;

/// Replaces a value with a reference if it is large, or if a replica that reported version `theirs` probably does not
/// need it: two versions from one coordinator usually differ by writes that are in flight.
pub(crate) fn abbreviate<'a>(key: &[u8], entry: EntryRef<'a>, theirs: Version) -> EntryRef<'a> {
    let bytes_max = if entry.version.origin == theirs.origin { INLINE_BYTES_MAX } else { LARGE_VALUE_BYTES };
    if entry.value_len() > bytes_max && !is_system(key) { entry.to_reference() } else { entry }
}

/// Age at which a request may have left every retry cache: the cache lifetime minus the skew of two clocks.
const FORGOTTEN_AFTER_MS: u64 = (RECENT_REQUEST_TTL.as_millis() - 2 * CLOCK_AHEAD_MAX.as_millis()) as u64;

/// The state of a quorum read of one key.
#[derive(Debug)]
pub struct KeyRead {
    now: UnixMs,
    required: Required,
    tally: Tally,
    ours: Option<Entry>,
    /// The newest entry, if newer than the local one.
    newer: Option<Entry>,
    /// The state reported by each other replica.
    theirs: VecMap<PeerIx, State>,
    /// Each cached outcome and the replicas that have it. A request started twice may have two.
    remembered: BTreeMap<(RequestId, Version), (Outcome, Vec<PeerIx>)>,
    /// Each replica's version, and the version since which its request history is complete.
    known: Vec<(Version, Version)>,
    declined: bool,
    /// The highest horizon of the replicas that lack the key.
    horizon: Version,
    /// The same, for the horizons that apply only to values with a TTL.
    volatile_horizon: Version,
}

impl KeyRead {
    /// Starts a read with the local entry `ours`.
    pub fn new(required: Required, me: PeerIx, ours: Option<Entry>, now: UnixMs) -> Self {
        let mut tally = Tally::new(required.clone());
        tally.acknowledge(me);
        let newer = None;
        let theirs = VecMap::new();
        let remembered = BTreeMap::new();
        let known = Vec::new();
        let (ours, horizon, volatile_horizon) = split_horizons(ours);
        Self {
            now,
            required,
            tally,
            ours,
            newer,
            theirs,
            remembered,
            known,
            declined: false,
            horizon,
            volatile_horizon,
        }
    }

    /// The local entry.
    pub fn ours(&self) -> Option<&Entry> {
        self.ours.as_ref()
    }

    /// The newest entry, if this node lacks it.
    pub fn newer(&self) -> Option<&Entry> {
        self.newer.as_ref()
    }

    /// The newest entry.
    pub fn newest(&self) -> Option<&Entry> {
        self.newer.as_ref().or(self.ours.as_ref())
    }

    /// The newest version, or [`Version::ZERO`] if there is no entry.
    pub fn newest_version(&self) -> Version {
        self.newest().map_or(Version::ZERO, |entry| entry.version)
    }

    /// The other replicas that answered.
    pub fn heard(&self) -> impl Iterator<Item = PeerIx> {
        self.theirs.keys().copied()
    }

    /// Records a replica's entry. An entry expired by the local clock becomes a tombstone.
    pub fn holds(&mut self, peer: PeerIx, entry: Option<Entry>) {
        let (entry, horizon, volatile_horizon) = split_horizons(entry);
        self.volatile_horizon = self.volatile_horizon.max(volatile_horizon);
        self.horizon = self.horizon.max(horizon);
        self.tally.acknowledge(peer);
        self.theirs.insert(peer, state(entry.as_ref()));
        if let Some(entry) = entry {
            let best = self.newest().map(Entry::as_ref);
            let entry = best.and_then(|best| join_entries(best, entry.as_ref())).unwrap_or(entry);
            if best.is_none_or(|best| entry.as_ref().merge_order_at(&best, self.now).is_gt()) {
                self.newer = Some(entry.as_of(self.now));
            }
        }
    }

    /// Deletes the newest value if a replica may have dropped a later write. Call it after the last reply.
    pub(crate) fn apply_horizon(&mut self) {
        let is_stale = |entry: &&Entry| match entry.body {
            Body::Live { deadline: Some(_), .. } => entry.version < self.horizon.max(self.volatile_horizon),
            Body::Live { deadline: None, .. } => entry.version < self.horizon,
            Body::Tombstone => false,
        };
        if let Some(stale) = self.newest().filter(is_stale) {
            self.newer = Some(Entry { version: stale.version.successor(), body: Body::Tombstone });
        }
    }

    /// Records a temporary refusal.
    pub fn declines(&mut self, peer: PeerIx) {
        self.declined = true;
        self.tally.fail(peer);
    }

    /// Records that a replica did not answer.
    pub fn is_lost(&mut self, peer: PeerIx) {
        self.tally.fail(peer);
    }

    /// Records an outcome from a replica's retry cache.
    pub fn remembers(&mut self, peer: PeerIx, request: RequestId, outcome: Outcome) {
        self.remembered.entry((request, outcome.version)).or_insert_with(|| (outcome, Vec::new())).1.push(peer);
    }

    /// Records that a replica has the complete request history from `since` to `version`.
    pub fn knows_since(&mut self, version: Version, since: Version) {
        self.known.push((version, since));
    }

    /// The version that another replica said it holds.
    pub fn version_of(&self, peer: PeerIx) -> Option<Version> {
        self.theirs.get(&peer).map(|(version, _)| *version)
    }

    /// Whether enough replicas have answered.
    pub fn progress(&self) -> Progress {
        self.tally.progress()
    }

    /// Returns true if enough replicas are not known to be down.
    pub fn may_be_met(&self, is_down: impl Fn(PeerIx) -> bool) -> bool {
        self.required.is_met_by(&|peer| !is_down(*peer))
    }

    /// Returns true if a retry may get more answers.
    pub fn is_retryable(&self) -> bool {
        self.declined
    }

    /// The request that wrote the newest version. It is replicated with the entry so that retries find it.
    pub fn behind_newest(&self) -> Option<(RequestId, &Outcome)> {
        let newest = self.newest_version();
        let mut behind =
            self.remembered.iter().filter(|((_, version), _)| *version == newest && newest > Version::ZERO);
        behind.next().map(|((request, _), (outcome, _))| (*request, outcome))
    }

    /// Whether a replica that answered lacks the newest version, or the request behind it.
    pub fn lacks(&self, peer: PeerIx) -> bool {
        let newest = self.newest_version();
        let knows = |(request, _)| self.remembered[&(request, newest)].1.contains(&peer);
        self.theirs.get(&peer).is_some_and(|theirs| *theirs < state(self.newest()))
            || newest > Version::ZERO && !self.behind_newest().is_none_or(knows)
    }

    /// Returns true if enough replicas have the newest version, given the repair results in `taken`.
    pub fn is_settled(&self, me: PeerIx, taken: impl Fn(PeerIx) -> Option<bool>) -> bool {
        let mut tally = Tally::new(self.required.clone());
        tally.acknowledge(me);
        for (peer, theirs) in &self.theirs {
            if taken(*peer).unwrap_or(*theirs >= state(self.newest())) {
                tally.acknowledge(*peer);
            }
        }
        tally.progress() == Progress::Met
    }

    /// Returns verdicts for the requests that must not be executed now.
    ///
    /// A cached request was applied if it wrote the newest version or reached a majority. Otherwise it is in doubt: a
    /// later write may or may not have seen it. An uncached retry first attempted at `begun_ms` is also in doubt,
    /// unless it is recent and either the newest version predates it or a replica has the complete history since then.
    pub fn verdicts(
        &self,
        majority: &Required,
        requests: &[RequestId],
        begun_ms: Option<UnixMs>,
    ) -> BTreeMap<RequestId, Verdict> {
        let newest = self.newest_version();
        let mut verdicts = BTreeMap::new();
        for ((request, _), (outcome, by)) in &self.remembered {
            let mut tally = Tally::new(majority.clone());
            for peer in by {
                tally.acknowledge(*peer);
            }
            if outcome.version == newest || tally.progress() == Progress::Met {
                verdicts.insert(*request, Verdict::Done(outcome.clone()));
            } else {
                verdicts.entry(*request).or_insert(Verdict::InDoubt);
            }
        }

        let Some(begun_ms) = begun_ms else { return verdicts };
        // Clock skew is bounded, because versions further ahead are rejected.
        let begun = Version::earliest_at(begun_ms.saturating_sub(CLOCK_AHEAD_MAX.as_millis() as u64));
        let known = self.known.iter().any(|(version, since)| *version == newest && *since < begun);
        let is_forgotten = begun_ms.saturating_add(FORGOTTEN_AFTER_MS) < self.now;
        if is_forgotten || newest >= begun && !known {
            for request in requests {
                verdicts.entry(*request).or_insert(Verdict::InDoubt);
            }
        }
        verdicts
    }
}

#[doc(hidden)]
pub use super::deprecated::quorum_read::*;
