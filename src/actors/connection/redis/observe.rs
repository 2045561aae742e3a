//! Implements `SLOWLOG`, `LATENCY HISTOGRAM` and `CONFIG RESETSTAT`. The slow log format is in
//! `commands::session::slowlog`.

use std::time::Duration;

use bytes::Bytes;

use crate::actors::connection::handles::Handles;
use crate::actors::connection::{ConnectionContext, ConnectionState};
use crate::actors::runtime::latency::{BUCKETS, Histogram, Latencies};
use crate::actors::runtime::settings::Baseline;
use crate::base::mutex::lock;
use crate::commands::session::slowlog::{CapturedArgs, SlowEntry, SlowLogCommand, newest};
use crate::protocol::resp::value::Value;

impl Handles {
    /// The node's slow log, newest first.
    pub(crate) async fn slow_log(&self) -> Vec<SlowEntry> {
        let mut entries = self.visit_connections(|actor| actor.context.slow.borrow().entries()).await.concat();
        entries.sort_unstable_by_key(|entry| std::cmp::Reverse(entry.id));
        entries.truncate(self.live.slowlog_len());
        entries
    }
}

/// Adds a batch's commands to the slow log if its duration reaches the threshold.
pub(super) fn record_slow(
    context: &ConnectionContext,
    entry: &ConnectionState,
    summary: &[CapturedArgs],
    took: Duration,
) {
    let live = &context.handles.live;
    if live.slower_than().is_none_or(|limit| took < limit) || live.slowlog_len() == 0 {
        return;
    }
    let (addr, name) = entry.session.borrow().client();
    for summary in summary {
        let slow = SlowEntry {
            id: live.next_slow_command(),
            unix_s: context.handles.clock.wall_ms() / 1000,
            took_us: u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
            args: Vec::new(),
            addr: addr.clone(),
            name: name.clone(),
        };
        context.slow.borrow_mut().note(summary, slow, live.slowlog_len());
    }
}

/// Answers `SLOWLOG`, over all arbiters.
pub(super) async fn slow_log(context: &ConnectionContext, request: SlowLogCommand) -> Value {
    match request {
        SlowLogCommand::Entries(count) => newest(context.handles.slow_log().await, usize::MAX, count),
        SlowLogCommand::Len => Value::Int(context.handles.slow_log().await.len() as i64),
        SlowLogCommand::Reset => {
            context.handles.visit_connections(|actor| actor.context.slow.borrow_mut().clear()).await;
            Value::OK
        }
    }
}

/// Answers `LATENCY HISTOGRAM`.
pub(super) async fn histograms(context: &ConnectionContext, names: &[Bytes]) -> Value {
    let report = context.handles.report().await;
    let baseline = context.handles.live.baseline();
    let since = |name: &&'static str, histogram: &Histogram| {
        histogram.since(&baseline.latencies.get(name).copied().unwrap_or_default())
    };
    let latencies: Latencies = report.connections.latencies.iter().map(|(name, h)| (*name, since(name, h))).collect();
    // A container command matches all its subcommands.
    let is = |name: &str, wanted: &Bytes| {
        let lower = wanted.to_ascii_lowercase();
        name.as_bytes() == lower || name.split_once('|').is_some_and(|(container, _)| container.as_bytes() == lower)
    };
    let chosen = latencies.iter().filter(|(name, histogram)| {
        histogram.count() > 0 && (names.is_empty() || names.iter().any(|wanted| is(name, wanted)))
    });
    Value::Map(chosen.map(|(name, histogram)| (Value::bulk(name), distribution(histogram))).collect())
}

/// Returns the cumulative call count at the upper bound of each non-empty bucket.
fn distribution(histogram: &Histogram) -> Value {
    let int = |n: u64| Value::Int(i64::try_from(n).unwrap_or(i64::MAX));
    let mut calls = 0;
    let mut buckets = Vec::new();
    let used_buckets = histogram.buckets.iter().enumerate().filter(|(_, count)| **count > 0);
    for (bucket, count) in used_buckets {
        calls += count;
        buckets.push((int(Histogram::upper_us(bucket).unwrap_or(1 << BUCKETS)), int(calls)));
    }
    Value::Map(vec![(Value::bulk("calls"), int(calls)), (Value::bulk("histogram_usec"), Value::Map(buckets))])
}

/// Resets the statistics reported by `INFO`.
pub(super) async fn reset_statistics(context: &ConnectionContext) -> Value {
    context.handles.visit_connections(|actor| drop(actor.context.errors.take())).await;
    lock(&context.handles.live.scripts.calls).clear();
    let report = context.handles.report().await;
    context.handles.live.reset_statistics(Baseline {
        counters: report.counters,
        latencies: report.connections.latencies,
        bytes_in: report.connections.bytes_in,
        bytes_out: report.connections.bytes_out,
    });
    Value::OK
}
