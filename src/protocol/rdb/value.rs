//! Decodes a value of each RDB type.

use std::collections::BTreeMap;
use std::io::Read;

use bytes::Bytes;

use super::input::Input;
use super::packed::{Elements, Unpack, intset, listpack, ziplist, zipmap};
use super::{Error, Result, Value, module, stream};
use crate::protocol::dump::{self, COLLECTION_BYTES_MAX};
use crate::types::collection::CollectionType::{self, Hash, List, Set, SortedSet};
use crate::types::collection::{Collection, Editor, dict};
use crate::types::hash::{TIME_MAX, set_expiry};
use crate::types::{self, array, double, sorted_set};

const BAD_SCORE: Error = Error::Damaged("a score is not a number");

/// A collection under construction. It stops growing at the size limit, so that the rest of its input can be skipped.
pub(super) struct Builder {
    collection: Collection,
    /// The members of a sorted set, which are added at the end.
    scored: Vec<(f64, Bytes)>,
    scored_bytes: usize,
}

impl Builder {
    pub(super) fn new(kind: CollectionType) -> Self {
        Self { collection: Collection::new(kind), scored: Vec::new(), scored_bytes: 0 }
    }

    fn has_room(&self) -> bool {
        self.collection.memory() + self.scored_bytes <= 2 * COLLECTION_BYTES_MAX
    }

    pub(super) fn edit<T>(&mut self, change: impl FnOnce(&mut Editor<'_>) -> T) -> Option<T> {
        self.has_room().then(|| change(&mut self.collection.edit(None)))
    }

    /// Adds an element of a list or set.
    fn element(&mut self, element: &[u8]) {
        self.edit(|editor| match editor.view().kind {
            List => editor.push(0, element, b""),
            _ => _ = dict::put(editor, element, b""),
        });
    }

    /// Adds a field of a hash. An expiry time below 1 means none.
    fn field(&mut self, field: &[u8], value: &[u8], expires_at: i64) {
        self.edit(|hash| {
            dict::put(hash, field, value);
            if expires_at > 0 {
                set_expiry(hash, field, expires_at.unsigned_abs().min(TIME_MAX));
            }
        });
    }

    fn member(&mut self, member: Bytes, score: f64) {
        if self.has_room() {
            self.scored_bytes += member.len() + size_of::<(f64, Bytes)>();
            // Adding zero turns -0 into 0.
            self.scored.push((score + 0.0, member));
        }
    }

    pub(super) fn finish(mut self) -> Result<Value> {
        let too_large = || Ok(Value::Unsupported("the collection is larger than 512 MiB".into()));
        if !self.has_room() {
            return too_large();
        }
        if !self.scored.is_empty() {
            self.scored.sort_unstable_by(|a, b| a.0.total_cmp(&b.0).then_with(|| a.1.cmp(&b.1)));
            let members: Vec<_> = self.scored.iter().map(|(score, member)| (*score, &member[..])).collect();
            self.collection = sorted_set::build(&members);
        }
        match self.collection.view() {
            view if view.is_empty() => Ok(Value::Empty),
            view if !types::is_valid(view) => Err(Error::Damaged("a collection is inconsistent")),
            view => dump::pack_collection(view).map_or_else(|_| too_large(), |it| Ok(Value::Collection(it, None))),
        }
    }
}

pub(super) struct Decoder<R> {
    pub(super) input: Input<R>,
    pub(super) is_valkey: bool,
    /// Field names that hashes of the file share, by ID.
    templates: BTreeMap<u64, Vec<Bytes>>,
}

impl<R: Read> Decoder<R> {
    pub(super) fn new(input: Input<R>, is_valkey: bool) -> Self {
        Self { input, is_valkey, templates: BTreeMap::new() }
    }

    /// Reads a value. The types are those of `RDB_TYPE_*` in the servers' `rdb.h`.
    pub(super) fn value(&mut self, kind: u8) -> Result<Value> {
        let builder = match kind {
            0 => return Ok(Value::String(self.input.string()?)),
            1 => self.counted(List, |input, list| input.string().map(|element| list.element(&element)))?,
            2 => self.counted(Set, |input, set| input.string().map(|member| set.element(&member)))?,
            3 => self.counted(SortedSet, |input, set| add_member(input, set, text_score))?,
            4 => self.counted(Hash, |input, hash| add_field(input, hash, 0))?,
            5 => self.counted(SortedSet, |input, set| add_member(input, set, binary_score))?,
            7 => match module::read(&mut self.input)? {
                Ok(collection) => Builder { collection, ..Builder::new(List) },
                Err(reason) => return Ok(Value::Unsupported(reason)),
            },
            9 => self.packed(Hash, zipmap)?,
            10 => self.packed(List, ziplist)?,
            11 => self.packed(Set, intset)?,
            12 => self.packed(SortedSet, ziplist)?,
            13 => self.packed(Hash, ziplist)?,
            14 => self.counted(List, |input, list| add_all(ziplist(&input.string()?)?, list))?,
            15 => stream::read(&mut self.input, 1)?,
            16 => self.packed(Hash, listpack)?,
            17 => self.packed(SortedSet, listpack)?,
            18 => self.counted(List, add_quicklist_node)?,
            19 => stream::read(&mut self.input, 2)?,
            20 => self.packed(Set, listpack)?,
            21 => stream::read(&mut self.input, 3)?,
            22 if self.is_valkey => self.counted(Hash, |input, hash| {
                let field = input.string()?;
                let value = input.string()?;
                input.time().map(|expires_at| hash.field(&field, &value, expires_at))
            })?,
            _ if self.is_valkey => return Err(Error::UnknownType(kind)),
            24 => self.hash_with_expiry()?,
            25 => self.listpack_with_expiry()?,
            26 => stream::read(&mut self.input, 4)?,
            27 => stream::read(&mut self.input, 5)?,
            28 => self.array()?,
            29..=32 => self.templated_hash(kind)?,
            _ => return Err(Error::UnknownType(kind)),
        };
        builder.finish()
    }

    /// Reads a count, and then as many items.
    fn counted(
        &mut self,
        kind: CollectionType,
        item: impl Fn(&mut Input<R>, &mut Builder) -> Result<()>,
    ) -> Result<Builder> {
        let mut builder = Builder::new(kind);
        for _ in 0..self.input.number()? {
            item(&mut self.input, &mut builder)?;
        }
        Ok(builder)
    }

    /// Reads a whole collection from one string.
    fn packed(&mut self, kind: CollectionType, unpack: Unpack) -> Result<Builder> {
        let mut elements = unpack(&self.input.string()?)?;
        let mut builder = Builder::new(kind);
        while let Some(element) = elements.next() {
            match kind {
                Hash => builder.field(&element, &elements.string()?, 0),
                SortedSet => builder.member(element, double::parse(&elements.string()?).ok_or(BAD_SCORE)?),
                _ => builder.element(&element),
            }
        }
        Ok(builder)
    }

    /// Each field is preceded by its offset from the earliest expiry time plus 1, or by 0 if it does not expire.
    fn hash_with_expiry(&mut self) -> Result<Builder> {
        let earliest = self.input.time()?;
        self.counted(Hash, |input, hash| {
            let expires_at = input.number()?.checked_sub(1).map_or(0, |after| earliest.saturating_add_unsigned(after));
            add_field(input, hash, expires_at)
        })
    }

    fn listpack_with_expiry(&mut self) -> Result<Builder> {
        let _earliest = self.input.time()?;
        let mut elements = listpack(&self.input.string()?)?;
        let mut hash = Builder::new(Hash);
        while let Some(field) = elements.next() {
            hash.field(&field, &elements.string()?, elements.integer()?);
        }
        Ok(hash)
    }

    fn strings(&mut self, count: u64) -> Result<Vec<Bytes>> {
        (0..count).map(|_| self.input.string()).collect()
    }

    /// Reads the field names of a template, which later hashes refer to.
    pub(super) fn read_template(&mut self) -> Result<()> {
        let [id, count] = self.input.numbers()?;
        let fields = self.strings(count)?;
        self.templates.insert(id, fields);
        Ok(())
    }

    /// Types 29 and 31 include their field names; 30 and 32 refer to a template. Types 29 and 30 have the template's ID
    /// and the values in a listpack.
    fn templated_hash(&mut self, kind: u8) -> Result<Builder> {
        let own_fields = match kind {
            29 | 31 if self.input.number()? == 0 => Some(listpack(&self.input.string()?)?.collect()),
            29 | 31 => Some(self.input.number().and_then(|count| self.strings(count))?),
            _ => None,
        };
        let mut packed = if kind <= 30 { Some(listpack(&self.input.string()?)?) } else { None };
        let id = match &mut packed {
            Some(values) => values.integer()?.unsigned_abs(),
            None if kind == 32 => self.input.number()?,
            None => 0,
        };
        let fields = own_fields.as_ref().or(self.templates.get(&id));
        let mut hash = Builder::new(Hash);
        for field in fields.ok_or(Error::Damaged("a hash refers to an unknown template"))? {
            hash.field(field, &packed.as_mut().map_or_else(|| self.input.string(), Elements::string)?, 0);
        }
        match packed.and_then(|mut values| values.next()) {
            Some(_) => Err(Error::Damaged("a hash has more values than its template")),
            None => Ok(hash),
        }
    }

    /// An array has a count, an optional index of the last insertion, and an index, a type tag and a value for each
    /// element.
    fn array(&mut self) -> Result<Builder> {
        const INVALID: Error = Error::Damaged("an array is invalid");

        let (count, cursor) = match self.input.numbers()? {
            [count, 0] => (count, 0),
            [count, 1] => (count, self.input.number()?.wrapping_add(1)),
            _ => return Err(INVALID),
        };

        let mut builder = Builder::new(CollectionType::Array);
        for _ in 0..count {
            let [index, tag] = self.input.numbers()?;
            let value = match tag {
                0 | 3 => self.input.string()?,
                1 => i64::from_le_bytes(self.input.array()?).to_string().into(),
                2 => {
                    let text = double::format(f64::from_le_bytes(self.input.array()?));
                    let is_whole = text.iter().all(|byte| matches!(byte, b'-' | b'0'..=b'9'));
                    [&text[..], if is_whole { b".0" } else { b"" }].concat().into()
                }
                _ => return Err(INVALID),
            };
            builder.edit(|editor| array::set(editor, index, &value));
        }

        builder.edit(|editor| array::set_cursor(editor, cursor));
        Ok(builder)
    }
}

fn add_field<R: Read>(input: &mut Input<R>, hash: &mut Builder, expires_at: i64) -> Result<()> {
    hash.field(&input.string()?, &input.string()?, expires_at);
    Ok(())
}

fn add_member<R: Read>(input: &mut Input<R>, set: &mut Builder, score: fn(&mut Input<R>) -> Result<f64>) -> Result<()> {
    set.member(input.string()?, score(input)?);
    Ok(())
}

fn add_all(elements: Elements, list: &mut Builder) -> Result<()> {
    for element in elements {
        list.element(&element);
    }
    Ok(())
}

/// A node holds one large element or a listpack.
fn add_quicklist_node<R: Read>(input: &mut Input<R>, list: &mut Builder) -> Result<()> {
    match input.number()? {
        1 => input.string().map(|element| list.element(&element)),
        2 => add_all(listpack(&input.string()?)?, list),
        _ => Err(Error::Damaged("a list has an unknown kind of node")),
    }
}

fn binary_score<R: Read>(input: &mut Input<R>) -> Result<f64> {
    Some(f64::from_le_bytes(input.array()?)).filter(|score| !score.is_nan()).ok_or(BAD_SCORE)
}

fn text_score<R: Read>(input: &mut Input<R>) -> Result<f64> {
    match input.byte()? {
        253 => Err(BAD_SCORE),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        len => double::parse(&input.bytes(len.into())?).ok_or(BAD_SCORE),
    }
}
