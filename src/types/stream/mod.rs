//! The stored format of a stream.
//!
//! | Section | Key | Value |
//! | --- | --- | --- |
//! | 0, first pair | empty | last ID, highest deleted ID, entries removed, last number assigned |
//! | 0, second pair | empty | shared field names |
//! | 1 | ID | the values of the shared fields; or a zero byte, then names and values |
//! | 2 | group name | group number, last delivered ID, entries read plus 1 (0 if unknown) |
//! | 3 | group number, consumer name | consumer number, time seen, time active (0 if never) |
//! | 4 | consumer number | consumer name |
//! | 5 | group number, pending ID | consumer number, delivery time, delivery count |
//! | 6 | consumer number, pending ID | empty |
//! | 7 | see [`producers`] | |
//!
//! Section 0 is always present, so a stream without entries exists. The others are sorted by key. Numbers are encoded
//! by [`pack`], and an ID is two numbers. Each field name or value follows a number that is its length plus 1.
//!
//! The last entry's ID overrides a lower last ID in section 0, so appending an entry is a single edit.
//!
//! An entry that `XNACK` has released belongs to a hidden consumer, which has an empty name and was never seen. In
//! place of a delivery time, it has a small number that gives the order of release.

pub(crate) mod id;
pub(crate) mod producers;
pub(crate) mod validate;

use std::ops::Range;

use smallvec::SmallVec;

use self::id::Id;
use super::collection::{CollectionRef, Editor, Pair, Section};
use crate::base::hlc::UnixMs;
use crate::base::notify::Classes;

pub(super) const HEADER: usize = 0;
pub(crate) const ENTRIES: usize = 1;
pub(crate) const GROUPS: usize = 2;
pub(crate) const CONSUMERS: usize = 3;
pub(crate) const CONSUMER_NAMES: usize = 4;
pub(crate) const GROUP_PENDING: usize = 5;
pub(crate) const CONSUMER_PENDING: usize = 6;

pub(crate) const PRODUCERS: usize = 7;

/// The times of released entries are below this.
const RELEASE_ORDER_END: u64 = 1 << 39;

pub(crate) type Buffer = SmallVec<[u8; 128]>;

fn put_number(out: &mut Buffer, number: u64) {
    match number {
        ..0x80 => out.push(number as u8),
        0x80..0x4000 => out.extend_from_slice(&(number | 0x80 << 8).to_be_bytes()[6..]),
        0x4000..0x2000_0000 => out.extend_from_slice(&(number | 0xc0 << 24).to_be_bytes()[4..]),
        0x2000_0000..0x1000_0000_0000 => out.extend_from_slice(&(number | 0xe0 << 40).to_be_bytes()[2..]),
        _ => out.extend([0xf0].into_iter().chain(number.to_be_bytes())),
    }
}

pub(super) fn take_number(input: &mut &[u8]) -> Option<u64> {
    let first = *input.split_off_first()?;
    let ones = first.leading_ones();
    let rest = input.split_off(..*[0, 1, 3, 5, 8].get(ones as usize)?)?;
    Some(rest.iter().fold(u64::from(first & 0x7f >> ones), |number, byte| number << 8 | u64::from(*byte)))
}

/// Encodes numbers so that byte order is numeric order. Each is big-endian and as short as possible: zero to four
/// leading one bits select a length of 1, 2, 4, 6 or 9 bytes.
pub(super) fn pack<const N: usize>(numbers: [u64; N]) -> Buffer {
    let mut out = Buffer::new();
    for number in numbers {
        put_number(&mut out, number);
    }
    out
}

pub(super) fn unpack<const N: usize>(mut bytes: &[u8]) -> [u64; N] {
    std::array::from_fn(|_| take_number(&mut bytes).unwrap_or(0))
}

fn put_strings<'a>(out: &mut Buffer, strings: impl Iterator<Item = &'a [u8]>) {
    for string in strings {
        put_number(out, string.len() as u64 + 1);
        out.extend_from_slice(string);
    }
}

fn strings(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    std::iter::from_fn(move || {
        let len = take_number(&mut bytes)?.checked_sub(1)?;
        bytes.split_off(..usize::try_from(len).ok()?)
    })
}

fn shared_names(stream: CollectionRef<'_>) -> impl Iterator<Item = &[u8]> + Clone {
    strings(stream.section(HEADER).get(1).unwrap_or_default().value)
}

/// The alternating field names and values of a stored entry.
pub(crate) fn fields<'a>(stream: CollectionRef<'a>, entry: &'a [u8]) -> impl Iterator<Item = &'a [u8]> + Clone {
    // `strings` stops at a zero byte, so only one side of the chain has items.
    let own = strings(entry.strip_prefix(&[0]).unwrap_or_default());
    shared_names(stream).zip(strings(entry)).flat_map(<[_; 2]>::from).chain(own)
}

/// Appends an entry. An entry that is added to an empty stream determines the shared field names.
pub(crate) fn append(stream: &mut Editor<'_>, id: Id, fields: &[&[u8]]) {
    let fields = fields.iter().copied();
    let mut value = Buffer::new();
    let mut is_shared = shared_names(stream.view()).eq(fields.clone().step_by(2));
    if !is_shared && stream.section(ENTRIES).is_empty() {
        put_strings(&mut value, fields.clone().step_by(2));
        stream.replace(HEADER, 1, &[], &std::mem::take(&mut value));
        is_shared = true;
    }
    if is_shared {
        put_strings(&mut value, fields.skip(1).step_by(2));
    } else {
        value.push(0);
        put_strings(&mut value, fields);
    }
    stream.push(ENTRIES, &entry_key(id), &value);
}

pub(crate) fn entry_key(id: Id) -> Buffer {
    pack([id.ms(), id.sequence()])
}

pub(crate) fn entry_id(entry: Pair<'_>) -> Id {
    let [ms, sequence] = unpack(entry.key);
    Id::new(ms, sequence)
}

pub(crate) fn find_entry(stream: CollectionRef<'_>, id: Id) -> Option<&[u8]> {
    stream.section(ENTRIES).search(&entry_key(id)).1
}

/// The number of keys up to and including `key`.
pub(crate) fn index_after(section: Section<'_>, key: &[u8]) -> usize {
    let (index, found) = section.search(key);
    index + usize::from(found.is_some())
}

/// The indices of the keys that start with a group's or consumer's number.
pub(crate) fn owned_by(section: Section<'_>, owner: u64) -> Range<usize> {
    section.search(&pack([owner])).0..section.search(&pack([owner.saturating_add(1)])).0
}

pub(super) fn pending_key(owner: u64, id: Id) -> Buffer {
    pack([owner, id.ms(), id.sequence()])
}

pub(super) fn pending_id(pair: Pair<'_>) -> Id {
    let [_, ms, sequence] = unpack(pair.key);
    Id::new(ms, sequence)
}

/// The counters of a stream. Load them before removing entries, and save them afterwards.
#[derive(Clone, Copy, Default)]
pub(crate) struct Header {
    pub(crate) last_id: Id,
    pub(crate) max_deleted_id: Id,
    pub(crate) entries_added: u64,
    pub(crate) last_number: u64,
}

impl Header {
    pub(crate) fn load(stream: CollectionRef<'_>) -> Self {
        let [ms, sequence, deleted_ms, deleted_sequence, removed, last_number] =
            unpack(stream.section(HEADER).get(0).unwrap_or_default().value);
        let entries = stream.section(ENTRIES);
        Self {
            last_id: entries.last().map_or(Id::ZERO, entry_id).max(Id::new(ms, sequence)),
            max_deleted_id: Id::new(deleted_ms, deleted_sequence),
            entries_added: removed.saturating_add(entries.len() as u64),
            last_number,
        }
    }

    pub(crate) fn save(self, stream: &mut Editor<'_>) {
        let Self { last_id: last, max_deleted_id: deleted, entries_added, last_number } = self;
        let removed = entries_added.saturating_sub(stream.section(ENTRIES).len() as u64);
        let value = pack([last.ms(), last.sequence(), deleted.ms(), deleted.sequence(), removed, last_number]);
        stream.replace(HEADER, 0, &[], &value);
    }
}

/// Assigns a number to a new group or consumer. Creates the stream if it is absent.
pub(crate) fn assign_number(stream: &mut Editor<'_>) -> u64 {
    let mut header = Header::load(stream.view());
    header.last_number = header.last_number.wrapping_add(1);
    header.save(stream);
    header.last_number
}

#[derive(Clone, Copy)]
pub(crate) struct Group<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) number: u64,
    pub(crate) last_id: Id,
    pub(crate) entries_read: Option<u64>,
}

impl<'a> Group<'a> {
    pub(crate) fn decode(pair: Pair<'a>) -> Self {
        let [number, ms, sequence, read] = unpack(pair.value);
        Self { name: pair.key, number, last_id: Id::new(ms, sequence), entries_read: read.checked_sub(1) }
    }

    pub(crate) fn find(stream: CollectionRef<'_>, name: &'a [u8]) -> Option<Self> {
        let value = stream.section(GROUPS).search(name).1?;
        let Group { number, last_id, entries_read, .. } = Group::decode(Pair { key: name, value });
        Some(Self { name, number, last_id, entries_read })
    }

    pub(crate) fn save(self, stream: &mut Editor<'_>) {
        let read = self.entries_read.map_or(0, |read| read.saturating_add(1));
        stream.put(GROUPS, self.name, &pack([self.number, self.last_id.ms(), self.last_id.sequence(), read]));
    }

    pub(crate) fn consumer_key(self, name: &[u8]) -> Buffer {
        let mut key = pack([self.number]);
        key.extend_from_slice(name);
        key
    }

    pub(crate) fn consumer<'n>(self, stream: CollectionRef<'_>, name: &'n [u8]) -> Option<Consumer<'n>> {
        stream.section(CONSUMERS).search(&self.consumer_key(name)).1.map(|value| Consumer::decode(name, value))
    }

    pub(crate) fn consumers(self, stream: CollectionRef<'_>) -> impl ExactSizeIterator<Item = Consumer<'_>> {
        let section = stream.section(CONSUMERS);
        section.range(owned_by(section, self.number)).map(|Pair { mut key, value }| {
            take_number(&mut key);
            Consumer::decode(key, value)
        })
    }

    /// The consumers that clients see.
    pub(crate) fn visible_consumers(self, stream: CollectionRef<'_>) -> Vec<Consumer<'_>> {
        self.consumers(stream).filter(|consumer| !consumer.is_hidden()).collect()
    }

    /// Makes an entry pending without an owner, so that any consumer can claim it at once.
    pub(crate) fn release(self, stream: &mut Editor<'_>, id: Id, deliveries: u64) {
        let owner = self.consumer(stream.view(), b"").unwrap_or_else(|| create_consumer(stream, self, b"", 0));
        let delivered_at = assign_number(stream) % RELEASE_ORDER_END;
        self.put_pending(stream, Pending { id, consumer: owner.number, delivered_at, deliveries });
    }

    /// The pending entries from `start` onwards, of the whole group or of one consumer.
    pub(crate) fn pending(
        self,
        stream: CollectionRef<'_>,
        consumer: Option<u64>,
        start: Id,
    ) -> impl ExactSizeIterator<Item = Pending> + DoubleEndedIterator {
        let section = stream.section(if consumer.is_some() { CONSUMER_PENDING } else { GROUP_PENDING });
        let owner = consumer.unwrap_or(self.number);
        let range = section.search(&pending_key(owner, start)).0..index_after(section, &pending_key(owner, Id::MAX));
        section.range(range).map(move |pair| match consumer {
            Some(_) => self.find_pending(stream, pending_id(pair)).unwrap_or_default(),
            None => Pending::decode(pending_id(pair), pair.value),
        })
    }

    pub(crate) fn find_pending(self, stream: CollectionRef<'_>, id: Id) -> Option<Pending> {
        stream.section(GROUP_PENDING).search(&pending_key(self.number, id)).1.map(|value| Pending::decode(id, value))
    }

    /// Adds or updates a pending entry, taking it from its previous consumer.
    pub(crate) fn put_pending(self, stream: &mut Editor<'_>, pending: Pending) {
        let Pending { id, consumer, delivered_at, deliveries } = pending;
        if let Some(old) = self.find_pending(stream.view(), id).filter(|old| old.consumer != consumer) {
            stream.delete(CONSUMER_PENDING, &pending_key(old.consumer, id));
        }
        stream.put(GROUP_PENDING, &pending_key(self.number, id), &pack([consumer, delivered_at, deliveries]));
        stream.put(CONSUMER_PENDING, &pending_key(consumer, id), &[]);
    }

    /// Returns true if the entry was pending.
    pub(crate) fn remove_pending(self, stream: &mut Editor<'_>, id: Id) -> bool {
        let Some(old) = self.find_pending(stream.view(), id) else { return false };
        stream.delete(CONSUMER_PENDING, &pending_key(old.consumer, id));
        stream.delete(GROUP_PENDING, &pending_key(self.number, id))
    }
}

/// Moves the times of all consumers and deliveries. The IDs of entries are wall times already.
pub(super) fn shift_times(stream: &mut Editor<'_>, by_ms: i64) {
    for (section, times) in [(CONSUMERS, 1..3), (GROUP_PENDING, 1..2)] {
        let pairs = Vec::from_iter(stream.section(section).iter().map(|it| (it.key.to_vec(), unpack::<3>(it.value))));
        for (key, mut numbers) in pairs {
            // 0 means never, and an order of release is not a time.
            let timestamps = numbers[times.clone()].iter_mut().filter(|at| **at >= RELEASE_ORDER_END);
            for at in timestamps {
                *at = at.saturating_add_signed(by_ms);
            }
            stream.put(section, &key, &pack(numbers));
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Consumer<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) number: u64,
    /// The last attempt to read or claim.
    pub(crate) seen_at: UnixMs,
    /// The last time that the consumer gained a pending entry.
    pub(crate) active_at: Option<UnixMs>,
}

impl<'a> Consumer<'a> {
    fn decode(name: &'a [u8], value: &[u8]) -> Self {
        let [number, seen_at, active_at] = unpack(value);
        Self { name, number, seen_at, active_at: (active_at != 0).then_some(active_at) }
    }

    pub(crate) fn save(self, stream: &mut Editor<'_>, group: Group<'_>) {
        let value = pack([self.number, self.seen_at, self.active_at.unwrap_or(0)]);
        stream.put(CONSUMERS, &group.consumer_key(self.name), &value);
    }

    fn is_hidden(self) -> bool {
        self.name.is_empty() && self.seen_at == 0
    }

    pub(crate) fn pending_count(self, stream: CollectionRef<'_>) -> usize {
        owned_by(stream.section(CONSUMER_PENDING), self.number).len()
    }
}

/// An entry that was delivered and is not yet acknowledged.
#[derive(Clone, Copy, Default)]
pub(crate) struct Pending {
    pub(crate) id: Id,
    pub(crate) consumer: u64,
    pub(crate) delivered_at: UnixMs,
    pub(crate) deliveries: u64,
}

impl Pending {
    fn decode(id: Id, value: &[u8]) -> Self {
        let [consumer, delivered_at, deliveries] = unpack(value);
        Self { id, consumer, delivered_at, deliveries }
    }

    pub(crate) fn idle_ms(self, now: UnixMs) -> u64 {
        now.saturating_sub(self.delivered_at)
    }

    pub(crate) fn is_released(self, stream: CollectionRef<'_>) -> bool {
        self.delivered_at < RELEASE_ORDER_END && self.consumer_name(stream).is_empty()
    }

    /// A released entry has been idle long enough for any claim.
    pub(crate) fn is_idle_for(self, stream: CollectionRef<'_>, ms: u64, now: UnixMs) -> bool {
        self.idle_ms(now) >= ms || self.is_released(stream)
    }

    pub(crate) fn consumer_name(self, stream: CollectionRef<'_>) -> &[u8] {
        stream.section(CONSUMER_NAMES).search(&pack([self.consumer])).1.unwrap_or_default()
    }
}

/// Finds or creates a consumer.
pub(crate) fn open_consumer<'a>(
    stream: &mut Editor<'_>,
    group: Group<'_>,
    name: &'a [u8],
    now: UnixMs,
) -> Consumer<'a> {
    group.consumer(stream.view(), name).unwrap_or_else(|| {
        let consumer = create_consumer(stream, group, name, now);
        stream.notify(Classes::STREAM, "xgroup-createconsumer");
        consumer
    })
}

fn create_consumer<'a>(stream: &mut Editor<'_>, group: Group<'_>, name: &'a [u8], now: UnixMs) -> Consumer<'a> {
    let consumer = Consumer { name, number: assign_number(stream), seen_at: now, active_at: None };
    consumer.save(stream, group);
    stream.put(CONSUMER_NAMES, &pack([consumer.number]), name);
    consumer
}

/// The reply of `OBJECT ENCODING`.
pub(crate) fn encoding_name(_: CollectionRef<'_>) -> &'static str {
    "stream"
}

#[cfg(test)]
mod tests {
    use super::{pack, unpack};

    #[test]
    fn numbers_round_trip_and_keep_their_order() {
        for number in (0..64).map(|bit| 1u64 << bit).chain([u64::MAX]) {
            assert_eq!(unpack::<2>(&pack([number - 1, number])), [number - 1, number]);
            assert!(pack([number - 1, u64::MAX]) < pack([number, 0]));
        }
    }
}
