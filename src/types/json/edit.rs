//! Changes a document. An edit rewrites only the pair that holds its value, so its cost and its delta stay small.
//!
//! A *location* is the position of a value in its container, after those of all the containers around it.

use std::ops::Range;

use super::document::{
    Document, Key, Kind, MEMBERS, NAMES, ROOT, ROOT_BYTES_MAX, SPLIT_ARRAY, SPLIT_OBJECT, TEXT_BYTES_MAX,
    decode_member, id_of, index_key, put_number, range_of, take_number,
};
use super::text::{self, Member, Members};
use crate::types::collection::{Collection, CollectionType, Editor};

/// A document with this canonical text.
pub(crate) fn build(text: &[u8]) -> Collection {
    let mut collection = Collection::new(CollectionType::Json);
    let mut editor = collection.edit(None);
    let root = store(&mut editor, text, ROOT_BYTES_MAX);
    editor.push(ROOT, root.as_deref().unwrap_or(text), b"");
    collection
}

/// Splits a container that is longer than `bytes_max`, and returns its stored form.
fn store(editor: &mut Editor<'_>, mut text: &[u8], bytes_max: usize) -> Option<Key> {
    (text.len() > bytes_max && matches!(text, [b'[' | b'{', ..])).then(|| {
        let last_id = editor.section(MEMBERS).last().and_then(|pair| take_number(&mut &*pair.key));
        split(editor, &mut text, &mut last_id.map_or(0, |id| id + 1))
    })
}

/// Takes a container from `text` and stores it under the next ID. Returns its stored form.
fn split(editor: &mut Editor<'_>, text: &mut &[u8], next_id: &mut u64) -> Key {
    let is_object = text.starts_with(b"{");
    let mut stored = Key::from_slice(&[if is_object { SPLIT_OBJECT } else { SPLIT_ARRAY }]);
    put_number(&mut stored, *next_id);
    *next_id += 1;

    // The containers inside get higher IDs, so their pairs follow.
    let first = editor.section(MEMBERS).len();
    let first_name = editor.section(NAMES).len();
    let id = &stored[1..];
    let mut position = 0;
    let mut names = Vec::new();

    while text::take_separator(text) {
        let name = if is_object { text::take_name(text) } else { &[] };
        let is_large =
            matches!(text, [b'[' | b'{', ..]) && text::value_len(&text[..text.len().min(TEXT_BYTES_MAX)]).is_none();
        let inner = is_large.then(|| split(editor, text, next_id));
        let value = if let Some(inner) = &inner { inner } else { text::take_value(text) };

        editor.insert(MEMBERS, first + position, &member_key(id, position as u64, Member { name, value }), b"");
        if is_object {
            names.push(index_key(id, position as u64, name));
        }
        position += 1;
    }

    names.sort_unstable();
    for (n, key) in names.iter().enumerate() {
        editor.insert(NAMES, first_name + n, key, b"");
    }
    stored
}

fn member_key(id: &[u8], sequence: u64, member: Member<'_>) -> Key {
    let mut key = Key::from_slice(id);
    if !member.name.is_empty() {
        put_number(&mut key, sequence);
        key.extend_from_slice(member.name);
        key.push(b':');
    }
    key.extend_from_slice(member.value);
    key
}

/// Removes the pairs of a value, if it is split.
fn free(editor: &mut Editor<'_>, value: &[u8]) {
    let Some(id) = id_of(value) else { return };
    let members = Document(editor.view()).members(value).filter(|member| id_of(member.value).is_some());
    let inner: Vec<Key> = members.map(|member| Key::from_slice(member.value)).collect();
    for section in [MEMBERS, NAMES] {
        editor.remove(section, range_of(editor.section(section), id));
    }
    for value in &inner {
        free(editor, value);
    }
}

/// The pair that holds the value at a location.
struct Place<'a> {
    section: usize,
    index: usize,
    key: &'a [u8],
    /// The end of the key, which is the pair's value in stored form.
    stored: &'a [u8],
    /// The part of that which is at the location.
    value: &'a [u8],
}

impl<'a> Place<'a> {
    fn of(document: Document<'a>, location: &[usize]) -> Self {
        let root = document.root();
        let pairs = document.0.section(MEMBERS);
        let mut place = Self { section: ROOT, index: 0, key: root, stored: root, value: root };
        for position in location {
            let Some(id) = id_of(place.value) else {
                place.value = Members::of(place.value).nth(*position).expect("the location exists").value;
                continue;
            };
            let index = pairs.search(id).0 + position;
            let key = pairs.get(index).expect("the location exists").key;
            let stored = decode_member(key, Kind::of(place.value) == Kind::Object).1.value;
            place = Self { section: MEMBERS, index, key, stored, value: stored };
        }
        place
    }
}

/// The value at a location, which must exist, in stored form.
pub(crate) fn value_at<'a>(document: Document<'a>, location: &[usize]) -> &'a [u8] {
    Place::of(document, location).value
}

/// Replaces the value at a location with canonical text.
pub(crate) fn replace(editor: &mut Editor<'_>, location: &[usize], text: &[u8]) {
    let Place { section, index, key, stored, value } = Place::of(Document(editor.view()), location);
    let start = value.as_ptr().addr() - key.as_ptr().addr();
    let stored_start = key.len() - stored.len();
    let mut key = [&key[..start], text, &key[start + value.len()..]].concat();
    let old = id_of(value).map(|_| Key::from_slice(value));
    let bytes_max = if section == ROOT { ROOT_BYTES_MAX } else { TEXT_BYTES_MAX };
    if let Some(split) = store(editor, &key[stored_start..], bytes_max) {
        key.truncate(stored_start);
        key.extend_from_slice(&split);
    }
    editor.replace(section, index, &key, b"");
    if let Some(old) = &old {
        free(editor, old);
    }
}

/// Replaces a range of the members of the container at a location. An object takes only new names, at its end.
pub(crate) fn splice(editor: &mut Editor<'_>, location: &[usize], range: Range<usize>, new: &[Member<'_>]) {
    if range.is_empty() && new.is_empty() {
        return;
    }

    let document = Document(editor.view());
    let container = value_at(document, location);
    let is_object = Kind::of(container) == Kind::Object;
    let Some(id) = id_of(container).map(Key::from_slice) else {
        let old: Vec<_> = Members::of(container).collect();
        let text = text::join(&[&old[..range.start], new, &old[range.end..]].concat(), is_object);
        return replace(editor, location, &text);
    };

    let pairs = editor.section(MEMBERS);
    let all = range_of(editor.section(MEMBERS), &id);
    if range.len() == all.len() {
        return replace(editor, location, &text::join(new, is_object));
    }

    let last = pairs.get(all.end - 1).map_or(0, |pair| decode_member(pair.key, is_object).0);
    let removed = all.start + range.start..all.start + range.end;
    let mut names = Vec::new();
    let mut inner = Vec::new();
    for (sequence, member) in pairs.range(removed.clone()).map(|pair| decode_member(pair.key, is_object)) {
        if is_object {
            names.push(index_key(&id, sequence, member.name));
        }
        inner.extend(id_of(member.value).map(|_| Key::from_slice(member.value)));
    }

    editor.remove(MEMBERS, removed.clone());
    for key in &names {
        editor.delete(NAMES, key);
    }

    for (n, member) in new.iter().enumerate() {
        let split = store(editor, member.value, TEXT_BYTES_MAX);
        let sequence = last + 1 + n as u64;
        let stored = Member { value: split.as_deref().unwrap_or(member.value), ..*member };
        editor.insert(MEMBERS, removed.start + n, &member_key(&id, sequence, stored), b"");
        if is_object {
            editor.put(NAMES, &index_key(&id, sequence, member.name), b"");
        }
    }

    for value in &inner {
        free(editor, value);
    }
}

/// Adds members at the end of the container at a location.
pub(crate) fn append(editor: &mut Editor<'_>, location: &[usize], new: &[Member<'_>]) {
    let document = Document(editor.view());
    let len = document.len(value_at(document, location));
    splice(editor, location, len..len, new);
}

/// Applies a merge patch (RFC 7396), which is a value of another document, to the value at a location.
pub(crate) fn merge<'a>(editor: &mut Editor<'_>, location: &mut Vec<usize>, patch: Document<'a>, value: &'a [u8]) {
    if Kind::of(value) != Kind::Object {
        return replace(editor, location, &patch.text(value));
    } else if Kind::of(value_at(Document(editor.view()), location)) != Kind::Object {
        replace(editor, location, b"{}");
    }

    for Member { name, value } in patch.members(value) {
        let document = Document(editor.view());
        let object = value_at(document, location);
        let position = match (document.find(object, name).map(|(position, _)| position), Kind::of(value)) {
            (None, Kind::Null) => continue,
            (Some(position), Kind::Null) => {
                splice(editor, location, position..position + 1, &[]);
                continue;
            }
            (Some(position), _) => position,
            (None, _) => {
                let len = document.len(object);
                append(editor, location, &[Member { name, value: b"null" }]);
                len
            }
        };

        location.push(position);
        merge(editor, location, patch, value);
        location.pop();
    }
}
