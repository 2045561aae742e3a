//! Cron schedules and RFC 3339 times.
//!
//! Daylight saving follows Vixie cron. A fixed time fires once: right after a gap that skips it, and in the first pass
//! of a repeated hour. A schedule with `*` in its hour or minute fires whenever the local clock matches.

use std::sync::LazyLock;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use serde::{Deserialize, Serialize};

use super::cron_syntax::parse;
use crate::base::hlc::UnixMs;

/// The bundled database, so that the result does not depend on a node's operating system.
static ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);
/// A time in the year 4961. `croner` searches until 5000, so a search from here is short, yet covers the calendar's
/// 28-year cycle.
const PROBE_MS: UnixMs = 94_400_000_000_000;

/// A recurring schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cron {
    pub(crate) expression: String,
    /// An IANA time zone name.
    pub(crate) timezone: String,
    pub(crate) missed: Missed,
}

/// What to do with occurrences that could not start on time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Missed {
    /// Deliver the first of them.
    #[default]
    Once,
    /// Deliver each of them, in order.
    All,
    /// Deliver none that is over a minute late.
    Skip,
}

impl Cron {
    /// Validates a schedule. An error has the name of the field and a message.
    pub(crate) fn new(expression: &str, timezone: &str, missed: Missed) -> Result<Self, (&'static str, String)> {
        parse(expression).map_err(|reason| ("cron", format!("invalid cron expression: {reason}")))?;
        let timezone = find_zone(timezone)?.iana_name().unwrap_or_default().into();
        let cron = Self { expression: expression.into(), timezone, missed };
        cron.next_after(PROBE_MS).map(|_| cron).ok_or_else(|| ("cron", "the cron expression never fires".into()))
    }

    /// The first occurrence strictly after `time`, if there is one.
    pub(crate) fn next_after(&self, time: UnixMs) -> Option<UnixMs> {
        let schedule = parse(&self.expression).ok()?;
        let zone = ZONES.get(&self.timezone).ok()?;
        let start = Timestamp::from_second(i64::try_from(time / 1000).ok()?).ok()?;
        let next = if schedule.pattern.hours.from_wildcard || schedule.pattern.minutes.from_wildcard {
            schedule.find_next_occurrence(&start.to_zoned_datetime(zone), false).ok()?.timestamp()
        } else {
            next_fixed_time(&schedule, &zone, start)?
        };
        next.as_millisecond().try_into().ok()
    }
}

fn find_zone(name: &str) -> Result<TimeZone, (&'static str, String)> {
    let zone = ZONES.get(name).ok().filter(|zone| zone.iana_name().is_some());
    zone.ok_or_else(|| ("timezone", "unknown time zone: use an IANA name such as Europe/London".into()))
}

/// Searches in local time, because `croner` drops an occurrence in a gap that ends on another day.
fn next_fixed_time(schedule: &croner::Cron, zone: &TimeZone, start: Timestamp) -> Option<Timestamp> {
    let mut local = zone.to_datetime(start);
    loop {
        local = schedule.find_next_occurrence(&local, false).ok()?;
        let earlier = zone.to_ambiguous_timestamp(local).earlier().ok()?;
        let is_in_gap = zone.to_datetime(earlier) != local;
        let next = if is_in_gap { zone.following(earlier).next()?.timestamp() } else { earlier };
        if next > start {
            return Some(next);
        }
    }
}

/// Parses a time with an offset, rounding up so that a job is never early. A time before 1970 becomes 0.
#[doc(hidden)]
pub fn parse_rfc3339(text: &str) -> Result<UnixMs, String> {
    let time: Timestamp =
        text.parse().map_err(|_| "expected an RFC 3339 time with an offset, such as 2030-01-31T09:00:00Z")?;
    Ok(round_up(time))
}

fn round_up(time: Timestamp) -> UnixMs {
    u128::try_from(time.as_nanosecond()).map_or(0, |nanos| nanos.div_ceil(1_000_000) as UnixMs)
}

/// Parses a time in a zone. A repeated time is its first pass, and a skipped one moves forward by the gap. An offset
/// must be that of the zone. An error has the name of the field and a message.
pub(crate) fn parse_local(text: &str, timezone: &str) -> Result<UnixMs, (&'static str, String)> {
    let zone = find_zone(timezone)?;
    let invalid = |reason: &str| ("at", reason.to_owned());
    let local = text.trim_end_matches(['Z', 'z']).parse::<DateTime>();
    let local = local.map_err(|_| invalid("expected a time such as 2030-01-31T09:00:00"))?;
    match text.parse::<Timestamp>() {
        Ok(time) if zone.to_datetime(time) == local => Ok(round_up(time)),
        Ok(_) => Err(invalid("has an offset that is not that of `timezone`; give only one of them")),
        Err(_) => zone.to_timestamp(local).map(round_up).map_err(|_| invalid("is out of range")),
    }
}

/// Returns true if the digits read as `YYYYMMDD`, `YYYYMMDDhhmm` or `YYYYMMDDhhmmss`, from 1970 to 2199. As
/// milliseconds, these are before 1977 or after 2593.
fn is_basic_date(number: u64) -> bool {
    let date = match number.checked_ilog10() {
        Some(7) => number,
        Some(11) => number / 10_000,
        Some(13) => number / 1_000_000,
        _ => return false,
    };
    matches!((date / 10_000, date / 100 % 100, date % 100), (1970..2200, 1..=12, 1..=31))
}

/// Refuses a number that is probably a date without separators, or Unix seconds: before 1974 as milliseconds, but after
/// 2000 as seconds.
pub(crate) fn check_milliseconds(time: UnixMs) -> Result<UnixMs, &'static str> {
    if is_basic_date(time) {
        Err("looks like a date; give Unix milliseconds, or an RFC 3339 time such as 2030-01-31T09:00:00Z")
    } else if (1_000_000_000..100_000_000_000).contains(&time) {
        Err("looks like seconds; give Unix milliseconds")
    } else {
        Ok(time)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const NEW_YORK: &str = "America/New_York";
    const LORD_HOWE: &str = "Australia/Lord_Howe";

    #[test]
    fn occurrences_follow_the_calendar_and_daylight_saving() {
        // Each time is the first occurrence after the one before it.
        for (expression, zone, times) in [
            ("@daily", "utc", "2026-01-01T23:59:59.999Z 2026-01-02T00:00Z 2026-01-03T00:00Z"),
            ("*/20 * * * * *", "UTC", "2026-01-01T00:00:00.5Z 2026-01-01T00:00:20Z 2026-01-01T00:00:40Z"),
            ("0 0 29 2 *", "UTC", "2095-01-01T00:00Z 2096-02-29T00:00Z 2104-02-29T00:00Z"),
            ("0 0 13 * fri", "UTC", "2026-01-08T00:00Z 2026-01-09T00:00Z 2026-01-13T00:00Z"),
            ("0 9 * jan-February monday", "UTC", "2026-02-20T00:00Z 2026-02-23T09:00Z 2027-01-04T09:00Z"),
            ("0 0 * * FRI-MON", "UTC", "2026-01-03T00:00Z 2026-01-04T00:00Z 2026-01-05T00:00Z 2026-01-09T00:00Z"),
            ("0 0 * * sat-sun", "UTC", "2026-01-03T00:00Z 2026-01-04T00:00Z 2026-01-10T00:00Z"),
            ("0 22-2/2 * * *", "UTC", "2026-01-01T22:00Z 2026-01-02T00:00Z 2026-01-02T02:00Z 2026-01-02T22:00Z"),
            ("0 0 1 NOV-Feb *", "UTC", "2026-01-01T00:00Z 2026-02-01T00:00Z 2026-11-01T00:00Z"),
            ("0 0 1-7 * */7", "UTC", "2026-01-01T00:00Z 2026-01-04T00:00Z 2026-02-01T00:00Z"),
            ("0 0 */2 * MON", "UTC", "2026-01-01T00:00Z 2026-01-05T00:00Z 2026-01-19T00:00Z"),
            ("0,30 2 * * *", NEW_YORK, "2026-03-08T01:59:59-05 2026-03-08T03:00-04 2026-03-09T02:00-04"),
            ("30 1 * * *", NEW_YORK, "2026-11-01T00:00-04 2026-11-01T01:30-04 2026-11-02T01:30-05"),
            ("30 1 * * *", NEW_YORK, "2026-11-01T01:10-05 2026-11-02T01:30-05"),
            ("30 * * * *", NEW_YORK, "2026-03-08T01:30-05 2026-03-08T03:30-04"),
            ("@hourly", NEW_YORK, "2026-11-01T01:00-04 2026-11-01T01:00-05 2026-11-01T02:00-05"),
            ("15 2 * * *", LORD_HOWE, "2026-10-04T00:00+10:30 2026-10-04T02:30+11 2026-10-05T02:15+11"),
            ("45 1 * * *", LORD_HOWE, "2026-04-05T00:00+11 2026-04-05T01:45+11 2026-04-06T01:45+10:30"),
            ("30 23 * * sat", "America/Nuuk", "2026-03-28T12:00-02 2026-03-29T00:00-01 2026-04-04T23:30-01"),
        ] {
            let cron = Cron::new(expression, zone, Missed::Once).unwrap();
            let times: Vec<_> = times.split(' ').map(|time| parse_rfc3339(time).unwrap()).collect();
            for pair in times.windows(2) {
                assert_eq!(cron.next_after(pair[0]), Some(pair[1]), "{expression} in {zone}");
            }
            assert_eq!(cron.next_after(UnixMs::MAX), None);
        }
    }

    /// The model is a daemon that wakes each minute and runs the fixed times that its clock has newly passed.
    #[test]
    fn occurrences_near_transitions_match_a_model() {
        for seed in 0..400 {
            let mut rng = StdRng::seed_from_u64(seed);
            let name = [NEW_YORK, LORD_HOWE, "America/Santiago", "Antarctica/Troll"][rng.random_range(0..4)];
            let zone = ZONES.get(name).unwrap();
            let mut transitions = zone.following("2025-01-01T00:00Z".parse().unwrap());
            let transition = transitions.nth(rng.random_range(0..40)).unwrap().timestamp().as_second() / 60;
            let start_ms = transition * 60_000 + rng.random_range(-7_200_000..7_200_000);
            let minute: i64 = rng.random_range(0..60);
            let hour = [None, None, Some(23), Some(0), Some(1), Some(2)][rng.random_range(0..6)];
            let mut latest = 0;
            let expected = (transition - 200..).find(|now| {
                let local = now + i64::from(zone.to_offset(Timestamp::from_second(now * 60).unwrap()).seconds()) / 60;
                let mut passed = latest + 1..=local;
                latest = local.max(latest);
                let fires_at = |hour: i64| passed.any(|time| time % 1440 == hour * 60 + minute);
                now * 60_000 > start_ms && hour.map_or(local % 60 == minute, fires_at)
            });
            let expression = format!("{minute} {} * * *", hour.map_or("*".into(), |hour| hour.to_string()));
            let next = Cron::new(&expression, name, Missed::Once).unwrap().next_after(start_ms as UnixMs);
            assert_eq!(next, expected.map(|minute| minute as UnixMs * 60_000), "seed {seed}");
        }
    }

    #[test]
    fn errors_name_the_field() {
        let long = format!("{}1 * * * *", "1,".repeat(300));
        let malformed = ["", "* * * *", "* * * * * * *", "61 * * * *", "*/0 * * * *", ", * * * *", "@reboot", &long];
        for expression in malformed.into_iter().chain(["0 0 30 2 *", "* 2 * 3 0#2"]) {
            assert_eq!(Cron::new(expression, NEW_YORK, Missed::Once).unwrap_err().0, "cron", "{expression}");
        }
        let (_, message) = Cron::new("0 9 * * mondy", "UTC", Missed::Once).unwrap_err();
        assert!(message.contains("the day of the week is `mondy`"), "{message}");
        for zone in ["", "Mars/Olympus", "+02:00", "Etc/Unknown"] {
            assert_eq!(Cron::new("@daily", zone, Missed::Once).unwrap_err().0, "timezone", "{zone}");
        }
    }

    #[test]
    fn local_times_follow_their_zone() {
        for (local, expected) in [
            ("2030-01-31T09:00:00", Some("2030-01-31T08:00Z")),
            ("2030-01-31 09:00+01:00", Some("2030-01-31T08:00Z")),
            ("2030-03-31T02:30", Some("2030-03-31T03:30+02")),
            ("2030-10-27T02:30", Some("2030-10-27T02:30+02")),
            ("2030-01-31T09:00:00Z", None),
            ("tomorrow", None),
        ] {
            assert_eq!(
                parse_local(local, "Europe/Paris").ok(),
                expected.map(|it| parse_rfc3339(it).unwrap()),
                "{local}"
            );
        }
    }

    #[test]
    fn a_date_without_separators_is_not_taken_for_milliseconds() {
        for date in [20300131, 203001310900, 20300131090000, 19991231] {
            assert!(check_milliseconds(date).unwrap_err().starts_with("looks like a date"), "{date}");
        }
        for time in [0, 1, 1_896_080_400_000, 2_030_013_109_000, 32_503_680_000_000, 253_402_300_799_999] {
            assert_eq!(check_milliseconds(time), Ok(time));
        }
    }

    #[test]
    fn times_need_an_offset_and_round_up() {
        assert_eq!(parse_rfc3339("1970-01-01T01:00:01.0001+01:00"), Ok(1001));
        assert_eq!(parse_rfc3339("1969-01-01T00:00:00Z"), Ok(0));
        assert!(parse_rfc3339("2030-01-01T00:00:00").is_err());
    }
}
