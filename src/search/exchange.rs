//! What the node that serves a query asks each store, and what the store replies. These are wire formats, so variants
//! may only be appended.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::aggregate::Partial;
use super::datum::{Datum, Fields};

/// Constant writes keep fewer vectors waiting, and must not make an index look incomplete.
const BACKLOG_MIN: u64 = 1_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    /// The [`Definition::revision`](super::Definition::revision) of the index.
    pub(crate) revision: u64,
    pub(crate) task: Task,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Verb {
    Search,
    Aggregate,
}

/// The arguments start with the query.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Answered with a [`Status`].
    Describe,
    /// Answered with a [`Corpus`].
    Count(Verb, Vec<Bytes>),
    Run(Verb, Vec<Bytes>, Spread),
}

/// How the documents of an index are spread over stores.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Spread {
    OneStore,
    /// With the sum of their corpora, scores do not depend on where a document is stored.
    Stores(Option<Corpus>),
}

impl Spread {
    pub(super) fn corpus(&self) -> Option<&Corpus> {
        if let Self::Stores(corpus) = self { corpus.as_ref() } else { None }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// An error line.
    Failed(Bytes),
    /// The store lacks this revision, or has not finished indexing.
    NotReady(Status),
    Status(Status),
    Corpus(Corpus),
    /// The number of matches, and the best ones in order, except for the first `skipped`.
    Hits {
        total: u64,
        skipped: usize,
        hits: Vec<Hit>,
    },
    Rows(Partial),
}

/// The statistics that scores depend on.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Corpus {
    pub(super) documents: u64,
    /// The sum of their lengths.
    pub(super) length: u64,
    /// The number of documents with each term of the query. A term of a tag field has that field's position.
    pub(super) terms: BTreeMap<(Option<usize>, Bytes), u64>,
}

impl Corpus {
    pub(crate) fn add(&mut self, other: Self) {
        self.documents += other.documents;
        self.length += other.length;
        for (term, documents) in other.terms {
            *self.terms.entry(term).or_default() += documents;
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hit {
    pub(super) key: Bytes,
    pub(super) rank: Rank,
    pub(super) fields: Fields,
}

/// What orders a result, apart from its key.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Rank {
    pub(super) sort_key: Datum,
    pub(super) score: f64,
    pub(super) time: u64,
    /// One for each vector clause.
    pub(super) distances: Vec<Datum>,
}

/// Why a document is not in an index. Failures sort by their time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(super) time: u64,
    pub(crate) key: Bytes,
    pub(crate) reason: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) documents: u64,
    pub(super) length: u64,
    pub(super) terms: u64,
    pub(super) postings: u64,
    /// All memory, and the part that is not for terms or numbers.
    pub(crate) bytes: u64,
    pub(super) document_bytes: u64,
    pub(super) vector_bytes: u64,
    /// All vectors, and those that are not in their graph yet.
    pub(super) vectors: u64,
    pub(super) waiting_vectors: u64,
    pub(crate) failures: u64,
    pub(crate) last_failure: Option<Failure>,
    /// While existing keys are being indexed, the share of them that is done.
    pub(crate) progress: Option<f64>,
    /// Indexing waits until the node has memory for it.
    pub(crate) lacks_memory: bool,
}

impl Status {
    /// That of a store which has yet to learn of the index.
    pub(crate) fn unstarted() -> Self {
        Self { progress: Some(0.0), ..Self::default() }
    }

    /// The share that is indexed, unless that is all. Graphs count if they are far behind, although queries work.
    pub(crate) fn share_done(&self) -> Option<f64> {
        if self.waiting_vectors <= BACKLOG_MIN {
            return self.progress;
        }

        let linked_share = 1.0 - self.waiting_vectors as f64 / self.vectors as f64;
        Some(self.progress.unwrap_or(1.0) * linked_share)
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.documents += other.documents;
        self.length += other.length;
        // Stores have mostly the same terms.
        self.terms = self.terms.max(other.terms);
        self.postings += other.postings;

        self.bytes += other.bytes;
        self.document_bytes += other.document_bytes;
        self.vector_bytes += other.vector_bytes;
        self.vectors += other.vectors;
        self.waiting_vectors += other.waiting_vectors;

        self.failures += other.failures;
        self.last_failure = self.last_failure.take().max(other.last_failure);
        self.progress = self.progress.into_iter().chain(other.progress).reduce(f64::min);
        self.lacks_memory |= other.lacks_memory;
    }
}
