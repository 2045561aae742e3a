//! The hash-chained transactions of a key. `docs/reference/HISTORY.md` specifies their encoding.

mod fields;
mod request;
mod verify;

use ring::signature::{ED25519, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

pub use self::fields::{Data, Hash, Hex, PublicKey};
pub(crate) use self::request::{NO_HISTORY, UNSIGNED};
pub use self::request::{PAGE_ENTRIES_MAX, Request, Write};
pub use self::verify::BrokenChain;

const DOMAIN: &[u8] = b"trellis-history-1";

/// What a transaction did. Append only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Operation {
    /// Wrote a string or changed its expiry time.
    Set,
    /// Deleted the key.
    Delete,
    /// The key expired.
    Expire,
    /// Wrote a whole collection.
    Store,
    /// Changed the elements of a collection.
    Edit,
    /// Changed the expiry time of a collection.
    Ttl,
}

impl Operation {
    /// The name that is hashed and displayed.
    pub fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Delete => "delete",
            Self::Expire => "expire",
            Self::Store => "store",
            Self::Edit => "edit",
            Self::Ttl => "ttl",
        }
    }
}

/// A place in a chain. The default precedes the first transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The number of transactions up to here.
    pub height: u64,
    /// The hash of the last of them.
    pub hash: Hash,
}

/// One change of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Transaction {
    /// Starts at 1.
    pub height: u64,
    /// Covers the chain's key and all other fields.
    pub hash: Hash,
    /// The hash of the previous transaction.
    pub prev_hash: Hash,
    /// Unix milliseconds, by the leader's clock.
    pub time_ms: u64,
    /// The ID of the keyspace at that time. A restored chain has several.
    pub keyspace_id: Hex<8>,
    /// The type of change.
    pub operation: Operation,
    /// The time to live from `time_ms`, or 0 for none.
    pub ttl_ms: u64,
    /// The SHA-256 of the value.
    pub value_hash: Hash,
    /// The key that made the signature.
    pub signer: Option<PublicKey>,
    /// The Ed25519 signature of [`Chain::statement`].
    pub signature: Option<Hex<64>>,
    /// Absent unless values were requested.
    pub value: Option<Data>,
}

impl Transaction {
    pub(crate) fn position(&self) -> Position {
        Position { height: self.height, hash: self.hash }
    }

    pub(crate) fn expires_at(&self) -> Option<u64> {
        (self.ttl_ms > 0).then(|| self.time_ms.saturating_add(self.ttl_ms))
    }
}

/// The history of a key, or one page of it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Chain {
    /// The name of the keyspace in which the chain began.
    pub keyspace: String,
    /// The ID that the next transaction will have.
    pub keyspace_id: Hex<8>,
    /// The key's database.
    pub db: u8,
    /// The key, without a database prefix.
    pub key: Data,
    /// The last transaction that retention has removed.
    pub checkpoint: Position,
    /// The latest transaction.
    pub head: Position,
    /// Oldest first.
    pub entries: Vec<Transaction>,
    /// The height of the last entry, if more follow.
    pub cursor: Option<String>,
}

impl Chain {
    /// The transaction that would follow the head, still without its time, signature and hash.
    pub fn draft(&self, operation: Operation, value: Data, ttl_ms: u64) -> Transaction {
        Transaction {
            height: self.head.height + 1,
            hash: Hash::default(),
            prev_hash: self.head.hash,
            time_ms: 0,
            keyspace_id: self.keyspace_id,
            operation,
            ttl_ms,
            value_hash: Hash::of(&value.0),
            signer: None,
            signature: None,
            value: Some(value),
        }
    }

    /// The bytes that a writer signs.
    pub fn statement(&self, entry: &Transaction) -> Vec<u8> {
        let mut out = DOMAIN.to_vec();
        for text in [self.keyspace.as_bytes(), &self.key.0[..], entry.operation.name().as_bytes()] {
            out.extend((text.len() as u64).to_be_bytes());
            out.extend(text);
        }
        out.extend([self.db.into(), entry.height, entry.ttl_ms].into_iter().flat_map(u64::to_be_bytes));
        out.extend(entry.keyspace_id.0);
        out.extend(entry.prev_hash.0);
        out.extend(entry.value_hash.0);
        out
    }

    pub(crate) fn hash(&self, entry: &Transaction) -> Hash {
        let mut bytes = self.statement(entry);
        bytes.extend(entry.time_ms.to_be_bytes());
        bytes.extend(entry.signer.iter().flat_map(|signer| signer.0));
        bytes.extend(entry.signature.iter().flat_map(|signature| signature.0));
        Hash::of(&bytes)
    }

    pub(crate) fn has_valid_signature(&self, entry: &Transaction) -> bool {
        entry.signer.zip(entry.signature).is_some_and(|(signer, signature)| {
            UnparsedPublicKey::new(&ED25519, signer.0).verify(&self.statement(entry), &signature.0).is_ok()
        })
    }
}
