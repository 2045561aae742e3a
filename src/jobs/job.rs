//! The job record and its state machine. Time and randomness are arguments.
//!
//! A scheduler claims a due job under a lease, delivers it and records the result. The lease's token fences schedulers
//! whose job has since been replaced, cancelled or claimed by another.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::cron::{Cron, Missed};
use super::hook;
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Slot;
use crate::base::system_key::{self, Kind};
use crate::protocol::record;

/// How long a claim lasts unless it is renewed. A crashed node's attempts are repeated after this time.
pub(crate) const LEASE_MS: u64 = 5_000;
/// Attempts kept in a job's history.
const HISTORY_MAX: usize = 10;
/// Lateness at which [`Missed::Skip`] drops an occurrence.
const SKIP_AFTER_MS: u64 = 60_000;

/// The system key of a job. `collection` must not contain a slash.
pub(crate) fn key(collection: &str, id: &str) -> Bytes {
    let name = [collection, id].join("/");
    let event_slot = (collection == hook::COLLECTION).then(|| hook::event_slot(id)).flatten();
    system_key::new(Kind::Job, event_slot.unwrap_or_else(|| Slot::of(name.as_bytes())), name.as_bytes())
}

/// The collection and ID in a job's key.
pub(crate) fn split_key(key: &[u8]) -> Option<(&str, &str)> {
    std::str::from_utf8(system_key::name(Kind::Job, key)?).ok()?.split_once('/')
}

/// Converts a job's record between its stored form and the form in which all times are wall times. Returns `None` if
/// nothing changes.
///
/// Trigger times are always wall times, and so is the due time of a job that waits for its trigger time. Leases, retries
/// and attempts are stored in cluster time, so that a correction of the clocks does not end them.
pub(crate) fn shift_record(key: &[u8], record: &[u8], by_ms: i64) -> Option<Vec<u8>> {
    let mut job: Job = (by_ms != 0 && split_key(key).is_some()).then(|| record::decode(record))??;
    if job.state != State::Scheduled || job.due_ms != job.trigger_ms {
        job.due_ms = job.due_ms.saturating_add_signed(by_ms);
    }
    for attempt in &mut job.history {
        attempt.started_ms = attempt.started_ms.saturating_add_signed(by_ms);
    }
    Some(record::encode(&job))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    Scheduled,
    Running,
    Done,
    Dead,
}

/// The leading fields of a [`Job`], which the index reads without copying.
#[derive(Clone, Copy, Deserialize)]
pub(crate) struct Header<'a> {
    pub(crate) state: State,
    pub(crate) trigger_ms: UnixMs,
    pub(crate) due_ms: UnixMs,
    pub(crate) route: &'a str,
}

impl Header<'_> {
    /// When the last attempt ended, if the job is finished. `record` is the whole job.
    pub(crate) fn ended_ms(&self, record: &[u8]) -> Option<UnixMs> {
        let job: Job = matches!(self.state, State::Done | State::Dead).then(|| record::decode(record))??;
        let ended = |last: &Attempt| last.started_ms + last.result.as_ref().map_or(0, |result| result.duration_ms);
        Some(job.history.last().map_or(job.trigger_ms, ended))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) state: State,
    /// The scheduled time of the current occurrence.
    pub(crate) trigger_ms: UnixMs,
    /// When the state ends: the next attempt, the end of the lease, or the end of retention.
    pub(crate) due_ms: UnixMs,
    pub(crate) route: String,
    /// The JSON body to deliver.
    pub(crate) payload: Bytes,
    pub(crate) cron: Option<Cron>,
    /// Distinguishes jobs that had the same key. Set when the job is stored.
    pub(crate) created: Version,
    /// Identifies the current claim.
    pub(crate) token: u64,
    /// Failed attempts of the current occurrence.
    pub(crate) failures: u32,
    /// The latest attempts, oldest first.
    pub(crate) history: Vec<Attempt>,
    /// The key and version to delete after delivery, for an event of a transient hook.
    pub(crate) transient: Option<(Bytes, Version)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attempt {
    /// The occurrence that was attempted.
    pub(crate) trigger_ms: UnixMs,
    pub(crate) started_ms: UnixMs,
    /// `None` while the attempt runs, or if its lease expired.
    pub(crate) result: Option<AttemptResult>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttemptResult {
    pub(crate) duration_ms: u64,
    /// The HTTP status, if there was a response.
    pub(crate) status: Option<u16>,
    /// `None` on success.
    pub(crate) error: Option<String>,
}

/// What follows an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Next {
    Retry {
        delay_ms: u64,
    },
    /// The occurrence has ended. Unless another follows, the job is kept for this long.
    End {
        keep_ms: u64,
    },
}

impl Job {
    pub(crate) fn new(route: String, payload: Bytes, trigger_ms: UnixMs, cron: Option<Cron>) -> Self {
        Self {
            state: State::Scheduled,
            trigger_ms,
            due_ms: if injected_bug!(EarlyJob) { trigger_ms - 300 } else { trigger_ms },
            route,
            payload,
            cron,
            created: Version::ZERO,
            token: 0,
            failures: 0,
            history: Vec::new(),
            transient: None,
        }
    }

    /// Returns true if `new` asks for what this job already does or has done. Time 0 means now, so it runs a finished
    /// job again.
    pub(crate) fn is_same_as(&self, new: &Self) -> bool {
        let has_same_time = self.trigger_ms == new.trigger_ms && (new.trigger_ms > 0 || self.expires_at().is_none());
        (&self.route, &self.payload, &self.cron) == (&new.route, &new.payload, &new.cron)
            && if self.cron.is_some() { self.expires_at().is_none() } else { has_same_time }
    }

    /// The ID that all attempts of the current occurrence share.
    pub(crate) fn delivery_id(&self, key: &[u8]) -> String {
        if injected_bug!(UnstableDeliveryId) {
            return self.token.to_string();
        }
        let identity = record::encode(&(key, self.created, self.trigger_ms));
        format!("msg_{:032x}", xxhash_rust::xxh3::xxh3_128(&identity))
    }

    /// When the record is removed, if the job has ended.
    pub(crate) fn expires_at(&self) -> Option<UnixMs> {
        matches!(self.state, State::Done | State::Dead).then_some(self.due_ms)
    }

    pub(crate) fn is_claimed_by(&self, token: u64) -> bool {
        self.state == State::Running && self.token == token
    }

    /// Claims the job if it is due, or skips a missed occurrence. Like the other transitions, it is safe to repeat and
    /// returns true if the job changed.
    pub(crate) fn claim(&mut self, token: u64, now: UnixMs) -> bool {
        if self.renew(token, now) {
            return true;
        }
        if self.expires_at().is_some()
            || now < self.due_ms
            || (injected_bug!(EndlessClaim) && self.state == State::Running)
        {
            return false;
        }

        let is_missed = self.state == State::Scheduled && self.failures == 0 && now - self.due_ms > SKIP_AFTER_MS;
        let skipping = self.cron.as_ref().filter(|cron| is_missed && cron.missed == Missed::Skip);
        if let Some(next) = skipping.and_then(|cron| cron.next_after(now - SKIP_AFTER_MS)) {
            self.trigger_ms = next;
            self.due_ms = next;
            if now < next {
                return true;
            }
        }

        if self.history.len() >= HISTORY_MAX {
            self.history.remove(0);
        }
        self.history.push(Attempt { trigger_ms: self.trigger_ms, started_ms: now, result: None });
        self.state = State::Running;
        self.token = token;
        self.due_ms = now + LEASE_MS;
        true
    }

    /// Extends the lease.
    pub(crate) fn renew(&mut self, token: u64, now: UnixMs) -> bool {
        let is_claimed = self.is_claimed_by(token);
        if is_claimed {
            self.due_ms = self.due_ms.max(now + LEASE_MS);
        }
        is_claimed
    }

    /// Records the result of an attempt. A cron job moves to its next occurrence even if this one failed.
    pub(crate) fn finish(&mut self, token: u64, result: AttemptResult, next: Next, now: UnixMs) -> bool {
        let is_claimed = self.is_claimed_by(token);
        let Some(attempt) = self.history.last_mut().filter(|_| is_claimed) else { return false };
        let failed = result.error.is_some();
        let started_ms = attempt.started_ms;
        attempt.result = Some(result);

        self.state = State::Scheduled;
        self.token = 0;
        self.failures += u32::from(failed);
        match next {
            Next::Retry { delay_ms } => self.due_ms = now + delay_ms,
            Next::End { keep_ms } => match self.next_occurrence(started_ms) {
                Some(next) => {
                    self.trigger_ms = next;
                    self.due_ms = next;
                    self.failures = 0;
                }
                None => {
                    self.state = if failed { State::Dead } else { State::Done };
                    self.due_ms = now + keep_ms;
                }
            },
        }
        true
    }

    fn next_occurrence(&self, started_ms: UnixMs) -> Option<UnixMs> {
        let cron = self.cron.as_ref()?;
        cron.next_after(if cron.missed == Missed::All { self.trigger_ms } else { started_ms.max(self.trigger_ms) })
    }

    /// Schedules a dead job again, under the same delivery ID.
    pub(crate) fn retry(&mut self, now: UnixMs) -> bool {
        let is_dead = self.state == State::Dead;
        if is_dead {
            self.state = State::Scheduled;
            self.due_ms = now;
            self.failures = 0;
        }
        is_dead
    }
}
