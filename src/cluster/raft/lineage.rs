//! Records the history of a log, and compares it with that of another replica.

use crate::protocol::keyspace::ReplicaId;
use crate::protocol::strong::log::{Checkpoint, Lineage, MemberChange, Members};

/// A replica that has missed more elections than this is assumed to be only behind.
const TERMS_MAX: usize = 256;

impl Lineage {
    /// What is known of a history from its latest position alone.
    pub(crate) fn starting_at(checkpoint: &Checkpoint) -> Self {
        // A group starts with one voter, so each further one took at least one change.
        let voter_changes = checkpoint.members.voters.len().saturating_sub(1) as u64;
        Self { terms: vec![(checkpoint.index, checkpoint.term)], voter_changes }
    }

    /// Adds the next entry.
    pub(super) fn add(&mut self, index: u64, term: u64) {
        if self.terms.last().is_none_or(|(_, last)| *last != term) {
            let excess = (self.terms.len() + 1).saturating_sub(TERMS_MAX);
            self.terms.drain(..excess);
            self.terms.push((index, term));
        }
    }

    pub(super) fn count_voter_changes(&mut self, before: &Members, changes: &[MemberChange]) {
        let changes_voters = |change: &&MemberChange| match change {
            MemberChange::AddLearner(..) => false,
            MemberChange::Promote(_) => true,
            MemberChange::Remove(id) => before.is_voter(*id),
        };
        self.voter_changes += changes.iter().filter(changes_voters).count() as u64;
    }

    /// Returns true if this history cannot have an entry of `term` at `index`. Its last term has no end yet.
    pub(super) fn contradicts(&self, index: u64, term: u64) -> bool {
        match self.terms.iter().rfind(|(first, _)| *first <= index) {
            Some((_, known)) => *known != term,
            None => self.terms.first().is_some_and(|(_, later)| *later < term),
        }
    }

    /// Orders the voters of two histories that contradict each other. The greater ones are the later.
    pub(super) fn rank(&self, members: &Members) -> (u64, usize, Option<ReplicaId>) {
        // XOR gives every replica the same value, whatever the order of the voters.
        let tie_breaker = members.voters.iter().copied().reduce(|combined, id| combined ^ id);
        (self.voter_changes, members.voters.len(), tie_breaker)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_history_contradicts_only_other_entries(steps in prop::collection::vec(0..3u64, 1..600)) {
            let terms = Vec::from_iter(steps.iter().scan(1, |term, step| {
                *term += step;
                Some(*term)
            }));
            let mut lineage = Lineage::default();
            for (index, term) in (1..).zip(&terms) {
                lineage.add(index, *term);
            }
            prop_assert!(lineage.terms.len() <= TERMS_MAX);
            for (index, term) in (1..).zip(terms) {
                prop_assert!(!lineage.contradicts(index, term));
                prop_assert!(lineage.contradicts(index, term + 1) || index < lineage.terms[0].0);
                prop_assert!(lineage.contradicts(index, u64::MAX));
            }
        }
    }
}
