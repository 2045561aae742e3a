//! Samples this node's statistics at the same wall-clock times as every other member.

use std::time::Duration;

use crate::actors::connection::handles::Handles;
use crate::actors::control::report::Report;
use crate::actors::runtime::latency::Histogram;
use crate::actors::runtime::process;
use crate::actors::runtime::samples::{INTERVAL_MS, Sample};
use crate::base::counters::Counter;
use crate::base::hlc::UnixMs;

/// A timer can fire slightly before the wall clock reaches its time.
const EARLY_MS_MAX: u64 = INTERVAL_MS / 10;

/// Runs until the node stops.
pub(crate) async fn sample_continuously(handles: Handles) {
    let mut previous: Option<Report> = None;
    loop {
        let now = handles.clock.unix_ms();
        tokio::time::sleep(Duration::from_millis(interval_start(now) + INTERVAL_MS - now)).await;
        let at_ms = interval_start(handles.clock.unix_ms());
        let report = handles.report().await;
        // Totals that omit an unresponsive actor would show as a dip and then a peak.
        if report.silent.is_empty() {
            if let Some(previous) = &previous {
                handles.services().samples.push(sample(at_ms, previous, &report));
            }
            previous = Some(report);
        }
    }
}

fn interval_start(now: UnixMs) -> UnixMs {
    (now + EARLY_MS_MAX) / INTERVAL_MS * INTERVAL_MS
}

fn sample(at_ms: UnixMs, before: &Report, after: &Report) -> Sample {
    let counters = after.counters.since(&before.counters);
    let elapsed_ms = after.uptime_ms - before.uptime_ms;
    Sample {
        at_ms,
        commands_per_s: counters.count(Counter::Commands) as f64 * 1e3 / elapsed_ms.max(1) as f64,
        hits: counters.count(Counter::Hits),
        misses: counters.count(Counter::Misses),
        latency: latency(after).since(&latency(before)).buckets,
        memory_bytes: after.store.memory_bytes as u64,
        resident_bytes: process::usage().resident_bytes,
    }
}

fn latency(report: &Report) -> Histogram {
    let mut all = Histogram::default();
    for histogram in report.connections.latencies.values() {
        all.merge(histogram);
    }
    all
}
