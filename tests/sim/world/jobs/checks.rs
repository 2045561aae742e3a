//! Compares the attempts that the receiver saw with the clients' jobs and writes.

use std::cell::Ref;
use std::collections::BTreeMap;

use super::clients::{Job, Reply};
use super::receiver::Attempt;
use super::{CRON_PERIOD_MS, TRANSIENT};
use crate::world::checks::{value_read, value_set};
use crate::world::client::Workload;
use crate::world::cluster::{EPOCH_MS, INITIAL_SKEW_MS_MAX};
use crate::world::history::{Action, Event, Response};
use crate::world::scenario::Plan;

pub(super) struct Checker<'a> {
    jobs: Ref<'a, Vec<Job>>,
    attempts: Ref<'a, Vec<Attempt>>,
    flushes: Ref<'a, Vec<(u64, u64)>>,
    events: Vec<Event>,
    evicts: bool,
    /// How far a node's clock can be ahead of simulated time.
    skew_ms: u64,
}

impl<'a> Checker<'a> {
    pub(super) fn new(load: &'a Workload, plan: &Plan) -> Self {
        Self {
            jobs: load.jobs.jobs.borrow(),
            attempts: load.jobs.attempts.borrow(),
            flushes: load.jobs.flushes.borrow(),
            events: load.history.events(),
            evicts: plan.memory.is_some(),
            skew_ms: INITIAL_SKEW_MS_MAX + plan.tick_ms,
        }
    }

    /// Reports required deliveries that have not happened yet. Cron jobs count up to the simulated time `until_ms`.
    pub(super) fn undelivered(&self, until_ms: u64) -> Vec<String> {
        let jobs = self.jobs.iter().filter_map(|job| self.missed(job, EPOCH_MS + until_ms));
        jobs.chain(self.events.iter().filter_map(|write| self.lost_event(write))).collect()
    }

    /// Reports what must never happen.
    pub(super) fn violations(&self) -> Vec<String> {
        let jobs = self.jobs.iter().filter_map(|job| self.wrong_attempt(job));
        let events = self.attempts.iter().filter_map(|attempt| self.phantom_event(attempt));
        let keys = self.events.iter().filter_map(|read| self.deleted_undelivered(read));
        jobs.chain(events).chain(keys).chain(self.early()).chain(self.wrong_id()).chain(self.unexercised()).collect()
    }

    fn attempts_of(&self, job: &Job) -> impl Iterator<Item = &Attempt> {
        self.attempts.iter().filter(move |attempt| attempt.body == job.meta)
    }

    fn missed(&self, job: &Job, until_ms: u64) -> Option<String> {
        let Reply::Done { body, .. } = &job.created else { return None };
        let first = job.trigger_ms.or(body["trigger_ms"].as_u64()).expect("the reply has the first occurrence");
        let last = match (&job.removed, job.trigger_ms) {
            (None, Some(trigger_ms)) => trigger_ms,
            (None, None) => until_ms.max(first),
            // Occurrences run in order, so all before the last one attempted must have been delivered.
            (Some(_), _) => self.attempts_of(job).map(|attempt| attempt.trigger_ms).max()? - 1,
        };
        let is_delivered = |at| self.attempts_of(job).any(|a| a.trigger_ms == at && a.accepted_us.is_some());
        let missed = (first..=last).step_by(CRON_PERIOD_MS as usize).find(|at| !is_delivered(*at))?;
        Some(format!("missed job: {} due at {missed}", job.meta))
    }

    fn wrong_attempt(&self, job: &Job) -> Option<String> {
        let is_scheduled = |at: u64| job.trigger_ms.map_or(at.is_multiple_of(CRON_PERIOD_MS), |trigger| trigger == at);
        if let Some(attempt) =
            self.attempts_of(job).find(|a| job.created == Reply::Refused || !is_scheduled(a.trigger_ms))
        {
            return Some(format!("phantom job: {attempt:?} of {job:?}"));
        }
        match job.removed.as_ref()? {
            Reply::Done { body, at_us } if body["replaced"] != false => {
                // An attempt that the reply reports as running may still be on its way.
                let allowed = usize::from(body["running"] == true);
                let attempt = self.attempts_of(job).filter(|attempt| attempt.start_us > *at_us).nth(allowed)?;
                Some(format!("cancelled job fired: {attempt:?} after the reply at {at_us}: {body}"))
            }
            Reply::Done { .. } | Reply::NotFound => {
                Some(format!("lost job: {} was absent when it was changed", job.meta))
            }
            Reply::Refused | Reply::Unknown => None,
        }
    }

    fn early(&self) -> Option<String> {
        let early = self.attempts.iter().find(|a| EPOCH_MS + a.start_us / 1_000 + self.skew_ms < a.trigger_ms)?;
        Some(format!("early job: {early:?}"))
    }

    /// Occurrences and delivery IDs must correspond one to one.
    fn wrong_id(&self) -> Option<String> {
        let (mut ids, mut occurrences) = (BTreeMap::new(), BTreeMap::new());
        self.attempts.iter().find_map(|attempt| {
            let Attempt { body, delivery_id, trigger_ms, .. } = attempt;
            let occurrence = match body.as_str() {
                Some(job) => format!("{job} {trigger_ms}"),
                None => format!("{} {} {}", body["key"], body["event"], body["version"]),
            };
            if *ids.entry(occurrence.clone()).or_insert(delivery_id) != delivery_id {
                return Some(format!("unstable delivery ID: {attempt:?}"));
            }
            let first = occurrences.entry(delivery_id).or_insert(occurrence.clone());
            (*first != occurrence).then(|| format!("shared delivery ID: {first} and {occurrence}"))
        })
    }

    /// When an event of this kind was first delivered for `write`.
    fn delivered_us(&self, write: &Event, kind: &str) -> Option<u64> {
        let attempts = self.attempts.iter().filter(|attempt| attempt.body["event"] == kind && is_about(attempt, write));
        attempts.filter_map(|attempt| attempt.accepted_us).min()
    }

    /// Returns true if eviction or a flush, which cause no event, may have removed the value by `until_us`.
    fn may_be_dropped(&self, write: &Event, until_us: u64) -> bool {
        let skew_us = self.skew_ms * 1_000;
        let overlaps = |(start, end): &(u64, u64)| *start <= until_us + skew_us && write.start_us - skew_us <= *end;
        self.evicts || self.flushes.iter().any(overlaps)
    }

    fn lost_event(&self, write: &Event) -> Option<String> {
        let Response::Done(Some(reply)) = &write.response else { return None };
        let kinds: &[&str] = match write.action {
            Action::SetFor(_, ms) if !self.may_be_dropped(write, write.end_us + ms * 1_000) => &["set", "expired"],
            Action::Set(_) | Action::SetFor(..) => &["set"],
            Action::Delete if reply == "1" => &["del"],
            Action::Delete | Action::Get | Action::Increment => &[],
        };
        let lost = kinds.iter().find(|kind| self.delivered_us(write, kind).is_none())?;
        Some(format!("lost hook event: {lost} of {write:?}"))
    }

    fn phantom_event(&self, attempt: &Attempt) -> Option<String> {
        attempt.body.get("event")?;
        let has_cause = self.events.iter().any(|write| write.may_be_done() && is_about(attempt, write));
        (!has_cause).then(|| format!("phantom hook event: {attempt:?}"))
    }

    fn deleted_undelivered(&self, read: &Event) -> Option<String> {
        if !read.key.starts_with(TRANSIENT) || value_read(read) != Some(None) {
            return None;
        }
        // All reads of a transient key follow its last write.
        let write = self.events.iter().rfind(|e| e.key == read.key && value_set(e).is_some() && e.may_be_done())?;
        let is_delivered = self.delivered_us(write, "set").is_some_and(|at_us| at_us <= read.end_us);
        (write.is_done() && !is_delivered && !self.may_be_dropped(write, read.end_us))
            .then(|| format!("transient key deleted before delivery: {read:?}"))
    }

    /// The other checks would pass if every request failed.
    fn unexercised(&self) -> Option<String> {
        let fired =
            |is_cron| self.jobs.iter().any(|j| j.trigger_ms.is_none() == is_cron && self.attempts_of(j).count() > 0);
        let removed = |field| {
            self.jobs.iter().any(|j| matches!(&j.removed, Some(Reply::Done { body, .. }) if body[field] == true))
        };
        let received = |field, value: &str| self.attempts.iter().any(|attempt| attempt.body[field] == value);
        let cases = [
            ("one-shot job", fired(false)),
            ("cron job", fired(true)),
            ("cancellation", removed("cancelled")),
            ("replacement", removed("replaced")),
            ("del event", received("event", "del")),
            ("expired event", received("event", "expired")),
            ("transient event", received("hook", "transient")),
            ("failed attempt", self.attempts.iter().any(|attempt| attempt.accepted_us.is_none())),
        ];
        cases.iter().find(|(_, occurred)| !occurred).map(|(case, _)| format!("coverage: the run had no {case}"))
    }
}

/// Returns true if the attempt carries an event that `write` can cause.
fn is_about(Attempt { body, .. }: &Attempt, write: &Event) -> bool {
    body["key"] == write.key
        && match (&write.action, body["event"].as_str()) {
            (Action::Set(value) | Action::SetFor(value, _), Some("set")) => body["value"] == *value,
            (Action::SetFor(..), Some("expired")) | (Action::Delete, Some("del")) => true,
            _ => false,
        }
}
