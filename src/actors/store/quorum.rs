//! The replica side of operations at `quorum` or `all`: serves quorum reads, grants leases and validates writes. The
//! rules are in `storage::concurrency::lease` and `cluster::view`; the coordinator is in `router::coordinator`.

use actix::prelude::*;
use tokio::sync::oneshot;

use super::deferred::OnStall;
use super::persistence::Persistence;
use super::{
    Ballot, DeferredReply, Execute, Executed, Held, KeyQuery, MergeResult, Outbound, QuorumContext, QuorumRead,
    QuorumReadReply, Restamp, StoreActor,
};
use crate::base::counters::Counter;
use crate::base::entry::BodyRef;
use crate::base::hlc::{UnixMs, Version};
use crate::base::id::RequestId;
use crate::base::limits::CLOCK_AHEAD_MAX;
use crate::base::outcome::Outcome;
use crate::base::slot::Partition;
use crate::cluster::view::View;
use crate::commands::generic;
use crate::disk::Room;
use crate::protocol::native::{QuorumWriteMeta, Refusal};
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::{KeyLocation, Leased, PREFETCH_BATCH, version_limit_for};

impl QuorumContext {
    /// Returns the quorum metadata for operation `n`, which overwrites version `base`.
    pub(super) fn counted(&self, n: usize, base: Version) -> QuorumWriteMeta {
        QuorumWriteMeta { route: self.routes[n], base, lease: self.leased[n].then_some(self.ballot) }
    }
}

impl StoreActor {
    /// Returns true if the batch's leases, routes and retry results are still valid.
    pub(super) fn is_still_valid(&self, batch: &Execute, now: UnixMs) -> bool {
        let Some(quorum) = &batch.grounds else { return true };
        let view = self.view.load();
        let stamp = self.core.next_stamp(now);
        let in_time =
            !quorum.leased.contains(&true) || stamp < version_limit_for(quorum.ballot, view.assumed_round_trip);
        // A duplicate of the request may have been executed here since this quorum read.
        let done_since = |request: &RequestId| {
            !quorum.settled.contains_key(request) && self.recent.recall(*request, now).is_some_and(Outcome::has_changed)
        };
        in_time
            && !batch.request_ids().any(done_since)
            && batch.ops.iter().enumerate().all(|(n, op)| {
                if n % PREFETCH_BATCH == 0 {
                    self.leases.prefetch(batch.ops[n..].iter().take(PREFETCH_BATCH).map(|op| &op.key[..]));
                }
                let ours = if quorum.leased[n] {
                    self.leases.covers(&op.key, quorum.ballot, now)
                        && generic::other_stored_keys(op).all(|key| self.leases.covers(&key, quorum.ballot, now))
                } else {
                    !op.act.writes() || self.leases.admits(&op.key, stamp, now).is_ok()
                };
                ours && view.route(Partition::of(&op.key)).mark == quorum.routes[n]
            })
    }

    /// Checks whether leases and the route allow merging an entry with `version`.
    pub(super) fn check_merge(
        &mut self,
        key: &[u8],
        version: Version,
        counted: Option<QuorumWriteMeta>,
        now: UnixMs,
    ) -> Result<(), MergeResult> {
        let Some(QuorumWriteMeta { route, lease, .. }) = counted else {
            // Repair and writes at `one` must respect another coordinator's lease. Repair resends the entry later, when
            // it wins if it is newer than the leased writes.
            return if self.leases.is_held_by_other(key, version.origin, now) {
                self.counters.inc(Counter::LeasesRefused);
                Err(MergeResult::Refused(Refusal::Lease))
            } else {
                Ok(())
            };
        };
        if self.view.load().route(Partition::of(key)).mark != route {
            self.counters.inc(Counter::RoutesRefused);
            return Err(MergeResult::Refused(Refusal::Route));
        }
        let admitted = match lease {
            Some(ballot) if self.leases.covers(key, ballot, now) => Ok(()),
            Some(_) => Err(MergeResult::Refused(Refusal::Lease)),
            None => self.leases.admits(key, version, now).map_err(|Leased { above }| MergeResult::Newer(above)),
        };
        if admitted.is_err() {
            self.counters.inc(Counter::LeasesRefused);
        }
        admitted
    }

    fn read_and_lease(
        &mut self,
        view: &View,
        question: &KeyQuery,
        location: KeyLocation,
        ballot: Option<Version>,
        above: Version,
        now: UnixMs,
    ) -> Held {
        let partition = Partition::of(&question.key);
        if view.route(partition).mark != question.route {
            self.counters.inc(Counter::RoutesRefused);
            return Held::OtherRoute;
        }
        if question.lease {
            // There is no ballot if the other coordinator's versions are too far ahead. This clock will catch up.
            let granted =
                ballot.ok_or(Leased { above }).and_then(|ballot| self.leases.acquire(&question.key, ballot, now));
            if let Err(Leased { above }) = granted {
                self.counters.inc(Counter::LeasesRefused);
                return Held::Leased(above);
            }
        }
        // Report expiry, so that a replica with a slower clock cannot make the key reappear.
        let entry = self.core.peek_located(location, &question.key, &mut self.arena).map(|entry| entry.as_of(now));
        // Report the flush version for every absent key, because another replica may have missed the flush.
        Held::Entry(entry.or_else(|| self.absent(&question.key)), self.core.gc_watermark(partition))
    }

    /// The version since which this store remembers every request that led to `held`.
    fn known_since(&self, key: &[u8], held: &Held) -> Option<Version> {
        let Held::Entry(Some(entry), _) = held else { return None };
        Some(self.leases.known_since(key, entry.version)?.max(self.recent.forgotten()))
    }

    /// Returns true if the key has the value of its last quorum write, and that write followed `ballot`.
    fn has_last_write(&self, key: &[u8], ballot: Version) -> bool {
        self.core.peek(key).is_some_and(|entry| {
            !matches!(entry.body, BodyRef::Tombstone)
                && entry.version > ballot
                && self.leases.known_since(key, entry.version).is_some()
        })
    }
}

/// Executes a batch under the leases of an earlier one. Reports it as late if anything but a quorum write, such as
/// eviction or a flush, has changed a key.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct ExecuteLeased {
    pub(crate) batch: Execute,
    pub(crate) to: oneshot::Sender<Executed>,
}

handlers!(
    fn handle(self: &mut StoreActor, ExecuteLeased { batch, to }: ExecuteLeased, ctx: &mut Context<Self>) {
        let is_current =
            |quorum: &QuorumContext| batch.ops.iter().all(|op| self.has_last_write(&op.key, quorum.ballot));
        let executed: DeferredReply<Execute> = match batch.grounds.as_deref().is_some_and(is_current) {
            true => self.handle(batch, ctx),
            false => DeferredReply::now(Executed { late: true, ..Executed::default() }),
        };
        executed.deliver(move |executed| drop(to.send(executed)));
    }
);

impl StoreActor {
    /// Returns true if the coordinator should form its quorum from other replicas: during a long fetch, and if the disk
    /// would refuse the write that a lease is for.
    #[inline]
    fn should_abstain(&self, view: &View, question: &KeyQuery, now: UnixMs) -> bool {
        let refuses_writes =
            |disk: &Persistence| disk.is_failed() || disk.room() == Room::Critical && !view.standby.has_peers_behind();
        self.transfers.is_slow(&question.key, now, self.clock.round_trip)
            || question.lease
                && self.persistence.as_ref().is_some_and(refuses_writes)
                && view.route(Partition::of(&question.key)).replicas().all(|peer| view.is_alive(peer))
    }
}

handlers!(
    fn handle(self: &mut StoreActor, read_request: QuorumRead, ctx: &mut Context<Self>) -> DeferredReply<QuorumRead> {
        let read_request = match self.with_values(read_request, ctx) {
            Ok(read_request) => read_request,
            Err(deferred) => return deferred,
        };
        let now = self.clock.unix_ms();
        let leases = read_request.questions.iter().any(|question| question.lease);
        let (ballot, above) = match read_request.ballot {
            Ballot::Of(ballot) if ballot.unix_ms() > now + CLOCK_AHEAD_MAX.as_millis() as u64 => {
                self.counters.inc(Counter::EntriesFarFuture);
                self.clock.request_check();
                (None, ballot)
            }
            Ballot::Of(ballot) => (Some(ballot), ballot),
            Ballot::Own { above } if leases => (self.core.ballot(above, now), above),
            Ballot::Own { above } => (None, above),
        };
        let is_remote = matches!(read_request.ballot, Ballot::Of(_));
        // The coordinator of a transaction's write lists the lock holder among the requests.
        let is_fenced = read_request.requests.iter().any(|holder| self.has_lock_expired(*holder));
        let view = self.view.load_full();
        let count = read_request.questions.len();
        self.leases.round_trip = view.granted_round_trip;
        let mut held = Vec::with_capacity(count);
        let mut known = Vec::with_capacity(count);
        let mut buffer = [KeyLocation::default(); PREFETCH_BATCH];
        for questions in read_request.questions.chunks(PREFETCH_BATCH) {
            self.leases.prefetch(questions.iter().map(|question| &question.key[..]));
            let locations = self.core.prefetch_keys(questions.iter().map(|question| &question.key), &mut buffer);
            for (question, location) in questions.iter().zip(locations) {
                let found = match is_remote && (is_fenced || self.should_abstain(&view, question, now)) {
                    true => Held::Leased(Version::ZERO),
                    false => self.read_and_lease(&view, question, *location, ballot, above, now),
                };
                known.push(self.known_since(&question.key, &found));
                held.push(found);
            }
        }
        // An operation that changed nothing is safe to repeat.
        let done = |request: &RequestId| self.recent.recall(*request, now).filter(|outcome| outcome.has_changed());
        let recall = |request: &RequestId| Some((*request, done(request)?.clone()));
        let answered = read_request.requests.iter().filter_map(recall).collect();
        self.after_persist(QuorumReadReply { ballot: ballot.unwrap_or(Version::ZERO), held, answered, known })
            .on_stall(OnStall::Decline)
    }

    fn handle(self: &mut StoreActor, restamp: Restamp, ctx: &mut Context<Self>) -> DeferredReply<Restamp> {
        let restamp = match self.with_values(restamp, ctx) {
            Ok(restamp) => restamp,
            Err(deferred) => return deferred,
        };
        let now = self.clock.unix_ms();
        let mut out = Outbound::default();
        let view = self.view.load_full();
        for (at, (n, key, ours)) in restamp.keys.iter().enumerate() {
            let counted = restamp.grounds.counted(at, *ours);
            let is_still_valid = self.leases.covers(key, restamp.grounds.ballot, now)
                && self.core.next_stamp(now) < version_limit_for(restamp.grounds.ballot, view.assumed_round_trip)
                && view.route(Partition::of(key)).mark == counted.route;
            if is_still_valid {
                let mut stamped = Version::ZERO;
                let changed = self.core.restamp(key, *ours, now, &mut |key, entry| {
                    stamped = entry.version;
                    out.entry(*n, key, entry, None, Some(counted));
                });
                if changed {
                    self.leases.record_write(key, *ours, stamped);
                    if self.core.is_observed(key) {
                        self.core.report_restamp(key, *ours, now, &mut |key, job| out.side_effect(*n, key, job));
                    }
                }
            }
        }
        let executed = self.replicate(out, restamp.level, ReplyBuf::default());
        self.after_persist(executed)
    }
);
