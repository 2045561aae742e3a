//! The layout of a JSON document, and read access to it.
//!
//! A value is stored as its canonical text. A large array or object is *split* instead: it gets an ID, and each of its
//! members gets a pair. Its stored form is then the byte 1 for an array or 2 for an object, followed by the ID.
//!
//! | Section | Key; the values are empty |
//! | --- | --- |
//! | 0 | The root value |
//! | 1 | An array's ID and an element; or an object's ID, a sequence number, a name, a colon and a value |
//! | 2 | An object's ID, the last three bytes of the XXH3-64 of a name, and its sequence number |
//!
//! Sections 1 and 2 are sorted, except that the elements of an array are in their own order. Numbers are encoded by
//! [`put_number`]. A split container always has a member.

use std::collections::BTreeSet;
use std::ops::Range;

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::text::{self, Member};
use super::{DEPTH_MAX, parse};
use crate::types::collection::{CollectionRef, CollectionType, Iter, SECTIONS_MAX, Section};

pub(super) const ROOT: usize = 0;
pub(super) const MEMBERS: usize = 1;
pub(super) const NAMES: usize = 2;
pub(super) const SPLIT_ARRAY: u8 = 1;
pub(super) const SPLIT_OBJECT: u8 = 2;

/// A larger container is split. A small document stays whole, which makes it as fast to read as a string.
pub(super) const TEXT_BYTES_MAX: usize = 512;
pub(super) const ROOT_BYTES_MAX: usize = 2_000;

pub(super) type Key = SmallVec<[u8; 64]>;

/// Appends one, two or up to nine bytes that sort as the numbers do. The first is never 0xff.
pub(super) fn put_number(out: &mut Key, number: u64) {
    let bytes = number.to_be_bytes();
    match number {
        ..0xc0 => out.push(bytes[7]),
        0xc0..0x3000 => out.extend_from_slice(&[0xc0 + bytes[6], bytes[7]]),
        _ => {
            let zeros = number.leading_zeros() as u8 / 8;
            out.push(0xf8 - zeros);
            out.extend_from_slice(&bytes[usize::from(zeros)..]);
        }
    }
}

pub(super) fn take_number(input: &mut &[u8]) -> Option<u64> {
    let (high, len) = match *input.split_off_first()? {
        first @ ..0xc0 => (first, 0),
        first @ 0xc0..0xf0 => (first - 0xc0, 1),
        first => (0, first - 0xf0),
    };
    Some(input.split_off(..len.into())?.iter().fold(high.into(), |number, byte| number << 8 | u64::from(*byte)))
}

/// The start of a name's key in section 2.
fn name_key(id: &[u8], name: &[u8]) -> Key {
    let mut key = Key::from_slice(id);
    key.extend_from_slice(&xxh3_64(name).to_be_bytes()[5..]);
    key
}

pub(super) fn index_key(id: &[u8], sequence: u64, name: &[u8]) -> Key {
    let mut key = name_key(id, name);
    put_number(&mut key, sequence);
    key
}

/// The positions of a container's members in section 1, or of its names in section 2.
pub(super) fn range_of(section: Section<'_>, id: &[u8]) -> Range<usize> {
    let mut next = Key::new();
    put_number(&mut next, take_number(&mut &*id).map_or(0, |id| id.saturating_add(1)));
    section.search(id).0..section.search(&next).0
}

/// Decodes a key of section 1. Returns an object's sequence number too.
pub(super) fn decode_member(mut key: &[u8], is_object: bool) -> (u64, Member<'_>) {
    take_number(&mut key);
    let sequence = if is_object { take_number(&mut key).unwrap_or(0) } else { 0 };
    let name = if is_object { text::take_name(&mut key) } else { &[] };
    (sequence, Member { name, value: key })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

impl Kind {
    /// The kind of a value in stored form.
    pub(crate) fn of(value: &[u8]) -> Self {
        match value.first() {
            Some(b'n') | None => Self::Null,
            Some(b't' | b'f') => Self::Boolean,
            Some(b'"') => Self::String,
            Some(&(b'[' | SPLIT_ARRAY)) => Self::Array,
            Some(&(b'{' | SPLIT_OBJECT)) => Self::Object,
            Some(_) => Self::Number,
        }
    }
}

/// The ID of a split container.
pub(super) fn id_of(value: &[u8]) -> Option<&[u8]> {
    if let [SPLIT_ARRAY | SPLIT_OBJECT, id @ ..] = value { Some(id) } else { None }
}

/// Read access to a document. Its methods take and return values in stored form.
#[derive(Clone, Copy)]
pub(crate) struct Document<'a>(pub(crate) CollectionRef<'a>);

/// An absent document, for reading values that are text.
impl Default for Document<'_> {
    fn default() -> Self {
        Self(CollectionRef::packed(CollectionType::Json, &[]))
    }
}

/// The members of a container in either form.
pub(crate) struct Members<'a> {
    text: text::Members<'a>,
    pairs: Iter<'a>,
    is_object: bool,
}

impl<'a> Iterator for Members<'a> {
    type Item = Member<'a>;

    fn next(&mut self) -> Option<Member<'a>> {
        self.text.next().or_else(|| Some(decode_member(self.pairs.next()?.key, self.is_object).1))
    }
}

impl<'a> Document<'a> {
    pub(crate) fn root(self) -> &'a [u8] {
        self.0.section(ROOT).get(0).unwrap_or_default().key
    }

    fn pairs(self) -> Section<'a> {
        self.0.section(MEMBERS)
    }

    pub(crate) fn members(self, value: &'a [u8]) -> Members<'a> {
        self.members_from(value, 0)
    }

    /// The members from a position onwards.
    pub(crate) fn members_from(self, value: &'a [u8], position: usize) -> Members<'a> {
        let range = id_of(value).map_or(0..0, |id| range_of(self.pairs(), id));
        let mut text = text::Members::of(value);
        for _ in text.by_ref().take(position) {}
        let pairs = self.pairs().range(range.start.saturating_add(position)..range.end);
        Members { text, pairs, is_object: Kind::of(value) == Kind::Object }
    }

    /// The number of members.
    pub(crate) fn len(self, value: &[u8]) -> usize {
        id_of(value).map_or_else(|| text::Members::of(value).count(), |id| range_of(self.pairs(), id).len())
    }

    /// The position and value of an object's member. The name has its quotes.
    pub(crate) fn find(self, object: &'a [u8], name: &[u8]) -> Option<(usize, &'a [u8])> {
        let [SPLIT_OBJECT, id @ ..] = object else {
            let (position, member) = text::Members::of(object).enumerate().find(|(_, member)| member.name == name)?;
            return Some((position, member.value));
        };
        let names = self.0.section(NAMES);
        let hashed = name_key(id, name);
        for pair in names.range(names.search(&hashed).0..names.len()) {
            let mut key = Key::from_slice(id);
            key.extend_from_slice(pair.key.strip_prefix(&hashed[..])?);
            let index = self.pairs().search(&key).0;
            let (_, member) = decode_member(self.pairs().get(index)?.key, true);
            if member.name == name {
                return Some((index.checked_sub(self.pairs().search(id).0)?, member.value));
            }
        }
        None
    }

    /// Appends the text of a value.
    pub(crate) fn write(self, value: &'a [u8], out: &mut Vec<u8>) {
        if id_of(value).is_none() {
            return out.extend_from_slice(value);
        }
        let is_object = Kind::of(value) == Kind::Object;
        out.push(if is_object { b'{' } else { b'[' });
        for member in self.members(value) {
            text::put_name(out, member.name);
            self.write(member.value, out);
            out.push(b',');
        }
        text::close(out, is_object);
    }

    pub(crate) fn text(self, value: &'a [u8]) -> Vec<u8> {
        let mut out = Vec::new();
        self.write(value, &mut out);
        out
    }

    /// Checks a value at a depth. Collects the IDs in it, and counts their pairs in sections 1 and 2.
    fn check(self, value: &'a [u8], depth: usize, ids: &mut BTreeSet<&'a [u8]>, counts: &mut [usize; 2]) -> Option<()> {
        let is_canonical = |text: &[u8], depth: usize| {
            parse::parse(text, None).is_ok_and(|parsed| parsed.text == text && depth + parsed.depth <= DEPTH_MAX)
        };

        let is_too_large = value.len() > ROOT_BYTES_MAX && matches!(value, [b'[' | b'{', ..]);
        let Some(id) = id_of(value) else { return (!is_too_large && is_canonical(value, depth)).then_some(()) };
        let range = range_of(self.pairs(), id);
        let is_object = Kind::of(value) == Kind::Object;
        (depth < DEPTH_MAX && !range.is_empty() && ids.insert(id)).then_some(())?;

        let mut next_sequence = 0;
        for (position, pair) in self.pairs().range(range).enumerate() {
            let (sequence, member) = decode_member(pair.key, is_object);
            let mut key = Key::from_slice(id);
            if is_object {
                let is_named = Kind::of(member.name) == Kind::String && is_canonical(member.name, 0);
                (is_named && sequence >= next_sequence && self.find(value, member.name)?.0 == position).then_some(())?;
                self.0.section(NAMES).value_of(&index_key(id, sequence, member.name))?;
                put_number(&mut key, sequence);
                key.extend_from_slice(&[member.name, b":"].concat());
                next_sequence = sequence.checked_add(1).filter(|next| *next < NUMBER_END)?;
            }

            (pair.key.strip_suffix(member.value)? == &key[..]).then_some(())?;
            *counts = [counts[0] + 1, counts[1] + usize::from(is_object)];
            self.check(member.value, depth + 1, ids, counts)?;
        }
        Some(())
    }
}

/// IDs and sequence numbers from an untrusted source must leave room for more.
const NUMBER_END: u64 = 1 << 62;

/// Checks a document from an untrusted source.
pub(crate) fn is_valid(collection: CollectionRef<'_>) -> bool {
    let document = Document(collection);
    let mut counts = [0; 2];
    let mut last_id = 0;
    for pair in document.pairs().iter() {
        let id = take_number(&mut &*pair.key).unwrap_or(NUMBER_END);
        let mut encoded = Key::new();
        put_number(&mut encoded, id);
        if !(last_id..NUMBER_END).contains(&id) || !pair.key.starts_with(&encoded) {
            return false;
        }
        last_id = id;
    }
    collection.section(ROOT).len() == 1
        && collection.section(NAMES).iter().is_sorted_by(|a, b| a.key < b.key)
        && document.check(document.root(), 0, &mut BTreeSet::new(), &mut counts).is_some()
        && counts == [MEMBERS, NAMES].map(|section| collection.section(section).len())
        && (NAMES + 1..SECTIONS_MAX).all(|section| collection.section(section).is_empty())
}
