//! The scheduler's counters, shared with the metrics page.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;

#[derive(Debug)]
pub(crate) struct JobMetrics {
    pub(crate) delivered: Counter,
    pub(crate) failed: Counter,
    /// Occurrences whose last attempt failed.
    pub(crate) exhausted: Counter,
    /// The delay of each occurrence's first attempt.
    pub(crate) lateness_seconds: Histogram,
}

impl Default for JobMetrics {
    fn default() -> Self {
        let lateness_seconds = Histogram::new([0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 3.0, 10.0, 60.0, 600.0]);
        Self {
            delivered: Counter::default(),
            failed: Counter::default(),
            exhausted: Counter::default(),
            lateness_seconds,
        }
    }
}
