//! The stored layout of a hash, and access to the fields that have not expired.
//!
//! Sections 0 and 1 are a `dict` of fields and values. A field with an expiry time also has a pair in each of two
//! sorted sections: 2 maps the field to the time, and 3 has the time followed by the field as its key. Times are 8
//! bytes, big-endian, in Unix milliseconds. An expired field stays stored until a write removes it.

use super::collection::dict::{self, Dict};
use super::collection::{CollectionRef, Editor, Pair, SECTIONS_MAX, Section};
use crate::base::hlc::UnixMs;
use crate::base::notify::Classes;

const BY_FIELD: usize = 2;
const BY_TIME: usize = 3;
/// The latest expiry time that Redis accepts.
pub(crate) const TIME_MAX: UnixMs = (1 << 46) - 1;

fn time_in(bytes: &[u8]) -> Option<UnixMs> {
    bytes.first_chunk().copied().map(UnixMs::from_be_bytes)
}

fn time_key(at: UnixMs, field: &[u8]) -> Vec<u8> {
    [&at.to_be_bytes(), field].concat()
}

#[inline]
fn expiry_in(by_field: Section<'_>, field: &[u8]) -> Option<UnixMs> {
    if by_field.is_empty() { None } else { time_in(by_field.search(field).1?) }
}

/// The earliest expiry time of a field.
#[inline]
pub(crate) fn first_expiry(hash: CollectionRef<'_>) -> Option<UnixMs> {
    time_in(hash.section(BY_TIME).get(0)?.key)
}

/// The earliest expiry time after `now`.
pub(crate) fn next_expiry(hash: CollectionRef<'_>, now: UnixMs) -> Option<UnixMs> {
    time_in(hash.section(BY_TIME).get(Fields::of(hash, now).expired)?.key)
}

/// The time at which no field is left, if every field expires.
#[inline]
pub(crate) fn last_expiry(hash: CollectionRef<'_>) -> Option<UnixMs> {
    let times = hash.section(BY_TIME);
    if times.is_empty() || times.len() < Dict::of(hash).len() { None } else { time_in(times.last()?.key) }
}

/// Moves the expiry times of all fields.
pub(super) fn shift_times(hash: &mut Editor<'_>, by_ms: i64) {
    let shifted = |pair: Pair<'_>| Some((time_in(pair.key)?.saturating_add_signed(by_ms), pair.key[8..].to_vec()));
    let mut times: Vec<_> = hash.section(BY_TIME).iter().filter_map(shifted).collect();
    // Times before 1970 become equal.
    times.sort_unstable();
    hash.remove(BY_TIME, 0..times.len());
    for (at, field) in times {
        hash.put(BY_FIELD, &field, &at.to_be_bytes());
        hash.push(BY_TIME, &time_key(at, &field), &[]);
    }
}

/// A hash at a point in time.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a> {
    /// Includes the expired fields.
    pub(crate) stored: Dict<'a>,
    /// The number of expired fields.
    pub(crate) expired: usize,
    by_field: Section<'a>,
    now: UnixMs,
}

impl<'a> Fields<'a> {
    #[inline]
    pub(crate) fn of(hash: CollectionRef<'a>, now: UnixMs) -> Self {
        let by_field = hash.section(BY_FIELD);
        let expired =
            if by_field.is_empty() { 0 } else { hash.section(BY_TIME).search(&now.saturating_add(1).to_be_bytes()).0 };
        Self { stored: Dict::of(hash), expired, by_field, now }
    }

    pub(crate) fn len(self) -> usize {
        self.stored.len().saturating_sub(self.expired)
    }

    pub(crate) fn expires_at(self, field: &[u8]) -> Option<UnixMs> {
        expiry_in(self.by_field, field)
    }

    #[inline]
    pub(crate) fn is_expired(self, field: &[u8]) -> bool {
        self.expired > 0 && self.expires_at(field).is_some_and(|at| at <= self.now)
    }

    #[inline]
    pub(crate) fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        self.stored.get(field).filter(|_| !self.is_expired(field))
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Pair<'a>> {
        self.stored.iter().filter(move |pair| !self.is_expired(pair.key))
    }
}

/// Removes a field's expiry time. Returns true if it had one.
#[inline]
pub(crate) fn persist(hash: &mut Editor<'_>, field: &[u8]) -> bool {
    let Some(at) = expiry_in(hash.section(BY_FIELD), field) else { return false };
    hash.delete(BY_TIME, &time_key(at, field));
    hash.delete(BY_FIELD, field)
}

/// Sets the expiry time of an existing field.
pub(crate) fn set_expiry(hash: &mut Editor<'_>, field: &[u8], at: UnixMs) {
    persist(hash, field);
    hash.put(BY_FIELD, field, &at.to_be_bytes());
    hash.put(BY_TIME, &time_key(at, field), &[]);
}

/// Removes a field. Returns true if it was stored.
pub(crate) fn delete(hash: &mut Editor<'_>, field: &[u8]) -> bool {
    persist(hash, field);
    dict::delete(hash, field)
}

/// Removes those of `fields` that have expired, so that a write can treat them as absent.
#[inline]
pub(crate) fn remove_expired(hash: &mut Editor<'_>, fields: impl IntoIterator<Item: AsRef<[u8]>>, now: UnixMs) {
    if first_expiry(hash.view()).is_none_or(|at| at > now) {
        return;
    }
    let mut removed = false;
    for field in fields {
        if expiry_in(hash.section(BY_FIELD), field.as_ref()).is_some_and(|at| at <= now) {
            removed |= delete(hash, field.as_ref());
        }
    }
    if removed {
        hash.notify(Classes::HASH, "hexpired");
    }
}

/// Removes up to `limit` expired fields.
pub(crate) fn purge(hash: &mut Editor<'_>, limit: usize, now: UnixMs) {
    let expired = Fields::of(hash.view(), now).expired;
    let oldest = hash.section(BY_TIME).range(0..expired.min(limit));
    let fields: Vec<_> = oldest.filter_map(|pair| Some(pair.key.get(size_of::<UnixMs>()..)?.to_vec())).collect();
    remove_expired(hash, fields, now);
}

/// Returns true if the collection has the layout of a hash.
pub(crate) fn is_valid(hash: CollectionRef<'_>) -> bool {
    let by_field = hash.section(BY_FIELD);
    let by_time = hash.section(BY_TIME);
    let is_indexed = |Pair { key, value }| {
        let at = time_in(value).filter(|at| value.len() == size_of::<UnixMs>() && *at <= TIME_MAX);
        Dict::of(hash).get(key).is_some() && at.is_some_and(|at| by_time.search(&time_key(at, key)).1.is_some())
    };
    dict::is_valid(hash)
        && (BY_TIME + 1..SECTIONS_MAX).all(|number| hash.section(number).is_empty())
        && by_field.len() == by_time.len()
        && [by_field, by_time].iter().all(|section| section.iter().is_sorted_by(|a, b| a.key < b.key))
        && by_field.iter().all(is_indexed)
}

/// The reply of `OBJECT ENCODING`.
pub(crate) fn encoding_name(hash: CollectionRef<'_>) -> &'static str {
    match (Dict::of(hash).is_large, first_expiry(hash)) {
        (true, _) => "hashtable",
        (false, Some(_)) => "listpackex",
        (false, None) => "listpack",
    }
}
