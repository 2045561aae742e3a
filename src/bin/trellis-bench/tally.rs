//! Counts, latencies and errors of a run. Percentiles come from merged histograms, not from averaged percentiles.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use super::replies::Outcome;

/// Longer latencies are clamped to this value.
const LATENCY_NS_MAX: u64 = 600_000_000_000;
/// Significant decimal digits of latencies.
const DIGITS: u8 = 3;
/// Maximum distinct error names, to bound memory use.
const ERROR_KINDS_MAX: usize = 32;

/// Latencies and outcomes of one command.
#[derive(Clone, Debug)]
pub(crate) struct Successes {
    pub(crate) misses: u64,
    /// Nanoseconds, misses included.
    pub(crate) latencies: Histogram<u64>,
}

/// Statistics of the requests that started after the warm-up.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    /// End of the warm-up, in nanoseconds since the start.
    from: u64,
    /// In the order of the mix.
    pub(crate) commands: Vec<Successes>,
    /// Counts by the first word of the server's error, or by a client-side name in parentheses.
    pub(crate) errors: BTreeMap<String, u64>,
    /// Arrival time of the last measured reply.
    pub(crate) last: u64,
    /// Requests of an open loop that were due and never sent.
    pub(crate) unsent: u64,
}

/// The reply did not match the request.
pub(crate) const WRONG: &str = "(wrong reply)";
/// A connection or protocol error left the outcome unknown.
pub(crate) const BROKEN: &str = "(connection broken)";
/// No reply arrived before the final timeout.
pub(crate) const UNANSWERED: &str = "(unanswered)";

impl Tally {
    /// Creates empty statistics for `commands` commands.
    pub(crate) fn new(commands: usize, from: u64) -> Self {
        let latencies = Histogram::new_with_bounds(1, LATENCY_NS_MAX, DIGITS).expect("the bounds are in order");
        let commands = vec![Successes { misses: 0, latencies }; commands];
        Self { from, commands, errors: BTreeMap::new(), last: from, unsent: 0 }
    }

    /// Records a reply.
    pub(crate) fn record_reply(&mut self, command: usize, start: u64, now: u64, outcome: Outcome) {
        if start < self.from {
            return;
        }
        self.last = self.last.max(now);
        match outcome {
            Outcome::Done | Outcome::Miss => {
                let successes = &mut self.commands[command];
                successes.misses += u64::from(outcome == Outcome::Miss);
                successes.latencies.saturating_record(now.saturating_sub(start).max(1));
            }
            Outcome::Refused(word) => self.record_error(&word, 1),
            Outcome::Wrong => self.record_error(WRONG, 1),
        }
    }

    /// Records a request that got no reply.
    pub(crate) fn record_lost(&mut self, start: u64, reason: &str) {
        if start >= self.from {
            self.record_error(reason, 1);
        }
    }

    fn record_error(&mut self, error: &str, count: u64) {
        let is_new = !self.errors.contains_key(error);
        let name = if is_new && self.errors.len() >= ERROR_KINDS_MAX { "(others)" } else { error };
        *self.errors.entry(name.to_owned()).or_default() += count;
    }

    /// Merges another thread's statistics.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (mine, theirs) in self.commands.iter_mut().zip(&other.commands) {
            mine.misses += theirs.misses;
            mine.latencies.add(&theirs.latencies).expect("all histograms have the same bounds");
        }
        for (error, count) in &other.errors {
            self.record_error(error, *count);
        }
        self.last = self.last.max(other.last);
        self.unsent += other.unsent;
    }

    /// Requests that succeeded.
    pub(crate) fn successes(&self) -> u64 {
        self.commands.iter().map(|command| command.latencies.len()).sum()
    }

    /// Requests that failed.
    pub(crate) fn failures(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Latencies of all commands.
    pub(crate) fn latencies(&self) -> Histogram<u64> {
        let mut all = self.commands[0].latencies.clone();
        for command in &self.commands[1..] {
            all.add(&command.latencies).expect("all histograms have the same bounds");
        }
        all
    }

    /// Seconds from the end of the warm-up to the last reply.
    pub(crate) fn seconds(&self) -> f64 {
        (self.last - self.from) as f64 / 1e9
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn merging_preserves_totals(latencies in prop::collection::vec((0usize..2, 1u64..1_000_000, any::<bool>()), 1..200), split in 0usize..200) {
            let count = |answers: &[(usize, u64, bool)]| {
                let mut tally = Tally::new(2, 100);
                for (command, latency, done) in answers {
                    let outcome = if *done { Outcome::Done } else { Outcome::Refused("BUSY".into()) };
                    tally.record_reply(*command, 100, 100 + latency, outcome);
                }
                tally
            };
            let whole = count(&latencies);
            let (first, second) = latencies.split_at(split.min(latencies.len()));
            let mut merged = count(first);
            merged.merge(&count(second));
            prop_assert_eq!(merged.successes() + merged.failures(), latencies.len() as u64);
            prop_assert_eq!((merged.last, &merged.errors), (whole.last, &whole.errors));
            prop_assert_eq!(merged.latencies(), whole.latencies());
        }
    }

    #[test]
    fn ignores_warm_up_requests() {
        let mut tally = Tally::new(1, 100);
        tally.record_reply(0, 99, 200, Outcome::Done);
        tally.record_lost(99, BROKEN);
        assert_eq!((tally.successes(), tally.failures(), tally.seconds()), (0, 0, 0.0));
    }

    #[test]
    fn wrong_replies_and_errors_are_failures() {
        let mut tally = Tally::new(1, 0);
        for outcome in [Outcome::Done, Outcome::Miss, Outcome::Wrong, Outcome::Refused("BUSY".into())] {
            tally.record_reply(0, 0, 10, outcome);
        }
        tally.record_lost(0, BROKEN);
        assert_eq!((tally.successes(), tally.failures(), tally.commands[0].misses), (2, 3, 1));
        assert_eq!(tally.errors.keys().collect::<Vec<_>>(), [BROKEN, WRONG, "BUSY"]);
    }

    #[test]
    fn error_names_are_bounded() {
        let mut tally = Tally::new(1, 0);
        for n in 0..1000 {
            tally.record_reply(0, 0, 1, Outcome::Refused(format!("E{n}")));
        }
        assert_eq!((tally.errors.len(), tally.failures()), (ERROR_KINDS_MAX + 1, 1000));
    }
}
