//! Rebalancing progress and estimated time remaining.

use super::Planner;
use crate::base::hlc::UnixMs;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::View;
use crate::cluster::watermark;

/// Rebalancing progress of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moving {
    /// Partitions still to be received or released.
    pub left: usize,
    /// Partitions received or released so far.
    pub moved: usize,
    /// Time since rebalancing started.
    pub elapsed_ms: u64,
    /// Estimated time remaining; `None` until a partition has moved.
    pub left_ms: Option<u64>,
}

/// Start time and total partitions of a rebalance.
#[derive(Clone, Copy, Debug)]
pub(super) struct Begun {
    at_ms: UnixMs,
    all: usize,
}

impl Planner {
    /// Returns the progress, or `None` if the node is not rebalancing.
    pub fn moving(&self, view: &View, now: UnixMs) -> Option<Moving> {
        let begun = self.begun?;
        let left = self.displaced(view);
        let moved = begun.all.saturating_sub(left);
        let elapsed_ms = now.saturating_sub(begun.at_ms);
        let left_ms = (elapsed_ms * left as u64).checked_div(moved as u64);
        Some(Moving { left, moved, elapsed_ms, left_ms })
    }

    /// The owned partitions of which this node has no copy, not even an outdated one.
    pub(crate) fn missing(&self, view: &View) -> PartitionSet {
        view.owned().difference(&self.held.union(&self.recovered).union(&self.foreign))
    }

    /// Updates the progress.
    pub(super) fn note_progress(&mut self, view: &View, now: UnixMs) {
        let left = self.displaced(view);
        self.begun = match self.begun {
            _ if left == 0 => None,
            Some(begun) => Some(Begun { all: begun.all.max(left), ..begun }),
            None => Some(Begun { at_ms: now, all: left }),
        };
    }

    /// Partitions owned and not held, or held and not owned.
    fn displaced(&self, view: &View) -> usize {
        let owned = view.owned();
        usize::from(owned.difference(&self.held).count() + self.held.difference(&owned).count())
    }

    /// The number of owned partitions not known to be in sync with all other owners.
    pub fn uneven(&self, view: &View) -> usize {
        let owned = view.owned();
        let uneven = owned.iter().filter(|partition| {
            let route = view.route(*partition);
            let is_level = |peer| self.pairs.get(*partition, peer).is_some_and(|p| p.in_sync == Some(route.mark));
            !watermark::others(view, route).all(is_level)
        });
        uneven.count()
    }
}
