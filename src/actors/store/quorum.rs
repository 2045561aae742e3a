//! The replica side of operations at `quorum` or `all`: serves quorum reads, grants leases and validates writes. The
//! rules are in `storage::concurrency::lease` and `cluster::view`; the coordinator is in `router::coordinator`.
//!
//! [`super::messages`] defines *ballot* and *route fingerprint*. The fingerprint of a route is its field `mark`.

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

/// The reply of a replica that stays out of a quorum: a refused lease, with no version for the next ballot to exceed.
const ABSTAINED: Held = Held::Leased(Version::ZERO);

impl QuorumContext {
    /// Returns the quorum metadata for operation `index`, which overwrites version `base`.
    pub(super) fn write_meta(&self, index: usize, base: Version) -> QuorumWriteMeta {
        QuorumWriteMeta { route: self.routes[index], base, lease: self.leased[index].then_some(self.ballot) }
    }
}

impl StoreActor {
    /// Returns true if the batch's leases, routes and retry results are still valid.
    pub(super) fn is_quorum_read_valid(&self, batch: &Execute, now: UnixMs) -> bool {
        let Some(quorum) = batch.quorum() else { return true };
        let view = self.view.load();
        let stamp = self.core.next_stamp(now);

        // A lease covers only versions up to a limit after its ballot.
        let has_leases = quorum.leased.contains(&true);
        if has_leases && stamp >= version_limit_for(quorum.ballot, view.assumed_round_trip) {
            return false;
        }

        // A duplicate of the request may have been executed here since this quorum read.
        let done_since = |request: &RequestId| {
            !quorum.settled.contains_key(request) && self.recent.recall(*request, now).is_some_and(Outcome::has_changed)
        };
        if batch.request_ids().any(done_since) {
            return false;
        }

        for (index, op) in batch.ops.iter().enumerate() {
            if index % PREFETCH_BATCH == 0 {
                self.leases.prefetch(batch.ops[index..].iter().take(PREFETCH_BATCH).map(|op| &op.key[..]));
            }

            let leases_allow = if quorum.leased[index] {
                self.leases.covers(&op.key, quorum.ballot, now)
                    && generic::other_stored_keys(op).all(|key| self.leases.covers(&key, quorum.ballot, now))
            } else {
                !op.act.writes() || self.leases.admits(&op.key, stamp, now).is_ok()
            };
            if !leases_allow || view.route(Partition::of(&op.key)).mark != quorum.routes[index] {
                return false;
            }
        }
        true
    }

    /// Checks whether leases and the route allow merging an entry with `version`.
    pub(super) fn check_merge(
        &mut self,
        key: &[u8],
        version: Version,
        quorum_meta: Option<QuorumWriteMeta>,
        now: UnixMs,
    ) -> Result<(), MergeResult> {
        let Some(QuorumWriteMeta { route, lease, .. }) = quorum_meta else {
            // Repair and writes at `one` must respect another coordinator's lease. Repair resends the entry later, when
            // it wins if it is newer than the leased writes.
            if self.leases.is_held_by_other(key, version.origin, now) {
                self.counters.inc(Counter::LeasesRefused);
                return Err(MergeResult::Refused(Refusal::Lease));
            }
            return Ok(());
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

    /// Returns the ballot for the leases of `request`, and a version. Without a ballot, each lease is refused with that
    /// version.
    #[inline]
    fn choose_ballot(&mut self, request: &QuorumRead, now: UnixMs) -> (Option<Version>, Version) {
        let wants_leases = request.questions.iter().any(|question| question.lease);
        match request.ballot {
            Ballot::Of(ballot) if ballot.unix_ms() > now + CLOCK_AHEAD_MAX.as_millis() as u64 => {
                self.counters.inc(Counter::EntriesFarFuture);
                self.clock.request_check();
                (None, ballot)
            }
            Ballot::Of(ballot) => (Some(ballot), ballot),
            Ballot::Own { above } if wants_leases => (self.core.ballot(above, now), above),
            Ballot::Own { above } => (None, above),
        }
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
            let granted = match ballot {
                Some(ballot) => self.leases.acquire(&question.key, ballot, now),
                // The other coordinator's versions are too far ahead. This clock will catch up.
                None => Err(Leased { above }),
            };
            if let Err(Leased { above }) = granted {
                self.counters.inc(Counter::LeasesRefused);
                return Held::Leased(above);
            }
        }

        // Report expiry, so that a replica with a slower clock cannot make the key reappear.
        let entry = self.core.peek_located(location, &question.key, &mut self.arena).map(|entry| entry.as_of(now));
        // Report the flush version for every absent key, because another replica may have missed the flush.
        Held::Entry(entry.or_else(|| self.absence_tombstone(&question.key)), self.core.gc_watermark(partition))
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

/// Executes a batch under the leases of an earlier one. Replies with [`Executed::not_started`] if anything but a quorum
/// write, such as eviction or a flush, has changed a key.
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
        let executed: DeferredReply<Execute> = if batch.quorum().is_some_and(is_current) {
            self.handle(batch, ctx)
        } else {
            DeferredReply::now(Executed::not_started())
        };
        executed.deliver(move |executed| drop(to.send(executed)));
    }
);

impl StoreActor {
    /// Returns true if the coordinator should form its quorum from other replicas: during a long fetch, and if the disk
    /// would refuse the write that a lease is for.
    #[inline]
    fn should_abstain(&self, view: &View, question: &KeyQuery, now: UnixMs) -> bool {
        if self.transfers.is_slow(&question.key, now, self.clock.round_trip) {
            return true;
        }

        // A nearly full disk still takes some writes if peers are behind too. With a replica down, the quorum may need
        // this one, so it abstains only if all are alive.
        let refuses_writes = |disk: &Persistence| {
            disk.is_failed() || (disk.room() == Room::Critical && !view.standby.has_peers_behind())
        };
        question.lease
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
        let (ballot, above) = self.choose_ballot(&read_request, now);
        let is_remote = matches!(read_request.ballot, Ballot::Of(_));
        // The coordinator of a transaction's write lists the lock holder among the requests.
        let is_fenced = read_request.requests.iter().any(|holder| self.has_lock_expired(*holder));
        let view = self.view.load_full();
        self.leases.round_trip = view.granted_round_trip;

        let count = read_request.questions.len();
        let mut held = Vec::with_capacity(count);
        let mut known = Vec::with_capacity(count);
        let mut buffer = [KeyLocation::default(); PREFETCH_BATCH];
        for questions in read_request.questions.chunks(PREFETCH_BATCH) {
            self.leases.prefetch(questions.iter().map(|question| &question.key[..]));
            let locations = self.core.prefetch_keys(questions.iter().map(|question| &question.key), &mut buffer);

            for (question, location) in questions.iter().zip(locations) {
                let abstains = is_remote && (is_fenced || self.should_abstain(&view, question, now));
                let result = if abstains {
                    ABSTAINED
                } else {
                    self.read_and_lease(&view, question, *location, ballot, above, now)
                };
                known.push(self.known_since(&question.key, &result));
                held.push(result);
            }
        }

        // An operation that changed nothing is safe to repeat.
        let done = |request: &RequestId| self.recent.recall(*request, now).filter(|outcome| outcome.has_changed());
        let recall = |request: &RequestId| Some((*request, done(request)?.clone()));
        let answered = read_request.requests.iter().filter_map(recall).collect();

        let reply = QuorumReadReply { ballot: ballot.unwrap_or(Version::ZERO), held, answered, known };
        self.after_persist(reply).on_stall(OnStall::Decline)
    }

    fn handle(self: &mut StoreActor, restamp: Restamp, ctx: &mut Context<Self>) -> DeferredReply<Restamp> {
        let restamp = match self.with_values(restamp, ctx) {
            Ok(restamp) => restamp,
            Err(deferred) => return deferred,
        };

        let now = self.clock.unix_ms();
        let mut out = Outbound::default();
        let view = self.view.load_full();
        let quorum = &restamp.grounds;
        let ballot = quorum.ballot;
        for (index, (op, key, expected)) in restamp.keys.iter().enumerate() {
            let meta = quorum.write_meta(index, *expected);
            let is_still_valid = self.leases.covers(key, ballot, now)
                && self.core.next_stamp(now) < version_limit_for(ballot, view.assumed_round_trip)
                && view.route(Partition::of(key)).mark == meta.route;
            if !is_still_valid {
                continue;
            }

            let mut stamped = Version::ZERO;
            let changed = self.core.restamp(key, *expected, now, &mut |key, entry| {
                stamped = entry.version;
                out.entry(*op, key, entry, None, Some(meta));
            });
            if !changed {
                continue;
            }

            self.leases.record_write(key, *expected, stamped);
            if self.core.is_observed(key) {
                self.core.report_restamp(key, *expected, now, &mut |key, job| out.side_effect(*op, key, job));
            }
        }

        let executed = self.replicate(out, restamp.level, ReplyBuf::default());
        self.after_persist(executed)
    }
);
