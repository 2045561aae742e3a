//! The replica side of operations at `quorum` or `all`: serves quorum reads, grants leases and validates writes. The
//! rules are in `storage::lease` and `cluster::view`; the coordinator is in `router::coordinate`.

use actix::prelude::*;

use super::persistence::stall::OnStall;
use super::{
    Ballot, DeferredReply, Execute, Held, KeyQuery, MergeResult, Outbound, QuorumContext, QuorumRead, QuorumReadReply,
    Restamp, StoreActor,
};
use crate::base::counters::Counter;
use crate::base::hlc::{UnixMs, Version};
use crate::base::id::RequestId;
use crate::base::limits::CLOCK_AHEAD_MAX;
use crate::base::outcome::Outcome;
use crate::base::slot::Partition;
use crate::protocol::commands::generic;
use crate::protocol::native::{QuorumWriteMeta, Refusal};
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::{Leased, version_limit};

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
        let in_time = !quorum.leased.contains(&true) || stamp < version_limit(quorum.ballot);
        // A duplicate of the request may have been executed here since this quorum read.
        let done_since = |request: &RequestId| {
            !quorum.settled.contains_key(request) && self.recent.recall(*request, now).is_some_and(Outcome::has_changed)
        };
        in_time
            && !batch.requests.iter().flatten().any(done_since)
            && batch.ops.iter().enumerate().all(|(n, op)| {
                let ours = if quorum.leased[n] {
                    generic::stored_keys(op).all(|key| self.leases.covers(&key, quorum.ballot, now))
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

    fn read_and_lease(&mut self, question: &KeyQuery, ballot: Option<Version>, above: Version, now: UnixMs) -> Held {
        if self.view.load().route(Partition::of(&question.key)).mark != question.route {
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
        // Report the flush version for every absent key, because another replica may have missed the flush.
        let absent = || self.absent(&question.key);
        let settled = self.core.gc_watermark(Partition::of(&question.key));
        // Report expiry, so that a replica with a slower clock cannot make the key reappear.
        Held::Entry(self.core.entry_at(&question.key, now).or_else(absent), settled)
    }
}

impl Handler<QuorumRead> for StoreActor {
    type Result = DeferredReply<QuorumRead>;

    fn handle(&mut self, read_request: QuorumRead, ctx: &mut Self::Context) -> Self::Result {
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
        // During a long fetch, the coordinator should form its quorum from other replicas.
        let is_remote = matches!(read_request.ballot, Ballot::Of(_));
        let read = |question: &KeyQuery| match is_remote && self.transfers.is_slow(&question.key, now) {
            true => Held::Leased(Version::ZERO),
            false => self.read_and_lease(question, ballot, above, now),
        };
        let held: Vec<Held> = read_request.questions.iter().map(read).collect();
        // An operation that changed nothing is safe to repeat.
        let done = |request: &RequestId| self.recent.recall(*request, now).filter(|outcome| outcome.has_changed());
        let recall = |request: &RequestId| Some((*request, done(request)?.clone()));
        let answered = read_request.requests.iter().filter_map(recall).collect();
        let known = read_request.questions.iter().zip(&held).map(|(question, held)| match held {
            Held::Entry(Some(entry), _) => {
                let since = self.leases.known_since(&question.key, entry.version)?;
                Some(since.max(self.recent.forgotten()))
            }
            Held::Entry(None, _) | Held::Leased(_) | Held::OtherRoute => None,
        });
        let known = known.collect();
        self.after_persist(QuorumReadReply { ballot: ballot.unwrap_or(Version::ZERO), held, answered, known })
            .on_stall(OnStall::Decline)
    }
}

impl Handler<Restamp> for StoreActor {
    type Result = DeferredReply<Restamp>;

    fn handle(&mut self, restamp: Restamp, ctx: &mut Self::Context) -> Self::Result {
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
                && self.core.next_stamp(now) < version_limit(restamp.grounds.ballot)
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
}
