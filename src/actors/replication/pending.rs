//! Counts the acknowledgements of a batch that a request waits for.
//!
//! A *tally* records which replicas have answered, and records with the same answers share one. An operation that
//! misses its level goes to [`Committed::astray`] if a retry may help, and otherwise to [`Committed::short`].

use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::channel::Verdict;
use super::{Committed, Outgoing};
use crate::base::level::Level;
use crate::cluster::tally::{Progress, SharedTallies, Tally};
use crate::cluster::view::{PeerIx, Required, Route, View};

/// One `Replicate` or `Push` whose outcome is not yet known.
pub(super) struct Pending {
    tallies: SharedTallies,
    records: Vec<PendingRecord>,
    /// The number of records that have neither met nor failed their level.
    undecided: usize,
    outcome: Committed,
    commit: oneshot::Sender<Committed>,
}

struct PendingRecord {
    /// The index in `tallies` of the record's answers so far.
    tally: usize,
    /// The sender's index of the operation.
    op: u32,
}

impl Pending {
    fn new(records: usize, commit: oneshot::Sender<Committed>) -> Self {
        let records = Vec::with_capacity(records);
        Self { tallies: SharedTallies::default(), records, undecided: 0, outcome: Committed::default(), commit }
    }

    /// Waits for `peer` alone.
    pub(super) fn for_peer(peer: PeerIx, records: &[Outgoing], commit: oneshot::Sender<Committed>) -> Self {
        let mut pending = Self::new(records.len(), commit);
        let tally = pending.tallies.insert(Tally::new(Required::one_of(peer)));
        for record in records {
            pending.add(tally, record.op);
        }
        pending
    }

    /// Waits until each record, which this node already has, meets `level`.
    pub(super) fn for_level(
        level: Level,
        view: &View,
        records: &[Outgoing],
        commit: oneshot::Sender<Committed>,
    ) -> Self {
        let mut pending = Self::new(records.len(), commit);
        let mut tally_by_route = SmallVec::<[(Option<&Route>, usize); 8]>::new();

        for record in records {
            // Records whose route has changed cannot meet their level, but are still sent to the new replicas.
            let current_route = view.route(record.partition);
            let is_route_unchanged = record.route.is_none_or(|fingerprint| fingerprint == current_route.mark);
            if !is_route_unchanged {
                pending.outcome.astray.push(record.op);
            }

            let route = is_route_unchanged.then_some(current_route);
            let tally = match tally_by_route.iter().find(|(known, _)| *known == route) {
                Some(&(_, tally)) => tally,
                None => {
                    let tally = pending.start_tally(route, level, view.me);
                    tally_by_route.push((route, tally));
                    tally
                }
            };
            pending.add(tally, record.op);
        }
        pending
    }

    /// Adds a tally that has this node's acknowledgement, and returns its index. Without a route, it awaits no other.
    fn start_tally(&mut self, route: Option<&Route>, level: Level, me: PeerIx) -> usize {
        let required = match route {
            Some(route) => route.required(level),
            None => Required::one_of(me),
        };

        let mut tally = Tally::new(required);
        tally.acknowledge(me);
        self.tallies.insert(tally)
    }

    fn add(&mut self, tally: usize, op: u32) {
        self.records.push(PendingRecord { tally, op });
        match self.tallies.progress(tally) {
            Progress::Pending => self.undecided += 1,
            Progress::Unmeetable => self.outcome.short.push(op),
            Progress::Met => {}
        }
    }

    /// Counts one replica's result for the record at `index`.
    pub(super) fn record(&mut self, index: u32, peer: PeerIx, verdict: Verdict) {
        let Some(PendingRecord { tally, op }) = self.records.get_mut(index as usize) else { return };
        if self.tallies.progress(*tally) != Progress::Pending {
            return;
        }

        match verdict {
            Verdict::Newer(version) => self.outcome.newer.push((*op, version)),
            Verdict::Retry => self.outcome.astray.push(*op),
            Verdict::Merged | Verdict::Lost => {}
        }

        let is_acknowledged = matches!(verdict, Verdict::Merged | Verdict::Newer(_));
        *tally = self.tallies.after(*tally, peer, is_acknowledged);
        let progress = self.tallies.progress(*tally);
        if progress != Progress::Pending {
            self.undecided -= 1;
        }

        match progress {
            Progress::Unmeetable if !self.outcome.astray.contains(op) => self.outcome.short.push(*op),
            // The other replicas satisfied the level.
            Progress::Met => self.outcome.astray.retain(|astray| astray != op),
            Progress::Unmeetable | Progress::Pending => {}
        }
    }

    pub(super) fn is_decided(&self) -> bool {
        self.undecided == 0
    }

    /// Sends the outcome to the waiter, unless it has timed out.
    pub(super) fn finish(self) {
        let _ = self.commit.send(self.outcome);
    }
}
