//! The additional majorities that a quorum needs while a partition changes owners.
//!
//! A new owner can claim a partition, and a former one release it, before a coordinator learns of it. A write on two
//! of three holders is then on two of four, and a single data loss leaves it on a minority. So a quorum also includes
//! a majority of each set that the holders can become next. This needs no record of which member lost its data.

use super::{Peers, Route};
use crate::base::level::Level;

impl Route {
    /// Each set of holders that is one claim or release away, with the size of its majority. Empty if majorities of
    /// the owners and of the current holders are sufficient.
    pub(super) fn next_majorities(&self) -> Vec<(Peers, usize)> {
        let needs_every_owner = Level::Quorum.required(self.owners.len()) >= self.owners.len();
        // A majority of an even number is still a majority with one member more or less.
        if needs_every_owner || self.holders.len().is_multiple_of(2) || self.returns() {
            return Vec::new();
        }
        let holders = || self.holders.iter().copied();
        let copying = self.owners.iter().filter(|owner| !self.holders.contains(owner));
        let mut next: Vec<Peers> = copying.map(|owner| holders().chain([*owner]).collect()).collect();
        if next.is_empty() {
            let releasing = holders().filter(|holder| !self.owners.contains(holder));
            next.extend(releasing.map(|former| holders().filter(|holder| *holder != former).collect()));
        }
        let with_majority = |set: Peers| {
            let majority = Level::Quorum.required(set.len());
            (set, majority)
        };
        next.into_iter().map(with_majority).collect()
    }
}
