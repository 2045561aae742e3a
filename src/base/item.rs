//! Operations on items: values with their version and metadata, as used by memcached, HTTP and the native client.
//!
//! Item options are too large for [`OpKind`](super::op::OpKind), which every operation carries. They are appended to
//! `Op::value` instead, which avoids moving the data. See [`ItemOptions::append_to`].

use std::num::NonZeroU64;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::hlc::Version;
use super::metadata::ItemMetadata;
use super::op::{Expiry, ExpiryTime};

/// An item operation. Append-only: variants are encoded by position.
///
/// The reply is an [`ItemReply`], or null for a read miss. `Op::value` holds any data followed by [`ItemOptions`]. An
/// empty value means no data and default options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ItemOpKind {
    /// Reads the item.
    Read,
    /// Reads the item without recording an access. Options: `bare`.
    Peek,
    /// Reads the item and optionally touches it, creates it or grants the recache token (`mg`).
    Fetch,
    /// Stores unconditionally. Options: `expiry`, `flags`, `cas`.
    Put,
    /// Stores subject to `mode` and `only`.
    Store,
    /// Deletes or invalidates the item, subject to `only`.
    Remove,
    /// Increments or decrements an unsigned decimal value.
    Count,
    /// Reads the item and updates its expiry. Options: `expiry`, `bare`.
    Touch,
}

impl ItemOpKind {
    /// Whether it can change the key.
    pub fn writes(self) -> bool {
        !matches!(self, Self::Read | Self::Peek)
    }

    /// Returns true if the effect or reply depends on the current value.
    pub fn reads(self) -> bool {
        self != Self::Put
    }
}

/// How [`ItemOpKind::Store`] treats an existing item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Always stores.
    #[default]
    Set,
    /// Stores only if the key is missing.
    Add,
    /// Stores only if the key exists.
    Replace,
    /// Appends the data. Fails on a missing key unless `vivify` is set.
    Append,
    /// Prepends the data. Fails on a missing key unless `vivify` is set.
    Prepend,
}

/// The precondition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// The item must have this CAS unique, in its full or its 32-bit form.
    Cas(u64),
    /// The item must have this version.
    Version(Version),
}

/// Options of an [`ItemOpKind`]. Each operation uses a subset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ItemOptions {
    /// `Store`: how to treat an existing item.
    pub mode: Mode,
    /// The new expiry; ignored by `Read` and `Peek`. `Keep` means no expiry for a newly stored item.
    pub expiry: Expiry,
    /// Client flags to store.
    pub flags: u32,
    /// `Store`, `Remove`, `Count`: the condition.
    pub only: Option<Precondition>,
    /// An explicit CAS unique to store instead of deriving one from the version.
    pub cas: Option<NonZeroU64>,
    /// `Remove`: mark the item stale instead. `Store` with [`Precondition::Cas`]: accept an older CAS and store as stale.
    pub stale: bool,
    /// `Fetch`, `Count`, appending `Store`: create a missing item with this expiry.
    pub vivify: Option<Expiry>,
    /// `Fetch`: grant the recache token if the item expires before this time.
    pub recache: Option<ExpiryTime>,
    /// `Fetch`: evaluate `recache` after applying `expiry`.
    pub recache_last: bool,
    /// `Count`: the amount, 1 by default.
    pub delta: u64,
    /// `Count`: the value of a newly created item.
    pub initial: u64,
    /// `Count`: decrement, saturating at 0. Increments wrap.
    pub down: bool,
    /// `Remove`: keep the item, without its value.
    pub strip: bool,
    /// `Fetch`: do not record an access.
    /// With `Peek`: return a collection as its Trellis payload instead of failing.
    pub unseen: bool,
    /// Omit the value from the reply.
    pub bare: bool,
    /// Appending `Store`: maximum result length in bytes, or 0 for the node's limit.
    pub bytes_max: u32,
}

impl Default for ItemOptions {
    fn default() -> Self {
        Self {
            mode: Mode::Set,
            expiry: Expiry::Keep,
            flags: 0,
            only: None,
            cas: None,
            stale: false,
            vivify: None,
            recache: None,
            recache_last: false,
            delta: 1,
            initial: 0,
            down: false,
            strip: false,
            unseen: false,
            bare: false,
            bytes_max: 0,
        }
    }
}

/// Maximum encoded size of the options, including the length byte.
pub const OPTIONS_BYTES_MAX: usize = 128;

// Each field that is not at its default is a letter and, for most, a little-endian number.
const MODES: [(u8, Mode); 4] = [(b'a', Mode::Add), (b'r', Mode::Replace), (b'>', Mode::Append), (b'<', Mode::Prepend)];
const EXPIRY: u8 = b'T';
const VIVIFY: u8 = b'N';
const RECACHE: u8 = b'R';
const FLAGS: u8 = b'F';
const ONLY_CAS: u8 = b'C';
const ONLY_VERSION: u8 = b'V';
const CAS: u8 = b'E';
const DELTA: u8 = b'D';
const INITIAL: u8 = b'J';
const BYTES_MAX: u8 = b'M';
const STALE: u8 = b'I';
const RECACHE_LAST: u8 = b'L';
const DOWN: u8 = b'-';
const STRIP: u8 = b'x';
const UNSEEN: u8 = b'u';
const BARE: u8 = b'b';

impl ItemOptions {
    /// Appends the encoded options and their length to `data`, forming `Op::value`.
    pub fn append_to(&self, data: &mut Vec<u8>) {
        let begin = data.len();
        data.extend(MODES.iter().filter(|(_, mode)| *mode == self.mode).map(|(letter, _)| *letter));
        if self.expiry != Expiry::Keep {
            put_expiry(data, EXPIRY, self.expiry);
        }
        if let Some(expiry) = self.vivify {
            put_expiry(data, VIVIFY, expiry);
        }
        if let Some(deadline) = self.recache {
            put_expiry(data, RECACHE, Expiry::Until(deadline));
        }

        match self.only {
            None => {}
            Some(Precondition::Cas(cas)) => put(data, ONLY_CAS, &cas.to_le_bytes()),
            Some(Precondition::Version(Version { time, origin })) => {
                put(data, ONLY_VERSION, &time.to_le_bytes());
                data.extend_from_slice(&origin.to_le_bytes());
            }
        }
        if let Some(cas) = self.cas {
            put(data, CAS, &cas.get().to_le_bytes());
        }

        for (letter, number, default) in [(DELTA, self.delta, 1), (INITIAL, self.initial, 0)] {
            if number != default {
                put(data, letter, &number.to_le_bytes());
            }
        }
        for (letter, number) in [(FLAGS, self.flags), (BYTES_MAX, self.bytes_max)] {
            if number != 0 {
                put(data, letter, &number.to_le_bytes());
            }
        }

        let switches = [
            (STALE, self.stale),
            (RECACHE_LAST, self.recache_last),
            (DOWN, self.down),
            (STRIP, self.strip),
            (UNSEEN, self.unseen),
            (BARE, self.bare),
        ];
        data.extend(switches.iter().filter(|(_, on)| *on).map(|(letter, _)| *letter));

        data.push(u8::try_from(data.len() - begin).expect("encoded options are under 256 bytes"));
    }

    /// The value of an operation on an item that takes no data.
    pub fn alone(&self) -> Bytes {
        let mut value = Vec::with_capacity(OPTIONS_BYTES_MAX);
        self.append_to(&mut value);
        value.into()
    }

    /// Splits `Op::value` into data and options. Returns `None` if it is malformed.
    pub fn split(value: &Bytes) -> Option<(Bytes, Self)> {
        let Some((length, rest)) = value.split_last() else { return Some((Bytes::new(), Self::default())) };
        let data = rest.len().checked_sub(usize::from(*length))?;
        Some((value.slice(..data), Self::parse(&rest[data..])?))
    }

    fn parse(mut from: &[u8]) -> Option<Self> {
        let mut options = Self::default();
        let from = &mut from;
        while let Some((letter, rest)) = from.split_first() {
            *from = rest;
            match *letter {
                EXPIRY => options.expiry = take_expiry(from)?,
                VIVIFY => options.vivify = Some(take_expiry(from)?),
                RECACHE => {
                    let Expiry::Until(deadline) = take_expiry(from)? else { return None };
                    options.recache = Some(deadline);
                }
                FLAGS => options.flags = u32::from_le_bytes(take(from)?),
                BYTES_MAX => options.bytes_max = u32::from_le_bytes(take(from)?),
                ONLY_CAS => options.only = Some(Precondition::Cas(u64::from_le_bytes(take(from)?))),
                ONLY_VERSION => {
                    let time = u64::from_le_bytes(take(from)?);
                    let origin = u32::from_le_bytes(take(from)?);
                    options.only = Some(Precondition::Version(Version { time, origin }));
                }
                CAS => options.cas = Some(NonZeroU64::new(u64::from_le_bytes(take(from)?))?),
                DELTA => options.delta = u64::from_le_bytes(take(from)?),
                INITIAL => options.initial = u64::from_le_bytes(take(from)?),
                STALE => options.stale = true,
                RECACHE_LAST => options.recache_last = true,
                DOWN => options.down = true,
                STRIP => options.strip = true,
                UNSEEN => options.unseen = true,
                BARE => options.bare = true,
                other => options.mode = MODES.iter().find(|(letter, _)| *letter == other)?.1,
            }
        }
        Some(options)
    }
}

fn put(data: &mut Vec<u8>, letter: u8, number: &[u8]) {
    data.push(letter);
    data.extend_from_slice(number);
}

fn put_expiry(data: &mut Vec<u8>, letter: u8, expiry: Expiry) {
    let (how, ms) = match expiry {
        Expiry::Keep => (0, None),
        Expiry::Clear => (1, None),
        Expiry::Until(ExpiryTime::In(ms)) => (2, Some(ms)),
        Expiry::Until(ExpiryTime::At(ms)) => (3, Some(ms)),
    };
    data.extend_from_slice(&[letter, how]);
    data.extend(ms.into_iter().flat_map(i64::to_le_bytes));
}

pub(crate) fn take<const N: usize>(from: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = from.split_first_chunk::<N>()?;
    *from = rest;
    Some(*taken)
}

fn take_expiry(from: &mut &[u8]) -> Option<Expiry> {
    Some(match take::<1>(from)? {
        [0] => Expiry::Keep,
        [1] => Expiry::Clear,
        [2] => Expiry::Until(ExpiryTime::In(i64::from_le_bytes(take(from)?))),
        [3] => Expiry::Until(ExpiryTime::At(i64::from_le_bytes(take(from)?))),
        _ => return None,
    })
}

/// The outcome of an item operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemOutcome {
    /// The item was found or the change was applied.
    Done,
    /// The item was created. [`ItemOpKind::Put`] never reports this because it does not read the key.
    Created,
    /// Not applied: `mode` did not allow it.
    NotStored,
    /// Not applied: the `only` condition failed. The reply describes the current item.
    Differs,
    /// Not applied: the key does not exist.
    Missing,
    /// Not applied: the value is not a number.
    NotNumber,
}

/// The reply to an [`ItemOpKind`]: the outcome and the resulting item. `V` is the value, either borrowed from the store
/// ([`ItemValue`]) or decoded from a reply.
#[derive(Clone, Debug, PartialEq)]
pub struct ItemReply<V> {
    /// The outcome.
    pub outcome: ItemOutcome,
    /// The item's version, or [`Version::ZERO`] if there is no item.
    pub version: Version,
    /// Item metadata. For [`ItemOpKind::Fetch`], the state before the operation.
    pub marks: ItemMetadata,
    /// TTL in milliseconds before the `expiry` option was applied. `None` means no expiry.
    pub ttl_ms: Option<u64>,
    /// Milliseconds since it was written.
    pub age_ms: u64,
    /// Whether this client won the recache token and should refresh the item.
    pub won: bool,
    /// Whether an item operation had read it on the replying node since it was stored.
    pub was_hit: bool,
    /// Length of the value in bytes.
    pub len: u32,
    /// The value or new count. `None` if the operation or its options omit it.
    pub value: Option<V>,
}

/// An item's value, borrowed from the store.
#[derive(Clone, Debug, PartialEq)]
pub enum ItemValue<'a> {
    /// A small value, copied into the reply.
    Copied(&'a [u8]),
    /// A large value, shared with the reply.
    Shared(&'a Bytes),
}

impl<V> ItemReply<V> {
    /// Creates a reply with only an outcome.
    pub fn only(outcome: ItemOutcome) -> Self {
        Self {
            outcome,
            version: Version::ZERO,
            marks: ItemMetadata::default(),
            ttl_ms: None,
            age_ms: 0,
            won: false,
            was_hit: false,
            len: 0,
            value: None,
        }
    }

    /// The CAS unique of the item.
    pub fn cas_unique(&self) -> u64 {
        cas_unique(self.version, self.marks)
    }
}

/// Maps a CAS unique to 32 bits, for clients that cannot read more. A small number stays as it is, and none becomes 0.
pub(crate) fn short_cas(cas: u64) -> u64 {
    let max = u64::from(u32::MAX);
    if cas <= max { cas } else { xxhash_rust::xxh3::xxh3_64(&cas.to_le_bytes()) % max + 1 }
}

/// Returns the explicit CAS unique if there is one, otherwise derives it from the version.
pub fn cas_unique(version: Version, marks: ItemMetadata) -> u64 {
    marks.cas.map_or_else(|| version.cas_unique(), NonZeroU64::get)
}

#[doc(hidden)]
pub use super::deprecated::item::*;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn expiry() -> impl Strategy<Value = Expiry> {
        prop_oneof![
            Just(Expiry::Keep),
            Just(Expiry::Clear),
            any::<i64>().prop_map(|ms| Expiry::Until(ExpiryTime::In(ms))),
            any::<i64>().prop_map(|ms| Expiry::Until(ExpiryTime::At(ms))),
        ]
    }

    fn only() -> impl Strategy<Value = Precondition> {
        prop_oneof![
            any::<u64>().prop_map(Precondition::Cas),
            any::<(u64, u32)>().prop_map(|(time, origin)| Precondition::Version(Version { time, origin })),
        ]
    }

    prop_compose! {
        fn options()(
            mode in prop::sample::select(vec![Mode::Set, Mode::Add, Mode::Replace, Mode::Append, Mode::Prepend]),
            (expiry, vivify) in (expiry(), prop::option::of(expiry())),
            (only, recache) in (prop::option::of(only()), prop::option::of(any::<i64>().prop_map(ExpiryTime::In))),
            (flags, bytes_max, cas, delta, initial) in any::<(u32, u32, u64, u64, u64)>(),
            [stale, recache_last, down, strip, unseen, bare] in any::<[bool; 6]>(),
        ) -> ItemOptions {
            let cas = NonZeroU64::new(cas);
            ItemOptions {
                mode, expiry, flags, only, cas, stale, vivify, recache, recache_last, delta, initial, down, strip, unseen, bare,
                bytes_max,
            }
        }
    }

    proptest! {
        #[test]
        fn data_and_options_round_trip(data: Vec<u8>, options in options()) {
            let mut value = data.clone();
            options.append_to(&mut value);
            prop_assert!(value.len() - data.len() <= OPTIONS_BYTES_MAX);
            prop_assert_eq!(ItemOptions::split(&value.into()), Some((Bytes::from(data), options)));
        }

        #[test]
        fn split_never_panics(bytes: Vec<u8>) {
            let _ = ItemOptions::split(&bytes.into());
        }
    }

    #[test]
    fn the_default_takes_no_bytes_or_one() {
        assert_eq!(ItemOptions::split(&Bytes::new()), Some((Bytes::new(), ItemOptions::default())));
        assert_eq!(ItemOptions::default().alone(), Bytes::from_static(&[0]));
    }
}
