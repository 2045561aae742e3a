//! When a scheduled backup is due, and the record through which members agree on who takes it.

use serde::{Deserialize, Serialize};

use super::cron::{Cron, Missed};
use crate::base::hlc::UnixMs;
use crate::config::quantity::parse_duration;
use crate::protocol::catalog::{Catalog, Change, Section};

const ENTRY: &str = "last-backup";
/// A failed backup is repeated after this time and then at doubling intervals, unless the schedule is more frequent.
const RETRY_MS: u64 = 5 * 60_000;
/// A recorded time that is further ahead comes from a clock that has since been set back.
const AHEAD_MS_MAX: u64 = 60_000;

/// The times of backups, in UTC.
#[derive(Clone, Debug)]
pub(crate) enum Schedule {
    /// The multiples of this many milliseconds. A new cluster takes no backup at once, because it may await a restore.
    Every(u64),
    Cron(Cron),
}

impl Schedule {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match parse_duration(text).and_then(|every| u64::try_from(every.as_millis()).ok()) {
            Some(every_ms @ 1_000..) => Ok(Self::Every(every_ms)),
            Some(_) => Err("the interval must be at least 1s".into()),
            None => Cron::new(text, "UTC", Missed::Once).map(Self::Cron).map_err(|(_, reason)| {
                format!("expected a duration such as 24h, or a cron expression such as \"0 3 * * *\" ({reason})")
            }),
        }
    }

    fn next_after(&self, time: UnixMs) -> UnixMs {
        match self {
            Self::Every(every_ms) => (time / every_ms + 1).saturating_mul(*every_ms),
            Self::Cron(cron) => cron.next_after(time).unwrap_or(UnixMs::MAX),
        }
    }
}

/// The last complete backup and the latest attempt, as JSON in the catalog. Times are wall times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LastBackup {
    /// When the last complete backup began, and where it is.
    pub(crate) time: Option<UnixMs>,
    pub(crate) node: Option<String>,
    pub(crate) path: Option<String>,
    /// When a backup first became due that has not succeeded yet.
    pub(crate) due: Option<UnixMs>,
    pub(crate) attempt_time: UnixMs,
    pub(crate) attempt_node: String,
    /// The incarnation of that node, until the attempt ends.
    pub(crate) running: Option<u64>,
    pub(crate) error: Option<String>,
}

impl LastBackup {
    pub(crate) fn of(catalog: &Catalog) -> Self {
        catalog.get(Section::Cluster, ENTRY).and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default()
    }

    pub(crate) fn to_change(&self) -> Change {
        let json = serde_json::to_vec(self).expect("the record has only text and numbers");
        Change { section: Section::Cluster, name: ENTRY.into(), value: Some(json.into()) }
    }

    /// When the next backup is or was due. Without an earlier one, that is the first time after `started`.
    pub(crate) fn due(&self, schedule: &Schedule, started: UnixMs, now: UnixMs) -> UnixMs {
        let is_past = |time: &UnixMs| *time <= now + AHEAD_MS_MAX;
        self.due.filter(is_past).unwrap_or_else(|| schedule.next_after(self.time.filter(is_past).unwrap_or(started)))
    }

    /// When the next attempt may start, unless one is still running.
    pub(crate) fn next_attempt(&self, schedule: &Schedule, started: UnixMs, now: UnixMs) -> UnixMs {
        let due = self.due(schedule, started, now);
        if self.error.is_some() && self.attempt_time <= now + AHEAD_MS_MAX {
            schedule
                .next_after(self.attempt_time)
                .min(self.attempt_time + RETRY_MS.max(self.attempt_time.saturating_sub(due)))
        } else {
            due
        }
    }

    /// Ends the running attempt with the backup's path, or an error.
    pub(crate) fn finish(self, result: Result<String, String>) -> Self {
        let time = Some(self.attempt_time);
        let node = Some(self.attempt_node.clone());
        match result {
            Ok(path) => Self { time, node, path: Some(path), due: None, running: None, error: None, ..self },
            Err(error) => Self { running: None, error: Some(error), ..self },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = 24 * HOUR;

    fn attempt(last: LastBackup, at: UnixMs) -> LastBackup {
        LastBackup { due: last.due.or(Some(at)), attempt_time: at, attempt_node: "a".into(), running: Some(1), ..last }
    }

    #[test]
    fn a_missed_backup_is_due_at_once_but_the_first_waits_for_its_time() {
        let nightly = Schedule::parse("0 3 * * *").unwrap();
        assert_eq!(LastBackup::default().next_attempt(&nightly, 5 * HOUR, 6 * HOUR), DAY + 3 * HOUR);
        let last = attempt(LastBackup::default(), 3 * HOUR).finish(Ok("path".into()));
        assert_eq!(last.next_attempt(&nightly, 9 * DAY, 9 * DAY), DAY + 3 * HOUR);
        assert_eq!(last.next_attempt(&Schedule::parse("6h").unwrap(), 0, 4 * HOUR), 6 * HOUR);
    }

    #[test]
    fn a_failure_keeps_the_last_backup_and_is_repeated_soon() {
        let daily = Schedule::parse("1d").unwrap();
        let good = attempt(LastBackup::default(), DAY).finish(Ok("path".into()));
        let failed = attempt(good, 2 * DAY).finish(Err("full".into()));
        assert_eq!(failed.next_attempt(&daily, 0, 2 * DAY), 2 * DAY + RETRY_MS);
        let failed = attempt(failed, 2 * DAY + HOUR).finish(Err("full".into()));
        assert_eq!((failed.time, failed.path.as_deref()), (Some(DAY), Some("path")));
        assert_eq!(failed.due(&daily, 0, 3 * DAY), 2 * DAY);
        assert_eq!(failed.next_attempt(&daily, 0, 2 * DAY + HOUR), 2 * DAY + 2 * HOUR);
        assert_eq!(attempt(failed, 2 * DAY + 2 * HOUR).finish(Ok("new".into())).due(&daily, 0, 3 * DAY), 3 * DAY);
    }

    #[test]
    fn a_clock_that_was_set_back_does_not_stop_backups() {
        let last = attempt(LastBackup::default(), 900 * DAY).finish(Ok("path".into()));
        assert_eq!(last.next_attempt(&Schedule::parse("1d").unwrap(), HOUR, 2 * HOUR), DAY);
    }

    #[test]
    fn unusable_schedules_are_refused() {
        for text in ["", "0", "500ms", "24", "nightly", "0 3 * *", "0 0 30 2 *"] {
            assert!(Schedule::parse(text).is_err(), "{text}");
        }
    }
}
