//! Requests that read or extend a key's history.

use serde::{Deserialize, Serialize};

use super::{Chain, Data, Hash, Hex, Operation, PublicKey, Transaction};

/// The most entries on one page.
pub const PAGE_ENTRIES_MAX: usize = 1_000;
pub(crate) const NO_HISTORY: &str = "NOHISTORY the key is not in a keyspace with history";
pub(crate) const UNSIGNED: &str = "SIGNATURE this keyspace accepts only signed writes, nothing was done";

/// A request about one key. Append only.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Returns a page, as a [`Chain`].
    List {
        /// The height that precedes the page.
        after: u64,
        /// The most entries to return.
        limit: usize,
        /// Whether entries include their values.
        values: bool,
    },
    /// Returns the string at a height, as [`Data`].
    Read(u64),
    /// Returns the new head, as a [`super::Position`].
    Write(Box<Write>),
}

/// A write or delete that is conditional on the head.
#[derive(Debug, Serialize, Deserialize)]
pub struct Write {
    /// The hash that the head must have.
    pub head: Hash,
    /// `None` deletes the key.
    pub value: Option<Data>,
    /// The time to live, or 0 for none.
    pub ttl_ms: u64,
    /// The signer and the signature.
    pub signed: Option<(PublicKey, Hex<64>)>,
}

impl Write {
    /// The transaction that this write would add to `chain`.
    pub fn draft(&self, chain: &Chain) -> Transaction {
        let (signer, signature) = self.signed.unzip();
        let draft = match &self.value {
            Some(value) => chain.draft(Operation::Set, value.clone(), self.ttl_ms),
            None => chain.draft(Operation::Delete, Data::default(), 0),
        };
        Transaction { signer, signature, ..draft }
    }
}
