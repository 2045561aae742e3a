//! The terms of all text fields, or of one tag field, each with the documents that have it.

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::sorted_list::{Position, SortedList};
use crate::base::prefetch::prefetch_all;
use crate::search::slab::{Slab, widened};
use crate::search::text::{Language, stem_term};

pub(in crate::search) type TermId = u32;
pub(in crate::search) type DocumentId = u32;

/// Shorter words are not stemmed.
const STEMMED_BYTES_MIN: usize = 4;

/// One document's use of a term.
#[derive(Clone, Copy)]
pub(in crate::search) struct Posting {
    pub(in crate::search) document: DocumentId,
    /// Each occurrence counts by the weight of its field.
    pub(in crate::search) frequency: u16,
    /// A bit for each text field. The highest stands for all later fields.
    pub(in crate::search) fields: u16,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stem {
    Unknown,
    Same,
    Term(TermId),
}

pub(in crate::search) struct Term {
    pub(in crate::search) text: Box<[u8]>,
    /// By document.
    pub(in crate::search) postings: SortedList<Posting>,
    pub(in crate::search) documents: u32,
    /// The number of terms whose stem this is.
    forms: u32,
    stem: Stem,
}

impl Term {
    pub(in crate::search) fn stem(&self) -> Option<TermId> {
        if let Stem::Term(id) = self.stem { Some(id) } else { None }
    }
}

#[derive(Default)]
pub(in crate::search) struct Dictionary {
    terms: Slab<Term>,
    /// Each entry has its hash, so that growing the table reads no term.
    by_hash: HashTable<(u32, TermId)>,
    in_order: SortedList<TermId>,
    seed: u64,
    /// The memory of the texts and lists.
    bytes: usize,
}

impl Dictionary {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.terms.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.terms.bytes() + self.by_hash.allocation_size()
    }

    #[inline]
    pub(in crate::search) fn term(&self, id: TermId) -> &Term {
        &self.terms[id]
    }

    fn hash(&self, text: &[u8]) -> u32 {
        xxh3_64_with_seed(text, self.seed) as u32
    }

    pub(in crate::search) fn find(&self, text: &[u8]) -> Option<TermId> {
        let hash = self.hash(text);
        let is_equal = |&(other_hash, id): &(u32, TermId)| other_hash == hash && *self.terms[id].text == *text;
        self.by_hash.find(widened(hash), is_equal).map(|(_, id)| *id)
    }

    fn position(&self, text: &[u8]) -> Position {
        self.in_order.find(|id| *self.terms[id].text < *text)
    }

    /// In the order of their texts.
    pub(in crate::search) fn with_prefix(&self, prefix: &[u8]) -> impl Iterator<Item = TermId> {
        let ids = self.in_order.slices_from(self.position(prefix)).flatten().copied();
        ids.take_while(move |id| self.terms[*id].text.starts_with(prefix))
    }

    /// Finds or adds a term. A new one must then get a posting.
    pub(super) fn intern(&mut self, text: &[u8]) -> TermId {
        if let Some(id) = self.find(text) {
            return id;
        }

        let position = self.position(text);
        let hash = self.hash(text);
        let postings = SortedList::default();
        let id = self.terms.insert(Term { text: text.into(), postings, documents: 0, forms: 0, stem: Stem::Unknown });

        self.by_hash.insert_unique(widened(hash), (hash, id), |(hash, _)| widened(*hash));
        self.in_order.insert(position, id, &mut self.bytes);
        self.bytes += text.len().next_multiple_of(8);
        id
    }

    /// Finds or adds the term for a word's stem, if that differs from the word.
    pub(super) fn intern_stem(&mut self, word: TermId, language: Language) -> Option<TermId> {
        if self.terms[word].stem == Stem::Unknown {
            self.terms[word].stem = self.compute_stem(word, language);
        }
        self.terms[word].stem()
    }

    /// Runs the stemmer, and counts the word as a form of its stem.
    fn compute_stem(&mut self, word: TermId, language: Language) -> Stem {
        let text = &self.terms[word].text;
        if text.len() < STEMMED_BYTES_MIN {
            return Stem::Same;
        }

        let stem = language.stem(text);
        if *stem == **text {
            return Stem::Same;
        }

        let marked = stem_term(&stem);
        let id = self.intern(&marked);
        self.terms[id].forms += 1;
        Stem::Term(id)
    }

    /// Prepares to add or remove a document's postings. The terms then wait for memory together, and not in turn.
    pub(super) fn prefetch(&self, ids: &[TermId], document: DocumentId) {
        // Each pass reads the memory that the pass before it has prefetched.
        for id in ids {
            prefetch_all(&self.terms[*id]);
        }
        for id in ids {
            self.terms[*id].postings.prefetch_chunks();
        }
        for id in ids {
            self.terms[*id].postings.prefetch_entries(|other| other.document < document);
        }
    }

    pub(super) fn add(&mut self, id: TermId, posting: Posting) {
        let term = &mut self.terms[id];
        let position = term.postings.find(|other| other.document < posting.document);
        term.postings.insert(position, posting, &mut self.bytes);
        term.documents += 1;
    }

    /// Removes the document's posting, if the term has one, and then the term if nothing else needs it.
    pub(super) fn remove(&mut self, id: TermId, document: DocumentId) -> bool {
        // The removal of its last form may have freed a stem.
        let Some(term) = self.terms.get(id) else { return false };
        let position = term.postings.find(|other| other.document < document);
        let is_found = term.postings.get(position).is_some_and(|posting| posting.document == document);

        if is_found {
            self.terms[id].postings.remove(position, &mut self.bytes);
            self.terms[id].documents -= 1;
            self.release(id);
        }
        is_found
    }

    /// Frees a term if no document has it and it is the stem of no other.
    fn release(&mut self, id: TermId) {
        let term = &self.terms[id];
        if term.documents > 0 || term.forms > 0 {
            return;
        }

        let position = self.position(&term.text);
        let hash = self.hash(&term.text);
        self.in_order.remove(position, &mut self.bytes);
        if let Ok(entry) = self.by_hash.find_entry(widened(hash), |(_, other)| *other == id) {
            entry.remove();
        }
        if self.by_hash.len() <= self.by_hash.capacity() / 8 {
            self.by_hash.shrink_to_fit(|(hash, _)| widened(*hash));
        }

        let term = self.terms.remove(id);
        self.bytes -= term.text.len().next_multiple_of(8);
        if let Some(stem) = term.stem() {
            self.terms[stem].forms -= 1;
            self.release(stem);
        }
    }

    /// See [`Slab::free_page`].
    pub(super) fn free_page(&mut self) -> bool {
        self.terms.free_page()
    }
}
