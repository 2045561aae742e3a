//! Progress reporting for long operations: a bar on terminals and a final summary.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Value as Json, json};

use super::terminal::{line, report};
use crate::failure::Failure;

/// Distinct reasons that the summary counts.
const REASONS_MAX: usize = 100;
/// Maximum failures printed. Further ones are only counted.
const FAILURES_PRINTED_MAX: u64 = 20;

/// The progress of one operation.
pub(crate) struct Progress {
    bar: ProgressBar,
    verb: &'static str,
    pub(crate) done: u64,
    pub(crate) failed: u64,
    /// Keys that were skipped because they had expired.
    pub(crate) expired: u64,
    /// The number of lost items for each reason.
    reasons: BTreeMap<String, u64>,
    took: Option<Duration>,
}

impl Progress {
    /// Creates a bar with a total of `steps`, if known. Steps are displayed as bytes if `in_bytes` is set.
    pub(crate) fn of(verb: &'static str, steps: Option<u64>, in_bytes: bool) -> Self {
        let is_terminal = std::io::stderr().is_terminal();
        let target = if is_terminal { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };

        let (position, of) = if in_bytes { ("{bytes}", "{total_bytes}") } else { ("{human_pos}", "{human_len}") };
        let (bar, template) = match steps {
            Some(steps) => (
                ProgressBar::with_draw_target(Some(steps), target),
                format!("[{{bar:30}}] {position} of {of}, {{eta}} left, {{msg}}"),
            ),
            None => (ProgressBar::with_draw_target(None, target), format!("{{spinner}} {position}, {{msg}}")),
        };
        bar.set_style(ProgressStyle::with_template(&template).expect("the template is valid").progress_chars("=> "));

        Self { bar, verb, done: 0, failed: 0, expired: 0, reasons: BTreeMap::new(), took: None }
    }

    /// Creates a bar for a transfer of `size` bytes, if known.
    pub(crate) fn of_bytes(label: &'static str, size: Option<u64>) -> Self {
        let progress = Self::of(label, size, true);
        progress.bar.set_message(label);
        progress
    }

    /// Advances the bar.
    pub(crate) fn step(&self, steps: u64) {
        self.bar.inc(steps);
    }

    /// Updates the displayed key count.
    pub(crate) fn show(&self) {
        self.bar.set_message(format!("{} keys", self.done));
    }

    /// Counts completed keys and advances the bar by one step for each.
    pub(crate) fn advance(&mut self, keys: usize) {
        self.done += keys as u64;
        self.step(keys as u64);
        self.show();
    }

    /// Counts and reports a failure.
    pub(crate) fn fail(&mut self, message: &str) {
        self.failed += 1;
        if self.failed <= FAILURES_PRINTED_MAX {
            self.print(message);
        } else if self.failed == FAILURES_PRINTED_MAX + 1 {
            self.print("further failures are only counted");
        }
    }

    /// Counts and names an item that cannot be carried over. Only a terminal limits the number of names.
    pub(crate) fn lose(&mut self, name: &str, reason: &str) {
        let is_listed = self.reasons.len() < REASONS_MAX || self.reasons.contains_key(reason);
        *self.reasons.entry(if is_listed { reason } else { "other reasons" }.to_owned()).or_default() += 1;
        if self.bar.is_hidden() {
            self.failed += 1;
            report(format_args!("{name}: {reason}"));
        } else {
            self.fail(&format!("{name}: {reason}"));
        }
    }

    /// Replaces the bar with a status line. Without a terminal, the status is printed whenever it changes.
    pub(crate) fn status(&self, text: String) {
        if self.bar.is_hidden() && self.bar.message() != text {
            report(&text);
        }
        self.bar.set_style(ProgressStyle::default_spinner());
        self.bar.set_message(text);
    }

    /// Stops the clock of the summary, so that its rate covers only the work so far.
    pub(crate) fn stop_clock(&mut self) {
        self.took = Some(self.bar.elapsed());
    }

    /// Adds the counts of another part of the same operation.
    pub(crate) fn merged(mut self, other: Self) -> Self {
        other.bar.finish_and_clear();
        self.done += other.done;
        self.failed += other.failed;
        self.expired += other.expired;
        self.took = self.took.max(other.took);
        for (reason, count) in other.reasons {
            *self.reasons.entry(reason).or_default() += count;
        }
        self
    }

    /// Prints the summary. Returns `result`, or a failure if any item has failed.
    pub(crate) fn conclude(mut self, as_json: bool, result: Result<(), Failure>) -> Result<(), Failure> {
        let failed = self.failed;
        let expired = self.expired;
        let reasons = std::mem::take(&mut self.reasons);
        let (summary, mut json) = self.finish();

        if as_json {
            json["expired"] = expired.into();
            json["reasons"] = json!(reasons);
            line(&json.to_string())?;
        } else {
            report(if expired > 0 { format!("{summary}, {expired} expired keys skipped") } else { summary });
            for (reason, count) in &reasons {
                report(format_args!("  {count} failed: {reason}"));
            }
        }

        result.and(if failed > 0 { Err(Failure::Reported) } else { Ok(()) })
    }

    /// Prints a message above the bar.
    pub(crate) fn print(&self, text: &str) {
        self.bar.suspend(|| report(text));
    }

    /// Clears the bar and returns the summary as text and JSON.
    pub(crate) fn finish(self) -> (String, Json) {
        let took = self.took.unwrap_or_else(|| self.bar.elapsed());
        self.bar.finish_and_clear();

        let rate = self.done as f64 / took.as_secs_f64().max(1e-3);
        let Self { verb, done, failed, .. } = self;
        let text = format!("{verb} {done} keys in {:.1} s ({rate:.0}/s), {failed} failed", took.as_secs_f64());
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        (text, json!({ verb: done, "failed": failed, "took_ms": took_ms, "keys_per_s": rate.round() }))
    }
}
