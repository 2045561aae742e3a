//! One store's index for one definition. A change takes effect at once and leaves no garbage.
//!
//! The store groups its keys into *parts*, one for each partition. A query may ask for only some of them.

#[cfg(any(test, feature = "sim"))]
mod contents;
mod dictionary;
mod record;
mod sorted_list;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(super) use self::dictionary::{Dictionary, DocumentId, Posting, Term, TermId};
use self::record::put_runs;
pub(super) use self::record::{Record, ordered};
pub(super) use self::sorted_list::{Position, SortedList};
use super::definition::{Definition, Field, Flag, Kind};
use super::document::{Source, Values};
use super::exchange::{Failure, Status};
use super::slab::Slab;
use super::text::{for_each_tag, for_each_word, lowercase};
use super::vector::{Linker, Vectors};
use crate::base::hlc::UnixMs;

/// A stem counts for this share of its field's weight.
const STEM_WEIGHT: f64 = 0.2;
/// The memory of an entry in both maps of expiry times, for an indexed hash and for a skipped one.
const EXPIRY_BYTES: usize = 48;
const SKIPPED_BYTES: usize = 160;

/// The [`ordered`] halves of a number, and its document.
pub(super) type NumberEntry = [u32; 3];

/// What the store knows about a value.
#[derive(Clone, Copy)]
pub(crate) struct Stamp {
    /// The time of its version.
    pub(crate) time: u64,
    pub(crate) deadline: UnixMs,
    /// When the next of its fields expires.
    pub(crate) field_expiry: Option<UnixMs>,
}

#[derive(Default)]
struct Part {
    documents: HashTable<DocumentId>,
    /// The sum of their lengths.
    length: u64,
    postings: u64,
    failures: u64,
    last_failure: Option<Box<Failure>>,
    /// Hashes that are not indexed, but may qualify when a field expires, and the time of that.
    skipped: BTreeMap<Bytes, UnixMs>,
}

pub(super) enum FieldIndex {
    /// All text fields share one dictionary.
    Text,
    Tags(Box<Dictionary>),
    Numbers(SortedList<NumberEntry>),
    Vectors(Box<Vectors>),
}

pub(crate) struct Index {
    pub(crate) definition: Arc<Definition>,
    records: Slab<Record>,
    parts: BTreeMap<u16, Part>,
    pub(super) text: Dictionary,
    pub(super) fields: Vec<FieldIndex>,
    field_expiries: BTreeSet<(UnixMs, DocumentId)>,
    field_expiry_of: BTreeMap<DocumentId, UnixMs>,
    skipped_expiries: BTreeSet<(UnixMs, Bytes)>,
    /// The documents of cleared parts, which have yet to be removed.
    cleared: Vec<DocumentId>,
    /// The sum of the documents' lengths.
    length: u64,
    seed: u64,
    /// Fields have been added since it was created.
    is_extended: bool,
    /// The memory of the records' data and of the parts, and that of the numbers, tags and vectors.
    record_bytes: usize,
    field_bytes: usize,
}

/// The bit of a text field in a [`Posting`].
#[inline]
pub(super) fn field_bit(ordinal: u32) -> u16 {
    1 << ordinal.min(u16::BITS - 1)
}

impl Index {
    /// `seed` must be unknown to clients, so that they cannot make keys or terms collide.
    pub(crate) fn new(definition: Arc<Definition>, seed: u64) -> Self {
        let mut index = Self {
            definition: definition.clone(),
            records: Slab::default(),
            parts: BTreeMap::new(),
            text: Dictionary::new(seed),
            fields: Vec::new(),
            field_expiries: BTreeSet::new(),
            field_expiry_of: BTreeMap::new(),
            skipped_expiries: BTreeSet::new(),
            cleared: Vec::new(),
            length: 0,
            seed,
            is_extended: false,
            record_bytes: 0,
            field_bytes: 0,
        };
        index.extend(definition);
        index
    }

    /// Adopts a definition that [extends](Definition::extends) the current one. Documents get the new fields when they
    /// are inserted again.
    pub(crate) fn extend(&mut self, definition: Arc<Definition>) {
        for field in &definition.fields[self.fields.len()..] {
            self.fields.push(match field.kind {
                Kind::Text { .. } => FieldIndex::Text,
                Kind::Tag { .. } => FieldIndex::Tags(Box::new(Dictionary::new(self.seed))),
                Kind::Numeric | Kind::Geo => FieldIndex::Numbers(SortedList::default()),
                Kind::Vector(spec) => FieldIndex::Vectors(Box::new(Vectors::new(spec, self.seed))),
            });
        }
        self.is_extended |= self.definition.revision != definition.revision;
        self.definition = definition;
    }

    pub(crate) fn is_extended(&self) -> bool {
        self.is_extended
    }

    pub(crate) fn bytes(&self) -> usize {
        self.document_bytes() + self.text.bytes() + self.field_bytes
    }

    fn document_bytes(&self) -> usize {
        let parts = self.parts.len() * 2 * size_of::<Part>();
        self.records.bytes() + self.record_bytes + parts + self.field_expiries.len() * EXPIRY_BYTES
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    #[inline]
    pub(super) fn record(&self, id: DocumentId) -> &Record {
        &self.records[id]
    }

    #[inline]
    pub(super) fn prefetch_record(&self, id: DocumentId) {
        self.records.prefetch(id);
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = DocumentId> {
        self.records.ids()
    }

    pub(crate) fn contains(&self, part: usize, key: &[u8]) -> bool {
        let is_wanted = |id: &DocumentId| self.records[*id].key() == key;
        let documents = self.parts.get(&(part as u16)).map(|part| &part.documents);
        documents.is_some_and(|documents| documents.find(xxh3_64_with_seed(key, self.seed), is_wanted).is_some())
    }

    /// Indexes a document that is not in the index, or records why that is not possible.
    pub(crate) fn insert(&mut self, part: usize, source: Source<'_>, stamp: Stamp) {
        let definition = self.definition.clone();
        let id = self.records.next_id();
        if !source.is_selected(&definition) {
            return self.skip(part, source.key, stamp);
        }
        let values = match source.values(&definition) {
            Ok(values) => values,
            Err(reason) => {
                self.skip(part, source.key, stamp);
                let part = self.parts.entry(part as u16).or_default();
                let key = Bytes::copy_from_slice(source.key);
                part.failures += 1;
                part.last_failure = Some(Box::new(Failure { time: stamp.time, key, reason }));
                return;
            }
        };
        let mut draft =
            Draft { id, data: Vec::with_capacity(256), uses: Vec::with_capacity(64), length: 0, postings: 0 };
        draft.data.extend_from_slice(source.key);
        for (position, values) in values {
            match values {
                Values::Numbers(numbers) => self.add_numbers(&mut draft, position, &numbers),
                Values::Vectors(vectors) => self.add_vectors(&mut draft, position, &vectors),
                Values::Strings(strings) => {
                    self.add_strings(&mut draft, position, &definition.fields[position], &strings)
                }
            }
        }
        let frequency_max = draft.post_uses(&mut self.text);
        self.record_bytes += draft.data.len().next_multiple_of(8);
        self.records.insert(Record {
            data: draft.data[..].into(),
            key_bytes: source.key.len() as u32,
            time: stamp.time,
            deadline: stamp.deadline,
            score: source.score(&definition) as f32,
            length: draft.length,
            frequency_max,
            part: part as u16,
        });
        let part = self.parts.entry(part as u16).or_default();
        let hash = |key: &[u8]| xxh3_64_with_seed(key, self.seed);
        self.record_bytes -= part.documents.allocation_size();
        part.documents.insert_unique(hash(source.key), id, |id| hash(self.records[*id].key()));
        self.record_bytes += part.documents.allocation_size();
        part.length += u64::from(draft.length);
        part.postings += draft.postings;
        self.length += u64::from(draft.length);
        if let Some(at) = stamp.field_expiry {
            self.field_expiries.insert((at, id));
            self.field_expiry_of.insert(id, at);
        }
    }

    fn skip(&mut self, part: usize, key: &[u8], stamp: Stamp) {
        let Some(at) = stamp.field_expiry else { return };
        let key = Bytes::copy_from_slice(key);
        self.record_bytes += key.len() + SKIPPED_BYTES;
        self.parts.entry(part as u16).or_default().skipped.insert(key.clone(), at);
        self.skipped_expiries.insert((at, key));
    }

    fn forget_skipped(&mut self, key: Bytes, at: UnixMs) {
        self.record_bytes -= key.len() + SKIPPED_BYTES;
        self.skipped_expiries.remove(&(at, key));
    }

    fn add_numbers(&mut self, draft: &mut Draft, position: usize, numbers: &[f64]) {
        let halves = Vec::from_iter(numbers.iter().map(|number| ordered(*number)));
        put_runs(&mut draft.data, position, halves.as_flattened());
        let FieldIndex::Numbers(list) = &mut self.fields[position] else { return };
        for entry in halves.into_iter().map(|[high, low]| [high, low, draft.id]) {
            let at = list.find(|other| other < entry);
            if list.get(at) != Some(entry) {
                list.insert(at, entry, &mut self.field_bytes);
                draft.postings += 1;
            }
        }
    }

    fn add_vectors(&mut self, draft: &mut Draft, position: usize, added: &[Vec<f64>]) {
        let FieldIndex::Vectors(vectors) = &mut self.fields[position] else { return };
        self.field_bytes -= vectors.bytes();
        let slots = Vec::from_iter(added.iter().map(|vector| vectors.insert(draft.id, vector)));
        self.field_bytes += vectors.bytes();
        put_runs(&mut draft.data, position, &slots);
    }

    fn add_strings(
        &mut self,
        draft: &mut Draft,
        position: usize,
        field: &Field,
        strings: &[std::borrow::Cow<'_, [u8]>],
    ) {
        let mut terms = Vec::with_capacity(32);
        match (field.kind, &mut self.fields[position]) {
            _ if field.has(Flag::NoIndex) || strings.is_empty() => put_runs(&mut draft.data, position, &[]),
            (Kind::Tag { separator }, FieldIndex::Tags(tags)) => {
                self.field_bytes -= tags.bytes();
                let mut add = |tag: &[u8]| {
                    if !tag.is_empty() || field.has(Flag::IndexEmpty) {
                        terms.push(if field.has(Flag::CaseSensitive) {
                            tags.intern(tag)
                        } else {
                            tags.intern(&lowercase(tag))
                        });
                    }
                };
                for text in strings {
                    for_each_tag(text, separator, &mut add);
                }
                terms.sort_unstable();
                terms.dedup();
                for term in &terms {
                    tags.add(*term, Posting { document: draft.id, frequency: 1, fields: 0 });
                }
                self.field_bytes += tags.bytes();
                draft.postings += terms.len() as u64;
                put_runs(&mut draft.data, position, &terms);
            }
            (Kind::Text { weight, ordinal }, _) => {
                let Definition { stop_words, language, .. } = &*self.definition;
                let bit = field_bit(ordinal);
                let [frequency, of_stem] = [weight, weight * STEM_WEIGHT].map(|weight| (weight as u16).max(1));
                for text in strings {
                    terms.clear();
                    if text.is_empty() && field.has(Flag::IndexEmpty) {
                        terms.push(self.text.intern(b""));
                    }
                    for_each_word(text, &mut |word| {
                        if !stop_words.contains(word) {
                            terms.push(self.text.intern(word));
                        }
                    });
                    for &term in &terms {
                        draft.uses.push(Draft::encode_use(term, frequency, bit));
                        if !field.has(Flag::NoStem)
                            && let Some(stem) = self.text.intern_stem(term, *language)
                        {
                            draft.uses.push(Draft::encode_use(stem, of_stem, bit));
                        }
                        draft.length = draft.length.saturating_add(frequency.into());
                    }
                    put_runs(&mut draft.data, position, &terms);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn remove(&mut self, part: usize, key: &[u8]) {
        let Some(Part { documents, skipped, .. }) = self.parts.get_mut(&(part as u16)) else { return };
        if let Some((key, at)) = skipped.remove_entry(key) {
            return self.forget_skipped(key, at);
        }
        let hash = |key: &[u8]| xxh3_64_with_seed(key, self.seed);
        let Ok(entry) = documents.find_entry(hash(key), |id| self.records[*id].key() == key) else { return };
        let (id, _) = entry.remove();
        if documents.len() < documents.capacity() / 8 {
            self.record_bytes -= documents.allocation_size();
            documents.shrink_to_fit(|id| hash(self.records[*id].key()));
            self.record_bytes += documents.allocation_size();
        }
        let (length, postings) = self.remove_record(id);
        self.parts.entry(part as u16).and_modify(|part| {
            part.length -= length;
            part.postings -= postings;
        });
    }

    /// Returns the document's length and the number of its postings.
    fn remove_record(&mut self, id: DocumentId) -> (u64, u64) {
        let record = self.records.remove(id);
        let mut words = Vec::with_capacity(64);
        let mut postings = 0;
        for run in record.runs() {
            match &mut self.fields[run.field] {
                FieldIndex::Text => {
                    for term in run.terms() {
                        words.extend([term].into_iter().chain(self.text.term(term).stem()));
                    }
                }
                FieldIndex::Tags(tags) => {
                    self.field_bytes -= tags.bytes();
                    for term in run.terms() {
                        postings += u64::from(tags.remove(term, id));
                    }
                    self.field_bytes += tags.bytes();
                }
                FieldIndex::Vectors(vectors) => {
                    self.field_bytes -= vectors.bytes();
                    for slot in run.terms() {
                        vectors.remove(slot, id);
                    }
                    self.field_bytes += vectors.bytes();
                }
                FieldIndex::Numbers(list) => {
                    for entry in run.numbers().map(ordered).map(|[high, low]| [high, low, id]) {
                        let at = list.find(|other| other < entry);
                        if list.get(at) == Some(entry) {
                            list.remove(at, &mut self.field_bytes);
                            postings += 1;
                        }
                    }
                }
            }
        }
        words.sort_unstable();
        words.dedup();
        self.text.prefetch(&words, id);
        for term in words {
            postings += u64::from(self.text.remove(term, id));
        }
        if let Some(at) = self.field_expiry_of.remove(&id) {
            self.field_expiries.remove(&(at, id));
        }
        self.record_bytes -= record.data.len().next_multiple_of(8);
        self.length -= u64::from(record.length);
        (record.length.into(), postings)
    }

    /// Starts to remove a part's documents. No query may run until [`Self::remove_cleared`] has finished that.
    pub(crate) fn clear(&mut self, part: usize) {
        if let Some(part) = self.parts.remove(&(part as u16)) {
            self.record_bytes -= part.documents.allocation_size();
            self.cleared.extend(part.documents);
            for (key, at) in part.skipped {
                self.forget_skipped(key, at);
            }
        }
    }

    pub(crate) fn has_cleared(&self) -> bool {
        !self.cleared.is_empty()
    }

    /// Removes one document of a cleared part, and returns the size of its record.
    pub(crate) fn remove_cleared(&mut self) -> Option<usize> {
        let id = self.cleared.pop()?;
        if self.cleared.is_empty() {
            self.cleared = Vec::new();
        }
        let bytes = self.records[id].data.len();
        self.remove_record(id);
        Some(bytes)
    }

    /// Frees some of a dropped index. Returns false if little is left.
    pub(crate) fn free_page(&mut self, linker: &Linker) -> bool {
        let free_field = |field: &mut FieldIndex| match field {
            FieldIndex::Tags(tags) => tags.free_page(),
            FieldIndex::Vectors(vectors) => vectors.free_page(linker),
            FieldIndex::Text | FieldIndex::Numbers(_) => false,
        };
        self.records.free_page() || self.text.free_page() || self.fields.iter_mut().any(free_field)
    }

    /// Hands the work on its graphs to the linker.
    pub(crate) fn maintain_graphs(&mut self, linker: &Linker) {
        for field in &mut self.fields {
            if let FieldIndex::Vectors(vectors) = field {
                vectors.maintain(linker);
            }
        }
    }

    /// The key of a hash that has lost a field since it was read.
    pub(crate) fn outdated_key(&self, now: UnixMs) -> Option<&[u8]> {
        let indexed = self.field_expiries.first().filter(|(at, _)| *at <= now).map(|(_, id)| self.records[*id].key());
        indexed.or_else(|| self.skipped_expiries.first().filter(|(at, _)| *at <= now).map(|(_, key)| &key[..]))
    }

    /// Returns true if `includes` accepts every part that has documents.
    pub(crate) fn is_covered_by(&self, includes: &dyn Fn(usize) -> bool) -> bool {
        self.parts.iter().all(|(number, part)| part.documents.is_empty() || includes((*number).into()))
    }

    /// The number of documents in some parts or in all, and the sum of their lengths.
    pub(super) fn totals(&self, includes: Option<&dyn Fn(usize) -> bool>) -> (u64, u64) {
        let Some(includes) = includes else { return (self.len() as u64, self.length) };
        let included = self.parts.iter().filter(|(number, _)| includes((**number).into()));
        included
            .fold((0, 0), |(documents, length), (_, it)| (documents + it.documents.len() as u64, length + it.length))
    }

    /// Describes the included parts. The terms, vectors and memory are those of all parts.
    pub(crate) fn status(&self, includes: &dyn Fn(usize) -> bool) -> Status {
        let mut status = Status {
            terms: self.text.len() as u64,
            bytes: self.bytes() as u64,
            document_bytes: self.document_bytes() as u64,
            ..Status::default()
        };
        for field in &self.fields {
            if let FieldIndex::Vectors(vectors) = field {
                status.vectors += vectors.len() as u64;
                status.waiting_vectors += vectors.waiting() as u64;
                status.vector_bytes += vectors.bytes() as u64;
            }
        }
        for (_, part) in self.parts.iter().filter(|(number, _)| includes((**number).into())) {
            status.documents += part.documents.len() as u64;
            status.length += part.length;
            status.postings += part.postings;
            status.failures += part.failures;
            if part.last_failure.as_deref() > status.last_failure.as_ref() {
                status.last_failure = part.last_failure.as_deref().cloned();
            }
        }
        status
    }
}

/// A document while it is being indexed.
struct Draft {
    id: DocumentId,
    data: Vec<u8>,
    /// For each occurrence of a word or stem: its term, its weight and the bit of its field.
    uses: Vec<u64>,
    length: u32,
    postings: u64,
}

impl Draft {
    fn encode_use(term: TermId, frequency: u16, field: u16) -> u64 {
        u64::from(term) << 32 | u64::from(frequency) << 16 | u64::from(field)
    }

    /// Adds one posting for each term. Returns the highest frequency.
    fn post_uses(&mut self, text: &mut Dictionary) -> u16 {
        let mut frequency_max = 0;
        self.uses.sort_unstable();
        text.prefetch(&Vec::from_iter(self.uses.iter().map(|one| (one >> 32) as TermId)), self.id);
        for uses in self.uses.chunk_by(|a, b| a >> 32 == b >> 32) {
            let mut posting = Posting { document: self.id, frequency: 0, fields: 0 };
            for &one in uses {
                posting.frequency = posting.frequency.saturating_add((one >> 16) as u16);
                posting.fields |= one as u16;
            }
            text.add((uses[0] >> 32) as TermId, posting);
            frequency_max = frequency_max.max(posting.frequency);
            self.postings += 1;
        }
        frequency_max
    }
}
