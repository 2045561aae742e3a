//! Writes an RDB file key by key.
//!
//! Collections use the plain types, which a server converts to its compact encodings as it loads them. The header is
//! written before the keys are known, so it has version 11, the last that Redis and Valkey share. Redis accepts its
//! own type for field expiry under that version. Valkey accepts its type only under its own header. Only Redis
//! 8.8 has arrays.

mod listpack;
pub(super) mod output;
mod parts;
pub(crate) mod payload;
mod stream;
#[cfg(test)]
mod tests;

use std::io::{Error, Result, Write};

use bytes::Bytes;

use self::output::Output;
use super::{LIBRARY, module};
use crate::base::database::split;
use crate::base::hlc::UnixMs;
use crate::protocol::dump::{self, Part};
use crate::types::array::Array;
use crate::types::collection::dict::Dict;
use crate::types::collection::{Collection, CollectionRef, CollectionType};
use crate::types::hash::Fields;
use crate::types::sorted_set::Ranking;
use crate::types::stream::producers;
use crate::types::{list, set, shift_times};

// The values of `RDB_TYPE_*` and `RDB_OPCODE_*` in the servers' `rdb.h`.
const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const HASH: u8 = 4;
const SORTED_SET: u8 = 5;
const MODULE: u8 = 7;
const STREAM: u8 = 21;
const VALKEY_EXPIRING_HASH: u8 = 22;
const REDIS_EXPIRING_HASH: u8 = 24;
const ARRAY: u8 = 28;
/// The tag of an element of an array that is stored as a string.
const ARRAY_STRING: u64 = 0;
const EXPIRY_TIME: u8 = 252;
const SELECT: u8 = 254;
const END: u8 = 255;
const DAMAGED: &str = "a node sent a damaged collection";

/// The server whose encodings are used where the servers have none in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// Redis 7.4.
    Redis7,
    /// Redis 8.8.
    Redis8,
    /// Valkey 9.1. Redis refuses the file whatever it holds.
    Valkey,
}

/// How a collection was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// In an encoding that all targets read, if they have the type.
    Portable,
    /// As a hash with field expiry, which Redis and Valkey encode differently.
    FieldExpiry,
    /// As a stream with a string whose length Redis 7.4 encodes differently from the other targets.
    AmbiguousLength,
    /// Not at all, because every field had expired.
    Nothing,
}

/// A stored key and its expiry time. The value in a `DUMP` payload has none.
#[derive(Clone, Copy)]
struct Head<'a> {
    key: &'a [u8],
    expires_at: Option<UnixMs>,
}

/// Writes an RDB file. The caller must not repeat a key, because servers refuse such a file.
///
/// Every method fails if the sink does.
pub struct Writer<W> {
    out: Output<W>,
    target: Target,
    database: Option<u8>,
    omitted_producers: bool,
    /// The parts so far of a collection that cannot be written part by part.
    assembled: Option<Collection>,
}

impl<W: Write> Writer<W> {
    /// Writes the header.
    pub fn new(sink: W, target: Target) -> Result<Self> {
        let mut out = Output::new(sink);
        out.bytes(if target == Target::Valkey { b"VALKEY080" } else { b"REDIS0011" })?;
        Ok(Self { out, target, database: None, omitted_producers: false, assembled: None })
    }

    /// Writes the source code of a function library.
    pub fn library(&mut self, code: &[u8]) -> Result<()> {
        self.out.bytes(&[LIBRARY])?;
        self.out.string(code)
    }

    /// Writes a string. `key` is a stored key, which includes the database.
    pub fn string(&mut self, key: &[u8], expires_at: Option<UnixMs>, value: &[u8]) -> Result<()> {
        self.key(Some(Head { key, expires_at }), STRING)?;
        self.out.string(value)
    }

    /// Writes a collection, given its Trellis payload or those of all its parts. Omits fields that had expired at
    /// `now`. Fails for an array or a Bloom filter if the target is Valkey, and for a Bloom filter above 512 MiB.
    pub fn collection(
        &mut self,
        key: &[u8],
        expires_at: Option<UnixMs>,
        payloads: Vec<Bytes>,
        now: UnixMs,
    ) -> Result<Written> {
        let owned = assemble(payloads).ok_or_else(|| Error::other(DAMAGED))?;
        self.whole_collection(Head { key, expires_at }, &owned, now)
    }

    fn whole_collection(&mut self, head: Head<'_>, owned: &Collection, now: UnixMs) -> Result<Written> {
        let refusal = match (owned.view().kind, self.target) {
            (CollectionType::Array, Target::Valkey) => Some("an array, and Valkey has no such type"),
            (CollectionType::Bloom, Target::Valkey) => Some("a Bloom filter, and Valkey's have another hash function"),
            _ => (!module::fits_in_rdb(owned.view())).then_some("a Bloom filter of over 512 MiB"),
        };
        if let Some(refusal) = refusal {
            return Err(Error::other(format!("the key \"{}\" is {refusal}", split(head.key).1.escape_ascii())));
        }
        self.omitted_producers = producers::are_used(owned.view());
        self.value(Some(head), owned.view(), now)
    }

    /// Returns true if the last collection was a stream with idempotent producers, which the file cannot hold.
    pub fn omitted_producers(&self) -> bool {
        self.omitted_producers
    }

    fn value(&mut self, head: Option<Head<'_>>, collection: CollectionRef<'_>, now: UnixMs) -> Result<Written> {
        match collection.kind {
            CollectionType::Hash => return self.hash(head, Fields::of(collection, now)),
            CollectionType::List => {
                self.key(head, LIST)?;
                self.strings(collection.section(list::ELEMENTS).iter().map(|pair| pair.key))?;
            }
            CollectionType::Set => {
                self.key(head, SET)?;
                self.strings(set::members(Dict::of(collection)))?;
            }
            CollectionType::SortedSet => {
                self.key(head, SORTED_SET)?;
                self.sorted_set(collection)?;
            }
            CollectionType::Stream => {
                self.key(head, STREAM)?;
                if stream::write(&mut self.out, collection, self.target)? {
                    return Ok(Written::AmbiguousLength);
                }
            }
            CollectionType::Array => self.array(head, Array(collection))?,
            CollectionType::Json | CollectionType::Bloom => {
                self.key(head, MODULE)?;
                module::write(&mut self.out, collection)?;
            }
        }
        Ok(Written::Portable)
    }

    /// Writes the end mark and the checksum, without which a server refuses the file.
    pub fn finish(mut self) -> Result<W> {
        self.out.bytes(&[END])?;
        self.out.finish()
    }

    /// Writes what precedes a value.
    fn key(&mut self, head: Option<Head<'_>>, kind: u8) -> Result<()> {
        let Some(Head { key, expires_at }) = head else { return self.out.bytes(&[kind]) };
        let (database, name) = split(key);
        if self.database.replace(database) != Some(database) {
            self.out.bytes(&[SELECT])?;
            self.out.number(database.into())?;
        }
        if expires_at.is_some() {
            self.out.bytes(&[EXPIRY_TIME])?;
            self.out.time(expires_at)?;
        }
        self.out.bytes(&[kind])?;
        self.out.string(name)
    }

    fn strings<'a>(&mut self, strings: impl ExactSizeIterator<Item = &'a [u8]>) -> Result<()> {
        self.out.count(strings.len())?;
        for string in strings {
            self.out.string(string)?;
        }
        Ok(())
    }

    fn sorted_set(&mut self, set: CollectionRef<'_>) -> Result<()> {
        let ranking = Ranking::of(set);
        self.out.count(ranking.len())?;
        // In descending order, the server inserts each member at the head of its skip list.
        for (score, member) in ranking.iter().rev() {
            self.out.string(member)?;
            self.out.bytes(&score.to_le_bytes())?;
        }
        Ok(())
    }

    fn array(&mut self, head: Option<Head<'_>>, array: Array<'_>) -> Result<()> {
        self.key(head, ARRAY)?;
        self.out.count(array.count())?;
        self.out.number((array.cursor() > 0).into())?;
        if let Some(last_inserted) = array.cursor().checked_sub(1) {
            self.out.number(last_inserted)?;
        }
        for (index, value) in array.iter() {
            self.out.number(index)?;
            self.out.number(ARRAY_STRING)?;
            self.out.string(value)?;
        }
        Ok(())
    }

    fn hash(&mut self, head: Option<Head<'_>>, fields: Fields<'_>) -> Result<Written> {
        if fields.len() == 0 {
            return Ok(Written::Nothing);
        }

        let earliest = fields.iter().filter_map(|pair| fields.expires_at(pair.key)).min();
        let kind = match (earliest, self.target) {
            (None, _) => HASH,
            (Some(_), Target::Redis7 | Target::Redis8) => REDIS_EXPIRING_HASH,
            (Some(_), Target::Valkey) => VALKEY_EXPIRING_HASH,
        };

        self.key(head, kind)?;
        if kind == REDIS_EXPIRING_HASH {
            self.out.time(earliest)?;
        }

        self.out.count(fields.len())?;
        for pair in fields.iter() {
            let at = fields.expires_at(pair.key);
            if kind == REDIS_EXPIRING_HASH {
                self.out.number(at.zip(earliest).map_or(0, |(at, earliest)| at - earliest + 1))?;
            }
            self.out.string(pair.key)?;
            self.out.string(pair.value)?;
            if kind == VALKEY_EXPIRING_HASH {
                self.out.time(at)?;
            }
        }

        Ok(if kind == HASH { Written::Portable } else { Written::FieldExpiry })
    }
}

/// Returns `None` if a payload is damaged or a part is missing.
fn assemble(payloads: Vec<Bytes>) -> Option<Collection> {
    let first = payloads.first()?;
    if let Some(whole) = dump::unpack_collection(first) {
        return Some(whole.to_collection());
    }
    let mut collection = Collection::new(dump::collection_type(first)?);
    let mut checksum = None;
    let mut wall_ms = 0;
    for payload in payloads {
        let (_, part) = Part::unpack(&payload)?;
        collection.apply_encoded(part.edits)?;
        checksum = part.checksum;
        wall_ms = part.wall.0;
    }
    (checksum? == collection.view().checksum()).then_some(())?;
    shift_times(&mut collection.edit(None), wall_ms);
    Some(collection)
}
