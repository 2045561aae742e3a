//! The values of module types: JSON documents of RedisJSON and valkey-json, and Bloom filters of RedisBloom.
//!
//! Such a value is the ID of its type, and then tagged items up to the tag 0.

use std::io::{self, Read, Write};

use bytes::Bytes;

use super::input::Input;
use super::write::output::Output;
use super::{Error, Result, cbor};
use crate::base::limits::VALUE_BYTES_MAX;
use crate::types::bloom::{self, Chain, Filter};
use crate::types::collection::{Collection, CollectionRef, CollectionType};
use crate::types::json::document::Document;
use crate::types::json::number::Number;
use crate::types::json::parse::parse;
use crate::types::json::{DEPTH_MAX, edit, text};

/// The alphabet of type names. An ID has nine of its letters, and ten bits for the version of the encoding.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;
const END: u64 = 0;
const UNSIGNED: u64 = 2;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

/// The encodings that are written. Every release of both JSON modules since 2021 reads the first.
const JSON_AS_TEXT: u64 = 3;
const BLOOM_WITH_EXPANSION: u64 = 4;
/// The memory of a value's items: the largest value, and room for a header.
const ITEMS_BYTES_MAX: usize = VALUE_BYTES_MAX + (1 << 20);
/// The bits of a filter are written in chunks of this size, because most of them may not be stored.
const BITS_CHUNK_BYTES: usize = 1 << 20;

enum Item {
    Number(u64),
    Double(f64),
    String(Bytes),
}

fn read_item<R: Read>(input: &mut Input<R>) -> Result<Option<Item>> {
    Ok(Some(match input.number()? {
        END => return Ok(None),
        1 | UNSIGNED => Item::Number(input.number()?),
        3 => Item::Double(f32::from_le_bytes(input.array()?).into()),
        DOUBLE => Item::Double(f64::from_le_bytes(input.array()?)),
        STRING => Item::String(input.string()?),
        _ => return Err(Error::Damaged("a module's data is invalid")),
    }))
}

pub(super) fn skip_items<R: Read>(input: &mut Input<R>) -> Result<()> {
    while read_item(input)?.is_some() {}
    Ok(())
}

/// Reads a value. The inner error says why Trellis cannot store it.
pub(super) fn read<R: Read>(input: &mut Input<R>) -> Result<std::result::Result<Collection, String>> {
    let id = input.number()?;
    let name: String = (0..9).map(|n| char::from(LETTERS[(id >> (58 - 6 * n)) as usize & 63])).collect();
    let Some(kind) = [CollectionType::Json, CollectionType::Bloom].into_iter().find(|kind| kind.name() == name) else {
        return skip_items(input).map(|()| Err(format!("the module type {name} is not supported")));
    };
    let mut items = Vec::new();
    let mut bytes = 0;
    while let Some(item) = read_item(input)? {
        bytes += size_of::<Item>() + if let Item::String(string) = &item { string.len() } else { 0 };
        if bytes > ITEMS_BYTES_MAX {
            return skip_items(input).map(|()| Err(format!("the {name} value is too large")));
        }
        items.push(item);
    }
    Ok(convert(kind, id % (1 << VERSION_BITS), Items(&items)))
}

fn convert(kind: CollectionType, version: u64, mut items: Items<'_>) -> std::result::Result<Collection, String> {
    let invalid = || format!("the {} value of encoding {version} is invalid", kind.name());
    let mut json = Vec::new();
    match (kind, version) {
        (CollectionType::Bloom, 2..=BLOOM_WITH_EXPANSION) => {
            let (chain, bits) = items.chain(version).ok_or_else(invalid)?;
            chain.check().map_err(|error| error.trim_start_matches("ERR "))?;
            let mut collection = Collection::new(kind);
            let mut offset = 0;
            chain.store(&mut collection.edit(None));
            for bytes in bits {
                bloom::write(&mut collection.edit(None), offset, bytes);
                offset += bytes.len() as u64;
            }
            return Ok(collection);
        }
        (CollectionType::Json, 0) => items.node(0, &mut json),
        (CollectionType::Json, 2 | JSON_AS_TEXT) => items.string().map(|text| json.extend_from_slice(text)),
        (CollectionType::Json, 4) => items.string().and_then(|mut encoded| cbor::to_json(&mut encoded, 0, &mut json)),
        _ => return Err(format!("encoding {version} of the module type {} is not supported", kind.name())),
    }
    .ok_or_else(invalid)?;
    Ok(edit::build(&parse(&json, None).map_err(|error| format!("the JSON is invalid: {error}"))?.text))
}

/// A method returns `None` if the next items are not those that it expects.
struct Items<'a>(&'a [Item]);

impl<'a> Items<'a> {
    fn number(&mut self) -> Option<u64> {
        if let Item::Number(number) = self.0.split_off_first()? { Some(*number) } else { None }
    }

    fn double(&mut self) -> Option<f64> {
        if let Item::Double(double) = self.0.split_off_first()? { Some(*double) } else { None }
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        if let Item::String(bytes) = self.0.split_off_first()? { Some(bytes) } else { None }
    }

    /// A header, and the bits of each filter.
    fn chain(&mut self, version: u64) -> Option<(Chain, Vec<&'a [u8]>)> {
        let _items = self.number()?;
        let count = self.number()?;
        let options = self.number()?.try_into().ok()?;
        let expansion = if version < BLOOM_WITH_EXPANSION { 2 } else { self.number()?.try_into().ok()? };
        let mut chain = Chain { options, expansion, filters: Default::default() };
        let mut all_bits = Vec::new();
        for _ in 0..count {
            let capacity = self.number()?;
            let error_rate = self.double()?;
            let hashes = self.number()?.try_into().ok()?;
            let bits_per_item = self.double()?;
            let bit_count = self.number()?;
            let bits_log2 = self.number()?.try_into().ok()?;
            let bits = self.string().filter(|bits| bits.len() as u64 * 8 == bit_count)?;
            let bytes = bit_count / 8;
            let items = self.number()?;
            chain.filters.push(Filter { bytes, items, error_rate, bits_per_item, hashes, capacity, bits_log2 });
            all_bits.push(bits);
        }
        Some((chain, all_bits))
    }

    /// Appends a node of the first JSON encoding, which starts with a bit for its type.
    fn node(&mut self, depth: usize, json: &mut Vec<u8>) -> Option<()> {
        match self.number().filter(|_| depth <= 2 * DEPTH_MAX)? {
            0x01 => json.extend_from_slice(b"null"),
            0x02 => text::put_string(json, str::from_utf8(self.string()?).ok()?),
            0x04 => Number::Float(self.double()?).write(json),
            0x08 => Number::Integer(self.number()?.cast_signed()).write(json),
            0x10 => json.extend_from_slice(if self.string()? == b"1" { b"true" } else { b"false" }),
            tag @ (0x20 | 0x40) => {
                json.push(if tag == 0x20 { b'{' } else { b'[' });
                for _ in 0..self.number()? {
                    self.node(depth + 1, json)?;
                    json.push(b',');
                }
                text::close(json, tag == 0x20);
            }
            0x80 => {
                text::put_string(json, str::from_utf8(self.string()?).ok()?);
                json.push(b':');
                self.node(depth + 1, json)?;
            }
            _ => return None,
        }
        Some(())
    }
}

/// Returns false for a Bloom filter whose bits would exceed the size of a value.
pub(super) fn fits_in_rdb(collection: CollectionRef<'_>) -> bool {
    collection.kind != CollectionType::Bloom
        || Chain::of(collection).is_some_and(|chain| chain.bytes() <= VALUE_BYTES_MAX as u64)
}

/// Writes a JSON document, or a Bloom filter that [`fits_in_rdb`].
pub(super) fn write<W: Write>(out: &mut Output<W>, collection: CollectionRef<'_>) -> io::Result<()> {
    let letter = |letter: u8| LETTERS.iter().position(|known| *known == letter).unwrap_or(0) as u64;
    let id = collection.kind.name().bytes().fold(0, |id, next| id << 6 | letter(next)) << VERSION_BITS;

    if let Some(chain) = (collection.kind == CollectionType::Bloom).then(|| Chain::of(collection)).flatten() {
        let unsigned = |out: &mut Output<W>, number| out.number(UNSIGNED).and_then(|()| out.number(number));
        let double = |out: &mut Output<W>, it: f64| out.number(DOUBLE).and_then(|()| out.bytes(&it.to_le_bytes()));

        out.number(id | BLOOM_WITH_EXPANSION)?;
        for count in [chain.items(), chain.filters.len() as u64, chain.options.into(), chain.expansion.into()] {
            unsigned(out, count)?;
        }

        let mut offset = 0;
        for filter in &chain.filters {
            unsigned(out, filter.capacity).and_then(|()| double(out, filter.error_rate))?;
            unsigned(out, filter.hashes.into()).and_then(|()| double(out, filter.bits_per_item))?;
            unsigned(out, filter.bytes * 8).and_then(|()| unsigned(out, filter.bits_log2.into()))?;
            out.number(STRING).and_then(|()| out.number(filter.bytes))?;
            for start in (0..filter.bytes).step_by(BITS_CHUNK_BYTES) {
                out.bytes(&bloom::read(
                    collection,
                    offset + start,
                    BITS_CHUNK_BYTES.min((filter.bytes - start) as usize),
                ))?;
            }
            unsigned(out, filter.items)?;
            offset += filter.bytes;
        }
    } else {
        out.number(id | JSON_AS_TEXT).and_then(|()| out.number(STRING))?;
        out.string(&Document(collection).text(Document(collection).root()))?;
    }

    out.number(END)
}
