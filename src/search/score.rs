//! The scorers, with the formulas of Redis 8.

use super::args::{keyword, shown, unsupported};
use super::index::Record;
use crate::base::error::ErrorText;

/// BM25's saturation of the term frequency. Redis has it as a 32-bit float, which shows in the eighth digit of a score.
const K1: f64 = 1.2_f32 as f64;
/// The strength of BM25's length normalization.
const B: f64 = 0.75;
const B_OF_LEGACY_BM25: f64 = 0.5;
const TANH_FACTOR: f64 = 4.0;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Scorer {
    #[default]
    Bm25Standard,
    Bm25Tanh,
    Bm25,
    TfIdf,
    TfIdfByLength,
    /// The sum of the frequencies, but only the highest of a union.
    DisMax,
    DocumentScore,
}

impl Scorer {
    pub(super) fn parse(name: &[u8]) -> Result<Self, ErrorText> {
        Ok(match &*keyword(name) {
            "BM25STD" => Self::Bm25Standard,
            "BM25STD.TANH" => Self::Bm25Tanh,
            "BM25" => Self::Bm25,
            "TFIDF" => Self::TfIdf,
            "TFIDF.DOCNORM" => Self::TfIdfByLength,
            "DISMAX" => Self::DisMax,
            "DOCSCORE" => Self::DocumentScore,
            "BM25STD.NORM" | "HAMMING" => return Err(unsupported(&format!("the scorer {}", shown(name)))),
            _ => return Err(format!("No such scorer {}", shown(name)).into()),
        })
    }

    fn is_standard(self) -> bool {
        matches!(self, Self::Bm25Standard | Self::Bm25Tanh)
    }

    /// Returns true if the score falls with the distance between the words.
    pub(super) fn uses_distance(self) -> bool {
        matches!(self, Self::Bm25 | Self::TfIdf | Self::TfIdfByLength)
    }
}

/// A scorer with the statistics of an index.
#[derive(Clone, Copy)]
pub(super) struct Scoring {
    pub(super) scorer: Scorer,
    pub(super) documents: f64,
    pub(super) average_length: f64,
    /// `NOFREQS`: every term counts once.
    pub(super) ignores_frequencies: bool,
}

impl Scoring {
    /// The inverse document frequency of a term that this many documents have.
    pub(super) fn idf(&self, documents: u64) -> f64 {
        let doc_count = self.documents;
        let doc_freq = documents as f64;
        if self.scorer.is_standard() {
            (1.0 + (doc_count.max(doc_freq) - doc_freq + 0.5) / (doc_freq + 0.5)).ln()
        } else {
            (1.0 + (doc_count + 1.0) / doc_freq.max(1.0)).log2().floor()
        }
    }

    /// One term's contribution to a document's score.
    #[inline]
    pub(super) fn term(&self, idf: f64, frequency: u16, record: &Record) -> f64 {
        let tf = if self.ignores_frequencies { 1.0 } else { f64::from(frequency) };

        match self.scorer {
            Scorer::Bm25Standard | Scorer::Bm25Tanh => {
                // An index without text has no lengths.
                let relative_length =
                    if self.average_length > 0.0 { f64::from(record.length) / self.average_length } else { 1.0 };
                let norm = K1 * (1.0 - B + B * relative_length);
                idf * tf * (K1 + 1.0) / (tf + norm)
            }
            Scorer::Bm25 => {
                let norm = K1 * (1.0 - B_OF_LEGACY_BM25 + B_OF_LEGACY_BM25 * self.average_length);
                idf * tf / (tf + norm)
            }
            Scorer::TfIdf | Scorer::TfIdfByLength => idf * tf,
            Scorer::DisMax | Scorer::DocumentScore => tf,
        }
    }

    /// The contribution of a numeric or geographic match.
    pub(super) fn number(&self, record: &Record) -> f64 {
        if self.scorer.is_standard() { 0.0 } else { self.term(1.0, 1, record) }
    }

    /// Combines the scores of two alternatives.
    #[inline]
    pub(super) fn either(&self, a: f64, b: f64) -> f64 {
        if self.scorer == Scorer::DisMax { a.max(b) } else { a + b }
    }

    /// A document's score, given the sum over its terms and the distance between them.
    #[inline]
    pub(super) fn total(&self, sum: f64, distance: f64, record: &Record) -> f64 {
        let document_score = f64::from(record.score);
        let normalized = |norm: f64| if norm > 0.0 { document_score * sum / norm / distance } else { 0.0 };

        match self.scorer {
            Scorer::Bm25Standard => document_score * sum,
            Scorer::Bm25Tanh => (document_score * sum / TANH_FACTOR).tanh(),
            Scorer::Bm25 => normalized(1.0),
            Scorer::TfIdf => normalized(record.frequency_max.into()),
            Scorer::TfIdfByLength => normalized(record.length.into()),
            Scorer::DisMax => sum,
            Scorer::DocumentScore => document_score,
        }
    }
}
