//! The fuzz target that compares a table with a model. It reaches each operation on packed entries, so that a sanitizer
//! checks their pointers.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bytes::Bytes;

use super::{
    Access, Content, ContentBody, KeyHash, PackedRef, PageUsage, Protection, SEGMENT_KEYS_MAX, Stamp, Table, Usage,
    Value, body_of, stub,
};
use crate::base::entry::{Body, Entry};
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::{KEY_BYTES_MAX, LARGE_VALUE_BYTES};
use crate::base::metadata::ItemMetadata;
use crate::types::collection::{Collection, CollectionType, PACKED_BYTES_MAX};

/// The bytes of one step: an operation, a key and two arguments.
const STEP_BYTES: usize = 4;
const STEPS_MAX: usize = 256;

/// What a key holds, independent of its layout.
#[derive(Clone, Debug, PartialEq)]
struct Expected {
    entry: Entry,
    is_cold: bool,
    /// The checksum of a large collection.
    checksum: Option<u64>,
}

impl Expected {
    fn new(version: Version, body: ContentBody<'_>) -> Self {
        let value = if let ContentBody::Live { value, .. } = body { Some(value) } else { None };
        let checksum = if let Some(Value::Collection(it)) = value { Some(it.view().checksum()) } else { None };
        let entry = Content { version, body }.entry().to_entry();
        Self { entry, is_cold: matches!(value, Some(Value::Cold(_))), checksum }
    }

    fn of(stored: PackedRef<'_>) -> Self {
        Self::new(stored.version(), stored.content().body)
    }

    /// Returns `None` for a tombstone.
    fn deadline(&mut self) -> Option<&mut Option<UnixMs>> {
        if let Body::Live { deadline, .. } = &mut self.entry.body { Some(deadline) } else { None }
    }
}

struct Run {
    table: Table,
    usage: Usage,
    model: BTreeMap<Vec<u8>, Expected>,
    version: Version,
}

/// Some keys are around the lengths at which the layout changes.
fn key_of(number: u8) -> Vec<u8> {
    let len = match number {
        0 => 0,
        1..=3 => 253 + usize::from(number),
        4 => KEY_BYTES_MAX,
        _ => 1 + usize::from(number % 24),
    };
    vec![number; len]
}

impl Run {
    fn put(&mut self, key: &[u8], body: ContentBody<'_>) {
        let version = self.version;
        let access = Access::at(Stamp::default().after(self.version.time as u16));
        let put = self.table.put(self.table.key(key), access, body, |_| version, &mut self.usage);
        assert_eq!(put.old, self.model.insert(key.into(), Expected::new(version, body)).map(|old| old.entry.version));
    }

    /// The bits of `form` select the optional fields and the kind of value.
    fn put_value(&mut self, key: &[u8], form: u8, size: u8) {
        let has = |bit: u8| form >> bit & 1 != 0;
        let deadline = has(0).then_some(size.into());
        let cas = NonZeroU64::new(if has(1) { 7 } else { 0 });
        let marks = ItemMetadata { flags: has(2).into(), is_stale: has(3), is_promised: has(4), cas };
        let len = if size < 252 { usize::from(size) } else { LARGE_VALUE_BYTES + usize::from(size) - 254 };
        let bytes = Bytes::from(vec![form; len]);
        let stub = stub(len);
        let mut list = Collection::new(CollectionType::List);
        let value = match form >> 5 {
            0..=2 => Value::Copied(&bytes),
            3..=5 => Value::Owned(&bytes),
            6 => Value::Cold(&stub),
            _ => {
                list.edit(None).push(0, &vec![form; usize::from(size) * PACKED_BYTES_MAX / 128], b"");
                return self.put(key, body_of(&list, deadline));
            }
        };
        self.put(key, ContentBody::Live { value, deadline, marks });
    }

    /// Runs an operation that changes a value in place.
    fn change_value(&mut self, operation: u8, bytes: &[u8], argument: u8) -> Option<()> {
        let key = self.table.key(bytes);
        let version = self.version;
        let at = self.table.locate(key)?;
        let expected = self.model.get_mut(bytes)?;

        match operation {
            0 => {
                let deadline = (argument > 0).then_some(argument.into());
                self.table.restamp(key, version, deadline, &mut self.usage);
                expected.entry.version = version;
                *expected.deadline()? = deadline;
            }
            1 => _ = self.table.segment_mut(at.0)?.mark_hit(at.1),
            2 if expected.checksum.is_some() => self.table.edit_collection(at, &mut self.usage, |list| {
                list.edit(None).push(0, &[argument], b"");
                expected.entry.version = version;
                expected.checksum = Some(list.view().checksum());
                Some(version)
            }),
            2 => {
                let taken = self.table.take_string(key, &mut self.usage)?;
                assert_eq!(taken.len(), expected.entry.as_ref().value_len());
                let marks = ItemMetadata::default();
                self.put(bytes, ContentBody::Live { value: Value::Owned(&taken), deadline: None, marks });
            }
            _ => {
                let copy = self.table.at(at)?.to_packed();
                self.table.remove(at, &mut self.usage);
                assert_eq!(Expected::of(copy.get()), *expected);
                self.table.leave_tombstone(copy.get(), &mut self.usage);
                *expected = Expected::new(copy.get().version(), ContentBody::Tombstone);
            }
        }
        Some(())
    }

    fn defragment(&mut self) {
        let mut pages = PageUsage::default();
        for is_moving in [false, true] {
            pages.is_moving = is_moving;
            for segment in &mut self.table.segments {
                (0..).find(|line| !segment.defragment(*line, &mut pages));
            }
        }
    }

    fn step(&mut self, [operation, number, form, size]: [u8; STEP_BYTES]) {
        self.version.time += 1;
        let bytes = key_of(number);
        let version = self.version;
        let key = self.table.key(&bytes);

        match operation % 16 {
            operation @ 0..=3 => _ = self.change_value(operation, &bytes, size),
            4 => {
                self.table.insert_tombstone(key, version, &mut self.usage);
                self.model.insert(bytes.clone(), Expected::new(version, ContentBody::Tombstone));
            }
            5 => {
                let removed = self.table.remove_key(key, &mut self.usage);
                assert_eq!(removed.map(|it| Expected::of(it.get())), self.model.remove(&bytes));
            }
            6 => {
                for segment in 0..self.table.segments.len() {
                    self.table.sweep(segment, size.into(), usize::MAX, &mut self.usage);
                }
                self.model.retain(|_, it| it.deadline().is_none_or(|at| at.is_none_or(|at| at > size.into())));
            }
            7 => {
                self.table.drop_tombstones(&|it| it.version().time < size.into(), usize::MAX, &mut self.usage);
                self.model.retain(|_, it| it.deadline().is_some() || it.entry.version.time >= size.into());
            }
            8 => self.defragment(),
            _ => self.put_value(&bytes, form, size),
        }

        assert_eq!(self.table.packed(key).map(Expected::of).as_ref(), self.model.get(&bytes));
    }

    /// Lists the table in pages, and then removes every key, which must leave no memory in use.
    fn finish(mut self) {
        let mut listed = 0;
        let mut next = Some(0);
        while let Some(from) = next {
            let page = self.table.page(from, u64::MAX, self.model.len() / 3 + 1);
            listed += page.held.len();
            next = page.next;
        }
        assert_eq!(listed, self.model.len());
        for (key, expected) in self.model {
            let removed = self.table.remove_key(self.table.key(&key), &mut self.usage);
            assert_eq!(removed.map(|it| Expected::of(it.get())), Some(expected));
        }
        assert_eq!(self.usage, Usage::default());
    }
}

/// The input is a byte of options and a sequence of steps.
pub(crate) fn fuzz_table(input: &[u8]) {
    let Some((options, steps)) = input.split_first() else { return };
    let table = Table::new(&KeyHash::new((*options).into()));
    let version = Version { time: 1, origin: 1 };
    let mut run = Run { table, usage: Usage::default(), model: BTreeMap::new(), version };
    let protection = Protection { keyspaces: None, is_volatile: options & 2 != 0, marks_volatile: options & 1 != 0 };
    run.table.protect(&protection, &mut run.usage);
    // Filling a segment until it splits is slow, so only one input does.
    if input == [u8::MAX] {
        for number in 0..=SEGMENT_KEYS_MAX {
            run.put_value(number.to_string().as_bytes(), number as u8 % 8, 1);
        }
        run.defragment();
    }
    for step in steps.as_chunks().0.iter().take(STEPS_MAX) {
        run.step(*step);
    }
    run.finish();
}
