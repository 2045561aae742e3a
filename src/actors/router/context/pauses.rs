//! Rate-limits log lines about arbiter pauses, of which an overloaded machine can have thousands.

use std::time::Duration;

use tokio::time::Instant;

/// Minimum interval between log lines.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Pauses since the last log line.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    reported: Option<Instant>,
    count: u64,
    longest: Duration,
}

impl Pauses {
    /// Records a pause that ended at `now`. If a log line is due, returns the number of pauses since the last one and
    /// the longest duration.
    pub(super) fn record(&mut self, now: Instant, paused: Duration) -> Option<(u64, Duration)> {
        self.count += 1;
        self.longest = self.longest.max(paused);
        if self.reported.is_some_and(|reported| now.saturating_duration_since(reported) < LOG_INTERVAL) {
            return None;
        }

        let reported = (self.count, self.longest);
        *self = Self { reported: Some(now), ..Self::default() };
        Some(reported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_are_summarized_once_per_second() {
        let start = Instant::now();
        let ms = Duration::from_millis;
        let mut pauses = Pauses::default();
        let mut record = |at, paused| pauses.record(start + ms(at), ms(paused));
        assert_eq!(record(0, 200), Some((1, ms(200))));
        assert_eq!([record(300, 250), record(700, 900), record(999, 201)], [None; 3]);
        assert_eq!(record(1_300, 300), Some((4, ms(900))));
        assert_eq!(record(2_300, 210), Some((1, ms(210))));
    }
}
