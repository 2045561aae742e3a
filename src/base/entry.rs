//! Versioned entries and the last-writer-wins merge rule.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::hlc::{UnixMs, Version};
use super::limits::CLOCK_AHEAD_MAX;
use super::metadata::ItemMetadata;

/// A borrowed, versioned value or tombstone, used on the wire and by the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRef<'a> {
    /// The version, which orders conflicting writes.
    pub version: Version,
    /// The value or tombstone.
    #[serde(borrow)]
    pub body: BodyRef<'a>,
}

/// The content of an [`EntryRef`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BodyRef<'a> {
    /// Deleted (or expired) at the entry's version.
    Tombstone,
    /// A value.
    Live {
        /// Its bytes.
        #[serde(borrow, with = "serde_bytes")]
        value: &'a [u8],
        /// Absolute expiry; `None` never expires.
        deadline: Option<UnixMs>,
        /// Memcached item metadata.
        marks: ItemMetadata,
    },
}

/// The owned form of [`EntryRef`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The version, which orders conflicting writes.
    pub version: Version,
    /// The value or tombstone.
    pub body: Body,
}

/// The content of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Deleted (or expired) at the entry's version.
    Tombstone,
    /// A value.
    Live {
        /// Its bytes.
        value: Bytes,
        /// Absolute expiry; `None` never expires.
        deadline: Option<UnixMs>,
        /// Memcached item metadata.
        marks: ItemMetadata,
    },
}

impl Entry {
    /// A view of this entry.
    pub fn as_ref(&self) -> EntryRef<'_> {
        let body = match &self.body {
            Body::Tombstone => BodyRef::Tombstone,
            Body::Live { value, deadline, marks } => BodyRef::Live { value, deadline: *deadline, marks: *marks },
        };
        EntryRef { version: self.version, body }
    }

    /// See [`EntryRef::as_of`].
    #[must_use]
    pub fn as_of(self, now: UnixMs) -> Self {
        let is_dead = self.as_ref().as_of(now).body == BodyRef::Tombstone;
        if is_dead { Self { body: Body::Tombstone, ..self } } else { self }
    }
}

impl EntryRef<'_> {
    /// Returns the entry as of `now`: an expired value becomes a tombstone.
    #[must_use]
    pub fn as_of(self, now: UnixMs) -> Self {
        match self.body {
            BodyRef::Live { deadline: Some(deadline), .. } if deadline <= now => {
                Self { version: self.version, body: BodyRef::Tombstone }
            }
            _ => self,
        }
    }

    /// Like [`Self::merge_order`], with expiry evaluated at `now`. A value beats a tombstone of the same version if it
    /// expires further in the future than the allowed clock skew: a node with a wrong clock expired it early.
    pub fn merge_order_at(&self, other: &Self, now: UnixMs) -> Ordering {
        let soonest = now.saturating_add(CLOCK_AHEAD_MAX.as_millis() as u64);
        let outlasts =
            |entry: &EntryRef<'_>| matches!(entry.body, BodyRef::Live { deadline: Some(at), .. } if at > soonest);
        let ours = self.as_of(now);
        let theirs = other.as_of(now);
        match (ours.body, theirs.body) {
            (BodyRef::Tombstone, _) if ours.version == theirs.version && outlasts(&theirs) => Ordering::Less,
            (_, BodyRef::Tombstone) if ours.version == theirs.version && outlasts(&ours) => Ordering::Greater,
            _ => ours.merge_order(&theirs),
        }
    }

    /// Copies the bytes into an owned entry.
    pub fn to_entry(self) -> Entry {
        self.to_entry_with(Bytes::copy_from_slice)
    }

    /// Converts to an owned entry, using `own` for the value so that the caller can avoid a copy.
    pub fn to_entry_with(self, own: impl FnOnce(&[u8]) -> Bytes) -> Entry {
        let body = match self.body {
            BodyRef::Tombstone => Body::Tombstone,
            BodyRef::Live { value, deadline, marks } => Body::Live { value: own(value), deadline, marks },
        };
        Entry { version: self.version, body }
    }

    /// Last writer wins: `Greater` means that `self` replaces `other`. Equal versions are ordered by content, with
    /// tombstones winning. The order is total, so merging is commutative, associative and idempotent, and replicas
    /// converge.
    pub fn merge_order(&self, other: &EntryRef<'_>) -> Ordering {
        if injected_bug!(OriginBlindMerge) {
            return self.version.time.cmp(&other.version.time);
        }
        self.version.cmp(&other.version).then_with(|| match (&self.body, &other.body) {
            (BodyRef::Tombstone, BodyRef::Tombstone) => Ordering::Equal,
            (BodyRef::Tombstone, BodyRef::Live { .. }) => Ordering::Greater,
            (BodyRef::Live { .. }, BodyRef::Tombstone) => Ordering::Less,
            (
                BodyRef::Live { value: a, deadline: ad, marks: am },
                BodyRef::Live { value: b, deadline: bd, marks: bm },
            ) => a.cmp(b).then(ad.cmp(bd)).then(am.cmp(bm)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns the winning entry.
    fn merge<'a>(a: EntryRef<'a>, b: EntryRef<'a>) -> EntryRef<'a> {
        if b.merge_order(&a).is_gt() { b } else { a }
    }

    // Few distinct versions and values, so that ties are common.
    fn entry() -> impl Strategy<Value = Entry> {
        let body = prop_oneof![
            Just(Body::Tombstone),
            (0u8..3, prop::option::of(0u64..3), 0u32..2).prop_map(|(byte, deadline, flags)| Body::Live {
                value: Bytes::from(vec![byte]),
                deadline,
                marks: ItemMetadata::of(flags),
            }),
        ];
        (0u64..3, 0u32..3, body).prop_map(|(time, origin, body)| Entry { version: Version { time, origin }, body })
    }

    #[test]
    fn premature_expiry_loses_to_the_live_value() {
        let now = 1_000_000;
        let version = Version { time: 9, origin: 1 };
        let until = |deadline| EntryRef {
            version,
            body: BodyRef::Live { value: b"v", deadline: Some(deadline), marks: ItemMetadata::default() },
        };
        let expired = EntryRef { version, body: BodyRef::Tombstone };
        for (deadline, order) in
            [(now, Ordering::Equal), (now + 400, Ordering::Greater), (now + 30_000, Ordering::Less)]
        {
            assert_eq!(expired.merge_order_at(&until(deadline), now), order, "{deadline}");
            assert_eq!(until(deadline).merge_order_at(&expired, now), order.reverse(), "{deadline}");
        }
        let later = EntryRef { version: Version { time: 10, ..version }, ..expired };
        assert!(later.merge_order_at(&until(now + 30_000), now).is_gt(), "deleted, not expired");
    }

    proptest! {
        #[test]
        fn merge_is_commutative_associative_and_idempotent(a in entry(), b in entry(), c in entry()) {
            let a = a.as_ref();
            let b = b.as_ref();
            let c = c.as_ref();
            prop_assert_eq!(merge(a, b), merge(b, a));
            prop_assert_eq!(merge(merge(a, b), c), merge(a, merge(b, c)));
            prop_assert_eq!(merge(a, a), a);
        }

        #[test]
        fn the_newer_version_wins(a in entry(), b in entry()) {
            let winner = merge(a.as_ref(), b.as_ref());
            prop_assert_eq!(winner.version, a.version.max(b.version));
        }
    }
}
