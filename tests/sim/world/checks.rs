//! Consistency checkers: pure functions from a history to a list of violations.

use std::collections::BTreeMap;

use super::history::{Action, Event, Response};

const NEVER: u64 = u64::MAX;

/// Events grouped by key.
pub(crate) type ByKey<'a> = BTreeMap<&'a str, Vec<&'a Event>>;

/// Events of keys whose name begins with `prefix`, by key.
pub(crate) fn keys<'a>(events: &'a [Event], prefix: &str) -> ByKey<'a> {
    by_key(events.iter().filter(|event| event.key.starts_with(prefix)))
}

/// Events of keys of one level, by key.
pub(crate) fn keys_at(events: &[Event], level: char) -> ByKey<'_> {
    by_key(events.iter().filter(|event| event.key[1..].starts_with(level)))
}

fn by_key<'a>(events: impl Iterator<Item = &'a Event>) -> ByKey<'a> {
    let mut by_key = ByKey::new();
    for event in events {
        by_key.entry(event.key.as_str()).or_default().push(event);
    }
    by_key
}

/// Returns the result of a successful read.
pub(super) fn value_read(event: &Event) -> Option<Option<&str>> {
    match (&event.action, &event.response) {
        (Action::Get, Response::Done(value)) => Some(value.as_deref()),
        _ => None,
    }
}

/// The value a write sets.
pub(super) fn value_set(event: &Event) -> Option<&str> {
    match &event.action {
        Action::Set(value) | Action::SetFor(value, _) => Some(value),
        _ => None,
    }
}

/// Checks that every value read came from a write to that key that had started and was not rejected.
pub(crate) fn reads_match_writes(events: &[Event]) -> Vec<String> {
    let written: BTreeMap<&str, &Event> = events.iter().filter_map(|e| Some((value_set(e)?, e))).collect();
    let mut violations = Vec::new();
    for read in events.iter().filter(|e| !e.key.starts_with('c')) {
        let Some(Some(value)) = value_read(read) else { continue };
        match written.get(value) {
            None => violations.push(format!("read a value that was never written: {read:?}")),
            Some(write) if write.key != read.key => violations.push(format!("read another key's value: {read:?}")),
            Some(write) if !write.may_be_done() => {
                violations.push(format!("read a refused write: {read:?} of {write:?}"))
            }
            Some(write) if read.end_us < write.start_us => {
                violations.push(format!("read before it was written: {read:?}"))
            }
            Some(_) => {}
        }
    }
    violations
}

/// The interval between the earliest end and the latest start among one value's write and reads.
struct Zone<'a> {
    value: Option<&'a str>,
    first_end: u64,
    last_start: u64,
}

impl Zone<'_> {
    fn is_forward(&self) -> bool {
        self.first_end < self.last_start
    }
}

/// Checks that a register is linearizable, using the method for unique values in Gibbons and Korach, "Testing Shared
/// Memories" (1997): forward zones must not overlap, and no backward zone may lie within a forward zone.
pub(crate) fn linearizable(key: &str, events: &[&Event]) -> Vec<String> {
    let mut zones: BTreeMap<Option<&str>, Zone<'_>> = BTreeMap::new();
    zones.insert(None, Zone { value: None, first_end: 0, last_start: 0 });
    for event in events.iter().filter(|e| value_set(e).is_some() && e.may_be_done()) {
        let value = value_set(event);
        let first_end = if event.is_done() { event.end_us } else { NEVER };
        zones.insert(value, Zone { value, first_end, last_start: event.start_us });
    }
    let mut unread: Vec<Option<&str>> =
        events.iter().filter(|e| value_set(e).is_some() && !e.is_done()).map(|e| value_set(e)).collect();
    for event in events {
        if let Some(value) = value_read(event)
            && let Some(zone) = zones.get_mut(&value)
        {
            zone.first_end = zone.first_end.min(event.end_us);
            zone.last_start = zone.last_start.max(event.start_us);
            unread.retain(|unread| *unread != value);
        }
    }
    // Ignore writes with an unknown outcome that no read observed.
    zones.retain(|value, _| !unread.contains(value));
    let mut forward: Vec<&Zone<'_>> = zones.values().filter(|zone| zone.is_forward()).collect();
    forward.sort_by_key(|zone| zone.first_end);
    let mut violations = Vec::new();
    for pair in forward.windows(2) {
        if pair[1].first_end < pair[0].last_start {
            violations.push(format!(
                "{key}: not linearizable: the zones of {:?} and {:?} overlap",
                pair[0].value, pair[1].value
            ));
        }
    }
    for zone in zones.values().filter(|zone| !zone.is_forward()) {
        let at = forward.partition_point(|f| f.first_end < zone.last_start);
        if let Some(around) = at.checked_sub(1).map(|at| forward[at])
            && zone.first_end < around.last_start
        {
            violations
                .push(format!("{key}: not linearizable: {:?} lies in the zone of {:?}", zone.value, around.value));
        }
    }
    violations
}

/// Checks that deleted values do not reappear and acknowledged writes are not lost.
pub(crate) fn deletes(key: &str, events: &[&Event]) -> Vec<String> {
    let mut violations = Vec::new();
    for read in events {
        let Some(value) = value_read(read) else { continue };
        for write in events.iter().filter(|e| value_set(e).is_some() && e.is_done() && e.end_us < read.start_us) {
            let delete = |e: &&&Event| e.action == Action::Delete;
            let set = value_set(write);
            let gone = events
                .iter()
                .filter(delete)
                .find(|d| d.is_done() && write.end_us < d.start_us && d.end_us < read.start_us);
            if let Some(gone) = gone.filter(|_| value == set) {
                violations.push(format!("{key}: deleted value reappeared: {write:?}, {gone:?}, {read:?}"));
            }
            let may_be_gone = events
                .iter()
                .filter(delete)
                .any(|d| d.may_be_done() && d.start_us < read.end_us && (!d.is_done() || d.end_us > write.start_us));
            if value.is_none() && !may_be_gone {
                violations.push(format!("{key}: acknowledged write lost: {write:?}, {read:?}"));
            }
        }
    }
    violations.truncate(3);
    violations
}

/// Checks that keys expire within a second of their expiry time.
pub(crate) fn expiry(key: &str, events: &[&Event]) -> Vec<String> {
    const SLACK_US: u64 = 1_000_000;
    let mut violations = Vec::new();
    for read in events {
        let Some(value) = value_read(read) else { continue };
        for write in events.iter().filter(|e| e.is_done()) {
            let Action::SetFor(set, ms) = &write.action else { continue };
            if value == Some(set) && read.start_us > write.end_us + ms * 1_000 + SLACK_US {
                violations.push(format!("{key}: read after expiry: {write:?}, {read:?}"));
            }
            let only = events.iter().filter(|e| value_set(e).is_some() && e.may_be_done()).all(|other| {
                value_set(other) == Some(set)
                    || other.is_done() && other.end_us < write.start_us
                    || other.start_us > read.end_us
            });
            let fresh = write.end_us < read.start_us && read.end_us + SLACK_US < write.start_us + ms * 1_000;
            if value.is_none() && only && fresh {
                violations.push(format!("{key}: acknowledged write lost: {write:?}, {read:?}"));
            }
        }
    }
    violations.truncate(3);
    violations
}

/// Checks that each increment is applied at most once and, if acknowledged, is visible to every later operation.
pub(crate) fn counter(key: &str, events: &[&Event]) -> Vec<String> {
    let mut violations = Vec::new();
    let increments: Vec<&&Event> = events.iter().filter(|e| e.action == Action::Increment).collect();
    let counter_value =
        |e: &Event| if let Response::Done(Some(n)) = &e.response { n.parse::<u64>().ok() } else { None };
    for event in events {
        let Some(n) = counter_value(event) else { continue };
        let attempted = increments.iter().filter(|i| i.may_be_done() && i.start_us <= event.end_us).count() as u64;
        if n > attempted {
            violations.push(format!("{key}: counted twice: {attempted} increments were sent before {event:?}"));
        }
        let before = increments.iter().filter(|i| i.is_done() && i.end_us < event.start_us).count() as u64;
        let least = before + u64::from(event.action == Action::Increment);
        if n < least {
            violations.push(format!("{key}: increment lost: expected at least {least} in {event:?}"));
        }
    }
    let mut seen = BTreeMap::new();
    for event in increments.iter().filter(|e| e.is_done()) {
        if let Some(n) = counter_value(event)
            && let Some(duplicate) = seen.insert(n, event)
        {
            violations.push(format!("{key}: two increments returned the same value: {duplicate:?}, {event:?}"));
        }
    }
    violations.truncate(3);
    violations
}
