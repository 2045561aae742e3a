//! Counts the acknowledgements of a batch that a request waits for.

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
    /// The tally and operation index of each record.
    records: Vec<(usize, u32)>,
    undecided: usize,
    outcome: Committed,
    commit: oneshot::Sender<Committed>,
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
        let mut routes = SmallVec::<[(Option<&Route>, usize); 8]>::new();
        for record in records {
            // Records whose route has changed cannot meet their level, but are still sent to the new replicas.
            let route =
                Some(view.route(record.partition)).filter(|route| record.route.is_none_or(|mark| mark == route.mark));
            if route.is_none() {
                pending.outcome.astray.push(record.op);
            }
            let known = routes.iter().find(|(known, _)| *known == route).map(|(_, tally)| *tally);
            let tally = known.unwrap_or_else(|| {
                let mut tally =
                    Tally::new(route.map_or_else(|| Required::one_of(view.me), |route| route.required(level)));
                tally.acknowledge(view.me);
                let tally = pending.tallies.insert(tally);
                routes.push((route, tally));
                tally
            });
            pending.add(tally, record.op);
        }
        pending
    }

    fn add(&mut self, tally: usize, op: u32) {
        self.records.push((tally, op));
        match self.tallies.progress(tally) {
            Progress::Pending => self.undecided += 1,
            Progress::Unmeetable => self.outcome.short.push(op),
            Progress::Met => {}
        }
    }

    /// Counts one replica's result for the record at `index`.
    pub(super) fn record(&mut self, index: u32, peer: PeerIx, verdict: Verdict) {
        let Some((tally, op)) = self.records.get_mut(index as usize) else { return };
        if self.tallies.progress(*tally) != Progress::Pending {
            return;
        }
        match verdict {
            Verdict::Newer(version) => self.outcome.newer.push((*op, version)),
            Verdict::Retry => self.outcome.astray.push(*op),
            Verdict::Merged | Verdict::Lost => {}
        }
        *tally = self.tallies.after(*tally, peer, matches!(verdict, Verdict::Merged | Verdict::Newer(_)));
        let progress = self.tallies.progress(*tally);
        self.undecided -= usize::from(progress != Progress::Pending);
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
