//! The message IDs that a stream remembers for its idempotent producers. They are in one section, whose keys start
//! with a number:
//!
//! | Key | Value |
//! | --- | --- |
//! | 0 | the [`Settings`] |
//! | 1, producer, message ID | entry ID |
//! | 2, producer, entry ID | message ID |
//! | 3, entry ID | producer |
//!
//! A producer's name follows its length. A message ID expires by the time in its entry ID.

use super::id::Id;
use super::{Buffer, PRODUCERS, entry_key, owned_by, pack, unpack};
use crate::base::hlc::UnixMs;
use crate::types::collection::{CollectionRef, CollectionType, Editor};

const SETTINGS: u64 = 0;
const BY_MESSAGE: u64 = 1;
const BY_PRODUCER: u64 = 2;
const BY_TIME: u64 = 3;
/// The expired message IDs that one append removes.
const EXPIRED_PER_APPEND_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Settings {
    pub(crate) duration_s: u64,
    /// The message IDs that are kept for each producer.
    pub(crate) ids_max: u64,
    pub(crate) added: u64,
    pub(crate) duplicates: u64,
}

impl Settings {
    pub(crate) fn load(stream: CollectionRef<'_>) -> Self {
        let stored = stream.section(PRODUCERS).search(&pack([SETTINGS])).1;
        let [duration_s, ids_max, added, duplicates] = stored.map_or([100, 100, 0, 0], unpack);
        Self { duration_s, ids_max, added, duplicates }
    }

    pub(crate) fn save(self, stream: &mut Editor<'_>) {
        stream.put(PRODUCERS, &pack([SETTINGS]), &pack([self.duration_s, self.ids_max, self.added, self.duplicates]));
    }

    fn has_expired(self, id: Id, now: UnixMs) -> bool {
        now.saturating_sub(id.ms()) / 1_000 >= self.duration_s
    }
}

/// Returns true for a stream that has had producers or settings. Redis 7 and release 0.3.0 cannot restore one.
pub(crate) fn are_used(collection: CollectionRef<'_>) -> bool {
    collection.kind == CollectionType::Stream && !collection.section(PRODUCERS).is_empty()
}

fn key(index: u64, producer: &[u8], rest: &[u8]) -> Buffer {
    let mut key = pack([index, producer.len() as u64]);
    key.extend_from_slice(producer);
    key.extend_from_slice(rest);
    key
}

fn time_key(id: Id) -> Buffer {
    pack([BY_TIME, id.ms(), id.sequence()])
}

fn decode_id(bytes: &[u8]) -> Id {
    let [ms, sequence] = unpack(bytes);
    Id::new(ms, sequence)
}

fn forget(stream: &mut Editor<'_>, producer: &[u8], id: Id) {
    let by_producer = key(BY_PRODUCER, producer, &entry_key(id));
    let by_message = key(BY_MESSAGE, producer, stream.section(PRODUCERS).search(&by_producer).1.unwrap_or_default());
    for key in [by_producer, by_message, time_key(id)] {
        stream.delete(PRODUCERS, &key);
    }
}

/// Returns the entry that this message has already added, and counts the duplicate. `now` is wall time.
pub(crate) fn find_duplicate(stream: &mut Editor<'_>, producer: &[u8], message: &[u8], now: UnixMs) -> Option<Id> {
    let id = decode_id(stream.section(PRODUCERS).search(&key(BY_MESSAGE, producer, message)).1?);
    let settings = Settings::load(stream.view());
    if settings.has_expired(id, now) {
        forget(stream, producer, id);
        return None;
    }
    Settings { duplicates: settings.duplicates.saturating_add(1), ..settings }.save(stream);
    Some(id)
}

/// Records the entry of a new message, and forgets the message IDs that are too old or too many.
pub(crate) fn remember(stream: &mut Editor<'_>, producer: &[u8], message: &[u8], id: Id, now: UnixMs) {
    let settings = Settings::load(stream.view());
    Settings { added: settings.added.saturating_add(1), ..settings }.save(stream);
    for _ in 0..EXPIRED_PER_APPEND_MAX {
        let section = stream.section(PRODUCERS);
        let Some(oldest) = section.get(owned_by(section, BY_TIME).start) else { break };
        let old = decode_id(oldest.key.get(1..).unwrap_or_default());
        let owner = oldest.value.to_vec();
        if !settings.has_expired(old, now) {
            break;
        }
        forget(stream, &owner, old);
    }
    let section = stream.section(PRODUCERS);
    let prefix = key(BY_PRODUCER, producer, b"");
    // No encoded number starts with this byte.
    let own = section.search(&prefix).0..section.search(&key(BY_PRODUCER, producer, &[0xff])).0;
    if let Some(oldest) = section.get(own.start).filter(|_| own.len() as u64 >= settings.ids_max.max(1)) {
        let old = decode_id(oldest.key.get(prefix.len()..).unwrap_or_default());
        forget(stream, producer, old);
    }
    put(stream, producer, message, id);
}

/// Records the entry of a message, without limits.
pub(crate) fn put(stream: &mut Editor<'_>, producer: &[u8], message: &[u8], id: Id) {
    stream.put(PRODUCERS, &key(BY_MESSAGE, producer, message), &entry_key(id));
    stream.put(PRODUCERS, &key(BY_PRODUCER, producer, &entry_key(id)), message);
    stream.put(PRODUCERS, &time_key(id), producer);
}

/// The numbers of producers and of message IDs that have not expired.
pub(crate) fn tracked(stream: CollectionRef<'_>, now: UnixMs) -> (usize, usize) {
    let section = stream.section(PRODUCERS);
    let settings = Settings::load(stream);
    let mut producers = std::collections::BTreeSet::new();
    let mut ids = 0;
    for pair in section.range(owned_by(section, BY_TIME)) {
        if !settings.has_expired(decode_id(pair.key.get(1..).unwrap_or_default()), now) {
            producers.insert(pair.value);
            ids += 1;
        }
    }
    (producers.len(), ids)
}
