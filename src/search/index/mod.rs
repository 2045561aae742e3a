//! One store's index for one definition. A change takes effect at once and leaves no garbage.
//!
//! Documents are grouped by partition, because a query may ask for only some partitions.

#[cfg(any(test, feature = "sim"))]
mod contents;
mod dictionary;
mod record;
mod sorted_list;

use std::borrow::Cow;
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

/// A number of documents, and the sum of their lengths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) documents: u64,
    pub(super) length: u64,
}

#[derive(Default)]
struct Partition {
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
    partitions: BTreeMap<u16, Partition>,
    pub(super) text: Dictionary,
    pub(super) fields: Vec<FieldIndex>,
    field_expiries: BTreeSet<(UnixMs, DocumentId)>,
    field_expiry_of: BTreeMap<DocumentId, UnixMs>,
    skipped_expiries: BTreeSet<(UnixMs, Bytes)>,
    /// The documents of cleared partitions, which have yet to be removed.
    cleared: Vec<DocumentId>,
    /// The sum of the documents' lengths.
    length: u64,
    seed: u64,
    /// Fields have been added since it was created.
    is_extended: bool,
    /// The memory of the records' data and of the partitions, and that of the numbers, tags and vectors.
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
            partitions: BTreeMap::new(),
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
        let partitions = self.partitions.len() * 2 * size_of::<Partition>();
        self.records.bytes() + self.record_bytes + partitions + self.field_expiries.len() * EXPIRY_BYTES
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

    pub(crate) fn contains(&self, partition: usize, key: &[u8]) -> bool {
        let is_wanted = |id: &DocumentId| self.records[*id].key() == key;
        let documents = self.partitions.get(&(partition as u16)).map(|partition| &partition.documents);
        documents.is_some_and(|documents| documents.find(xxh3_64_with_seed(key, self.seed), is_wanted).is_some())
    }

    /// Indexes a document that is not in the index, or records why that is not possible.
    pub(crate) fn insert(&mut self, partition: usize, source: Source<'_>, stamp: Stamp) {
        let definition = self.definition.clone();
        if !source.is_selected(&definition) {
            self.skip(partition, source.key, stamp);
            return;
        }

        let values = match source.values(&definition) {
            Ok(values) => values,
            Err(reason) => {
                self.skip(partition, source.key, stamp);
                let key = Bytes::copy_from_slice(source.key);
                self.record_failure(partition, Failure { time: stamp.time, key, reason });
                return;
            }
        };

        let id = self.records.next_id();
        let mut draft =
            Draft { id, data: Vec::with_capacity(256), occurrences: Vec::with_capacity(64), length: 0, postings: 0 };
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
        let frequency_max = draft.add_postings(&mut self.text);

        self.record_bytes += draft.data.len().next_multiple_of(8);
        self.records.insert(Record {
            data: draft.data[..].into(),
            key_bytes: source.key.len() as u32,
            time: stamp.time,
            deadline: stamp.deadline,
            score: source.score(&definition) as f32,
            length: draft.length,
            frequency_max,
            partition: partition as u16,
        });
        self.add_to_partition(partition, source.key, &draft);

        if let Some(expires_at) = stamp.field_expiry {
            self.field_expiries.insert((expires_at, id));
            self.field_expiry_of.insert(id, expires_at);
        }
    }

    fn add_to_partition(&mut self, partition: usize, key: &[u8], draft: &Draft) {
        let partition = self.partitions.entry(partition as u16).or_default();
        let hash = |key: &[u8]| xxh3_64_with_seed(key, self.seed);
        self.record_bytes -= partition.documents.allocation_size();
        partition.documents.insert_unique(hash(key), draft.id, |id| hash(self.records[*id].key()));
        self.record_bytes += partition.documents.allocation_size();

        partition.length += u64::from(draft.length);
        partition.postings += draft.postings;
        self.length += u64::from(draft.length);
    }

    fn record_failure(&mut self, partition: usize, failure: Failure) {
        let partition = self.partitions.entry(partition as u16).or_default();
        partition.failures += 1;
        partition.last_failure = Some(Box::new(failure));
    }

    /// Remembers a hash that is not indexed, if the expiry of a field may change that.
    fn skip(&mut self, partition: usize, key: &[u8], stamp: Stamp) {
        let Some(expires_at) = stamp.field_expiry else { return };
        let key = Bytes::copy_from_slice(key);
        self.record_bytes += key.len() + SKIPPED_BYTES;
        self.partitions.entry(partition as u16).or_default().skipped.insert(key.clone(), expires_at);
        self.skipped_expiries.insert((expires_at, key));
    }

    fn forget_skipped(&mut self, key: Bytes, expires_at: UnixMs) {
        self.record_bytes -= key.len() + SKIPPED_BYTES;
        self.skipped_expiries.remove(&(expires_at, key));
    }

    fn add_numbers(&mut self, draft: &mut Draft, position: usize, numbers: &[f64]) {
        let halves = Vec::from_iter(numbers.iter().map(|number| ordered(*number)));
        put_runs(&mut draft.data, position, halves.as_flattened());

        let FieldIndex::Numbers(list) = &mut self.fields[position] else { return };
        for [high, low] in halves {
            let entry = [high, low, draft.id];
            let place = list.find(|other| other < entry);
            if list.get(place) != Some(entry) {
                list.insert(place, entry, &mut self.field_bytes);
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

    fn add_strings(&mut self, draft: &mut Draft, position: usize, field: &Field, strings: &[Cow<'_, [u8]>]) {
        if field.has(Flag::NoIndex) || strings.is_empty() {
            put_runs(&mut draft.data, position, &[]);
            return;
        }

        match field.kind {
            Kind::Tag { .. } => self.add_tags(draft, position, field, strings),
            Kind::Text { .. } => self.add_texts(draft, position, field, strings),
            Kind::Numeric | Kind::Geo | Kind::Vector(_) => {}
        }
    }

    fn add_tags(&mut self, draft: &mut Draft, position: usize, field: &Field, strings: &[Cow<'_, [u8]>]) {
        let Kind::Tag { separator } = field.kind else { return };
        let FieldIndex::Tags(tags) = &mut self.fields[position] else { return };
        self.field_bytes -= tags.bytes();

        let mut terms = Vec::with_capacity(32);
        let mut add_tag = |tag: &[u8]| {
            if tag.is_empty() && !field.has(Flag::IndexEmpty) {
                return;
            }
            let term = if field.has(Flag::CaseSensitive) { tags.intern(tag) } else { tags.intern(&lowercase(tag)) };
            terms.push(term);
        };
        for text in strings {
            for_each_tag(text, separator, &mut add_tag);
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

    /// Only collects the occurrences of words. A posting covers all text fields, so it is added after the last.
    fn add_texts(&mut self, draft: &mut Draft, position: usize, field: &Field, strings: &[Cow<'_, [u8]>]) {
        let Kind::Text { weight, ordinal } = field.kind else { return };
        let Definition { stop_words, language, .. } = &*self.definition;
        let bit = field_bit(ordinal);
        let word_frequency = (weight as u16).max(1);
        let stem_frequency = ((weight * STEM_WEIGHT) as u16).max(1);

        let mut terms = Vec::with_capacity(32);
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
                draft.occurrences.push(Draft::pack_occurrence(term, word_frequency, bit));
                if !field.has(Flag::NoStem)
                    && let Some(stem) = self.text.intern_stem(term, *language)
                {
                    draft.occurrences.push(Draft::pack_occurrence(stem, stem_frequency, bit));
                }
                draft.length = draft.length.saturating_add(word_frequency.into());
            }
            put_runs(&mut draft.data, position, &terms);
        }
    }

    pub(crate) fn remove(&mut self, partition: usize, key: &[u8]) {
        let Some(Partition { documents, skipped, .. }) = self.partitions.get_mut(&(partition as u16)) else { return };
        if let Some((key, expires_at)) = skipped.remove_entry(key) {
            self.forget_skipped(key, expires_at);
            return;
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
        if let Some(partition) = self.partitions.get_mut(&(partition as u16)) {
            partition.length -= length;
            partition.postings -= postings;
        }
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
                        words.push(term);
                        if let Some(stem) = self.text.term(term).stem() {
                            words.push(stem);
                        }
                    }
                }
                FieldIndex::Tags(tags) => {
                    self.field_bytes -= tags.bytes();
                    for term in run.terms() {
                        if tags.remove(term, id) {
                            postings += 1;
                        }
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
                    for [high, low] in run.numbers().map(ordered) {
                        let entry = [high, low, id];
                        let place = list.find(|other| other < entry);
                        if list.get(place) == Some(entry) {
                            list.remove(place, &mut self.field_bytes);
                            postings += 1;
                        }
                    }
                }
            }
        }

        // A word has one posting, however often and in however many text fields it occurs.
        words.sort_unstable();
        words.dedup();
        self.text.prefetch(&words, id);
        for term in words {
            if self.text.remove(term, id) {
                postings += 1;
            }
        }

        if let Some(expires_at) = self.field_expiry_of.remove(&id) {
            self.field_expiries.remove(&(expires_at, id));
        }
        self.record_bytes -= record.data.len().next_multiple_of(8);
        self.length -= u64::from(record.length);
        (record.length.into(), postings)
    }

    /// Starts to remove a partition's documents. No query may run until [`Self::remove_cleared`] has finished that.
    pub(crate) fn clear(&mut self, partition: usize) {
        if let Some(partition) = self.partitions.remove(&(partition as u16)) {
            self.record_bytes -= partition.documents.allocation_size();
            self.cleared.extend(partition.documents);
            for (key, expires_at) in partition.skipped {
                self.forget_skipped(key, expires_at);
            }
        }
    }

    pub(crate) fn has_cleared(&self) -> bool {
        !self.cleared.is_empty()
    }

    /// Removes one document of a cleared partition, and returns the size of its record.
    pub(crate) fn remove_cleared(&mut self) -> Option<usize> {
        let id = self.cleared.pop()?;
        if self.cleared.is_empty() {
            // Frees the list's memory.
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

        // Stops at the first structure that has a page to free.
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
        if let Some((expires_at, id)) = self.field_expiries.first()
            && *expires_at <= now
        {
            return Some(self.records[*id].key());
        }

        let (expires_at, key) = self.skipped_expiries.first()?;
        (*expires_at <= now).then_some(&key[..])
    }

    /// Returns true if `includes` accepts every partition that has documents.
    pub(crate) fn is_covered_by(&self, includes: &dyn Fn(usize) -> bool) -> bool {
        self.partitions.iter().all(|(number, partition)| partition.documents.is_empty() || includes((*number).into()))
    }

    /// The number of documents in some partitions or in all, and the sum of their lengths.
    pub(super) fn totals(&self, includes: Option<&dyn Fn(usize) -> bool>) -> Totals {
        let Some(includes) = includes else { return Totals { documents: self.len() as u64, length: self.length } };

        let mut totals = Totals::default();
        for (&number, partition) in &self.partitions {
            if includes(number.into()) {
                totals.documents += partition.documents.len() as u64;
                totals.length += partition.length;
            }
        }
        totals
    }

    /// Describes the included partitions. The terms, vectors and memory are those of all partitions.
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

        for (&number, partition) in &self.partitions {
            if !includes(number.into()) {
                continue;
            }

            status.documents += partition.documents.len() as u64;
            status.length += partition.length;
            status.postings += partition.postings;
            status.failures += partition.failures;
            if partition.last_failure.as_deref() > status.last_failure.as_ref() {
                status.last_failure = partition.last_failure.as_deref().cloned();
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
    occurrences: Vec<u64>,
    length: u32,
    postings: u64,
}

impl Draft {
    /// The term is in the highest bits, so that sorting the integers groups the occurrences by term.
    fn pack_occurrence(term: TermId, frequency: u16, field: u16) -> u64 {
        u64::from(term) << 32 | u64::from(frequency) << 16 | u64::from(field)
    }

    /// Adds one posting for each term. Returns the highest frequency.
    fn add_postings(&mut self, text: &mut Dictionary) -> u16 {
        let term_of = |occurrence: &u64| (occurrence >> 32) as TermId;
        self.occurrences.sort_unstable();
        text.prefetch(&Vec::from_iter(self.occurrences.iter().map(term_of)), self.id);

        let mut frequency_max = 0;
        for occurrences in self.occurrences.chunk_by(|a, b| term_of(a) == term_of(b)) {
            let mut posting = Posting { document: self.id, frequency: 0, fields: 0 };
            for &occurrence in occurrences {
                let frequency = (occurrence >> 16) as u16;
                let field_bit = occurrence as u16;
                posting.frequency = posting.frequency.saturating_add(frequency);
                posting.fields |= field_bit;
            }

            text.add(term_of(&occurrences[0]), posting);
            frequency_max = frequency_max.max(posting.frequency);
            self.postings += 1;
        }
        frequency_max
    }
}
