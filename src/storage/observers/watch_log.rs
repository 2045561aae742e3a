//! A store's bounded log of the changes that it coordinated under watched prefixes. It is empty while nobody watches.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;

use crate::base::database;
use crate::base::hlc::{UnixMs, Version};
use crate::protocol::hook::{EventKind, KeyEvent};
use crate::protocol::watch::{Change, Gap, Page};

/// Maximum size of the log. The oldest changes are dropped.
const LOG_BYTES_MAX: usize = 8 << 20;
/// A page ends once it has reached this size.
const PAGE_BYTES: usize = 128 << 10;
/// How long a prefix is logged after its last read.
const INTEREST_MS: u64 = 300_000;
/// Maximum number of prefixes. A further one replaces the least recently read.
const INTERESTS_MAX: usize = 4096;

struct Interest {
    /// The log has every change of the prefix from this sequence number on.
    since: u64,
    /// The reason why earlier changes are missing.
    gap: Gap,
    until: UnixMs,
}

#[derive(Default)]
pub(crate) struct WatchLog {
    interests: BTreeMap<Bytes, Interest>,
    /// Set when a prefix is added or removed.
    pub(crate) prefixes_changed: bool,
    /// No interest ends before this time.
    next_expiry: UnixMs,
    changes: VecDeque<(u64, Change)>,
    bytes: usize,
    next: u64,
}

impl WatchLog {
    /// The next sequence number. It increases with every change and gap.
    pub(crate) fn end(&self) -> u64 {
        self.next
    }

    #[inline]
    pub(in crate::storage) fn matches(&self, key: &[u8]) -> bool {
        !self.interests.is_empty() && self.longest_prefix(key).is_some()
    }

    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        !self.interests.is_empty()
    }

    /// The longest watched prefix of `key`.
    fn longest_prefix<'a>(&self, mut key: &'a [u8]) -> Option<&'a [u8]> {
        loop {
            let (candidate, _) = self.interests.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
            key = &key[..candidate.iter().zip(key).take_while(|(a, b)| a == b).count()];
            if key.len() == candidate.len() {
                return Some(key);
            }
        }
    }

    /// Logs an event if its key is watched.
    pub(in crate::storage) fn push(&mut self, event: &KeyEvent<'_>) {
        if self.matches(event.key) {
            self.push_change(Change::new(event));
        }
    }

    pub(crate) fn push_change(&mut self, change: Change) {
        self.bytes += change.bytes();
        self.changes.push_back((self.next, change));
        self.next += 1;
        while self.bytes > LOG_BYTES_MAX {
            self.drop_oldest();
        }
    }

    /// Logs only the name of a stored key.
    pub(crate) fn push_key(&mut self, key: &[u8]) {
        let kind = EventKind::Del;
        let key = database::split(key).1;
        self.push(&KeyEvent {
            kind,
            key,
            version: Version::ZERO,
            time_ms: 0,
            value: None,
            collection: None,
            expires_ms: None,
        });
    }

    /// Causes a gap only for the prefixes of the dropped key.
    fn drop_oldest(&mut self) {
        let Some((sequence, change)) = self.changes.pop_front() else { return };
        self.bytes -= change.bytes();
        let mut rest = Some(&change.key[..]);
        while let Some(prefix) = rest.and_then(|rest| self.longest_prefix(rest)) {
            if let Some(interest) = self.interests.get_mut(prefix).filter(|interest| interest.since <= sequence) {
                interest.since = sequence + 1;
                interest.gap = Gap::Overflow;
            }
            rest = prefix.split_last().map(|(_, shorter)| shorter);
        }
    }

    /// Reports a gap to every reader, because a flush has no event per key.
    pub(crate) fn record_flush(&mut self) {
        self.record_gap(Gap::Flush);
    }

    pub(crate) fn record_gap(&mut self, gap: Gap) {
        self.next += 1;
        for interest in self.interests.values_mut() {
            interest.since = self.next;
            interest.gap = gap;
        }
    }

    pub(crate) fn prefixes(&self) -> Vec<Bytes> {
        self.interests.keys().cloned().collect()
    }

    /// Sets the prefixes of a Raft group's log, which has no readers and holds the changes of one batch.
    pub(in crate::storage) fn set_prefixes<'a>(&mut self, prefixes: impl Iterator<Item = &'a Bytes>) {
        self.interests =
            prefixes.map(|prefix| (prefix.clone(), Interest { since: 0, gap: Gap::Overflow, until: 0 })).collect();
    }

    /// Empties a Raft group's log. Returns its changes, and a gap if it has dropped any.
    pub(in crate::storage) fn take_changes(&mut self) -> (Vec<Change>, Option<Gap>) {
        let gap = (self.next > self.changes.len() as u64).then_some(Gap::Overflow);
        self.next = 0;
        self.bytes = 0;
        (self.changes.drain(..).map(|(_, change)| change).collect(), gap)
    }

    /// Stops logging the prefixes that are no longer read.
    pub(crate) fn tick(&mut self, now: UnixMs) {
        if now < self.next_expiry {
            return;
        }
        self.prefixes_changed |= self.interests.extract_if(.., |_, interest| interest.until <= now).count() > 0;
        self.next_expiry = self.interests.values().map(|interest| interest.until).min().unwrap_or(now + INTEREST_MS);
        if self.interests.is_empty() {
            self.changes = VecDeque::new();
            self.bytes = 0;
        }
    }

    fn register(&mut self, prefix: &Bytes, now: UnixMs) -> &Interest {
        if self.interests.len() >= INTERESTS_MAX
            && !self.interests.contains_key(prefix)
            && let Some((oldest, _)) = self.interests.iter().min_by_key(|(_, interest)| interest.until)
        {
            self.interests.remove(&oldest.clone());
        }
        let interest = self.interests.entry(prefix.clone()).or_insert_with(|| {
            // Skipping a number invalidates all earlier positions, even if nothing was logged since.
            self.next += 1;
            self.prefixes_changed = true;
            Interest { since: self.next, gap: Gap::CursorExpired, until: 0 }
        });
        interest.until = now + INTEREST_MS;
        interest
    }

    pub(crate) fn read(&mut self, origin: u32, prefix: &Bytes, from: Option<u64>, now: UnixMs) -> Page {
        let &Interest { since, gap, .. } = self.register(prefix, now);
        let from = from.unwrap_or(self.next);
        let start = from.clamp(since, self.next);
        let mut page = Page { origin, gap: (start != from).then_some(gap), start, changes: Vec::new(), end: self.next };
        let first = self.changes.partition_point(|(sequence, _)| *sequence < start);
        let mut bytes = 0;
        let matching = self.changes.range(first..).filter(|(_, change)| change.key.starts_with(prefix));
        for (sequence, change) in matching {
            if bytes >= PAGE_BYTES {
                page.end = *sequence;
                break;
            }
            bytes += change.bytes();
            page.changes.push((*sequence, change.clone()));
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::hlc::Version;
    use crate::protocol::hook::EventKind;

    fn write(log: &mut WatchLog, key: &str, time_ms: UnixMs) {
        let kind = EventKind::Set;
        let key = key.as_bytes();
        let version = Version::ZERO;
        log.push(&KeyEvent { kind, key, version, time_ms, value: Some(b"v"), collection: None, expires_ms: None });
    }

    #[test]
    fn an_unread_prefix_is_dropped_and_its_cursors_expire() {
        let mut log = WatchLog::default();
        let prefix = Bytes::from("a");
        write(&mut log, "a", 0);
        assert_eq!(log.bytes, 0);
        log.read(0, &prefix, None, 0);
        write(&mut log, "a", 0);
        let end = log.end();
        log.tick(INTEREST_MS);
        assert_eq!((log.matches(b"a"), log.bytes), (false, 0));
        assert_eq!(log.read(0, &prefix, Some(end), INTEREST_MS).gap, Some(Gap::CursorExpired));
    }

    proptest! {
        #[test]
        fn a_reader_gets_every_change_or_a_gap(steps in prop::collection::vec((0..20, "[ab]{0,3}"), 0..200)) {
            let mut log = WatchLog::default();
            let mut now = 0;
            let mut readers: BTreeMap<String, (Option<u64>, Vec<UnixMs>)> = BTreeMap::new();
            for (action, key) in steps {
                now += INTEREST_MS / 50;
                log.tick(now);
                match action {
                    0..5 => log.drop_oldest(),
                    5..12 => {
                        write(&mut log, &key, now);
                        let matching = readers.iter_mut().filter(|(prefix, _)| key.starts_with(*prefix));
                        for (_, (_, unread)) in matching {
                            unread.push(now);
                        }
                    }
                    _ => {
                        let (from, unread) = readers.remove(&key).unwrap_or_default();
                        let page = log.read(0, &key.clone().into(), from, now);
                        let read: Vec<_> = page.changes.iter().map(|(_, change)| change.time_ms).collect();
                        prop_assert!(unread.ends_with(&read));
                        if page.gap != Some(Gap::CursorExpired) {
                            prop_assert_eq!(page.gap.is_none(), read == unread);
                        }
                        readers.insert(key, (Some(page.end), Vec::new()));
                    }
                }
            }
        }
    }
}
