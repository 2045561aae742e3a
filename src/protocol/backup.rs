//! The requests with which `trellis-cli` saves and restores routes, jobs, hooks, strong data and the catalog. They
//! travel in `Ask::Admin`, and have no HTTP equivalent because routes hold secrets.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::native::{PeerRequest, decode_payload, encode_payload};
use super::{base64, catalog};
use crate::base::slot::Slot;
use crate::base::system_key::{self, Kind};

/// A system key and its encoded record. Each hook is a record of its own, named by its ID.
pub type Record = (Bytes, Bytes);

/// The records of one type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Section {
    /// Routes, with their secrets.
    Routes,
    /// Jobs and hook events.
    Jobs,
    /// Write hooks.
    Hooks,
    /// The definitions of keyspaces, in JSON.
    Keyspaces,
    /// The entries of keyspaces with history, for [`ShardTask::Write`].
    Shards,
    /// The hashes of blobs, in hexadecimal.
    Blobs,
}

impl Section {
    /// The section of a key, or `None` for a user's key.
    pub fn of(key: &[u8]) -> Option<Self> {
        let sections = [
            (Kind::Route, Self::Routes),
            (Kind::Job, Self::Jobs),
            (Kind::Hooks, Self::Hooks),
            (Kind::Keyspace, Self::Keyspaces),
            (Kind::Shard, Self::Shards),
            (Kind::BlobFile, Self::Blobs),
        ];
        sections.into_iter().find_map(|(kind, section)| system_key::name(kind, key).map(|_| section))
    }
}

/// A request that is safe to repeat. Variants are encoded by position, so only append.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Reads the [`Page`] after a cursor, or the first.
    Read(Section, Option<Bytes>),
    /// Stores records. The reply has the number that were `stored`.
    Write {
        /// The records.
        records: Vec<Record>,
        /// Overwrites existing records.
        replace: bool,
    },
    /// Runs a task on one shard of a strong keyspace.
    Shard(Shard, ShardTask),
}

/// A record in [`Section::Blobs`].
pub fn blob_record(hash: super::history::Hash) -> Record {
    (system_key::new(Kind::BlobFile, Slot(0), &hash.0), hash.to_string().into())
}

/// The key of a record in [`Section::Keyspaces`].
pub fn keyspace_key(name: &str) -> Bytes {
    system_key::new(Kind::Keyspace, Slot(0), name.as_bytes())
}

/// One shard of a strong keyspace.
#[derive(Clone, Serialize, Deserialize)]
pub struct Shard {
    /// The name of the keyspace.
    pub keyspace: String,
    /// Counts from 0.
    pub number: u16,
}

impl Shard {
    /// The key of this shard's records in [`Section::Shards`].
    pub fn key(&self) -> Bytes {
        system_key::new(Kind::Shard, Slot(self.number), self.keyspace.as_bytes())
    }

    /// The inverse of [`Self::key`].
    pub fn from_key(key: &[u8]) -> Option<Self> {
        let keyspace = str::from_utf8(system_key::name(Kind::Shard, key)?).ok()?.to_owned();
        Some(Self { keyspace, number: system_key::slot(key)?.0 })
    }
}

/// Work for the leader of a shard. A refusal has status 409.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardTask {
    /// Reads the next page of a copy. After a refusal, the reader must start a new copy.
    Read {
        /// Chosen at random by the reader.
        copy: u64,
        /// Counts from 0.
        page: u64,
    },
    /// Is refused if the shard has keys or history.
    CheckEmpty,
    /// Stores encoded entries without adding to their history. The reply has the number of keys that were `stored`.
    Write(Bytes),
}

/// The reply to [`ShardTask::Read`]. Both byte strings continue those of the previous page.
#[derive(Serialize, Deserialize)]
pub(crate) struct ShardPage {
    pub(crate) snapshot: Bytes,
    /// The snapshot so far ends with a whole change.
    pub(crate) is_aligned: bool,
    /// From releases before 0.4.0: what was committed while the snapshot was read. It applies after the whole snapshot.
    pub(crate) changes: Bytes,
    pub(crate) is_last: bool,
}

impl Request {
    /// The payload of `Ask::Admin`.
    pub fn encode(&self) -> Vec<u8> {
        PeerRequest::Backup(&encode_payload(self)).encode()
    }
}

/// Reads a large leaderless collection, part by part. Status 404 means that it must be read whole instead.
#[doc(hidden)]
#[derive(Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReadPart {
    pub(crate) key: Bytes,
    /// Where the previous part ended.
    pub(crate) position: Option<Bytes>,
}

impl ReadPart {
    /// Requests the first part.
    pub fn first(key: Bytes) -> Self {
        Self { key, position: None }
    }

    /// The payload of `Ask::Admin`.
    pub fn encode(&self) -> Vec<u8> {
        PeerRequest::BackupPart(&encode_payload(self)).encode()
    }

    /// Decodes a reply into an encoded entry of the backup, and the request for the next part.
    pub fn advance(self, body: &Json) -> Option<(Bytes, Option<Self>)> {
        let Page { mut records, cursor } = Page::from_json(body)?;
        Some((records.pop()?.1, cursor.map(|position| Self { position: Some(position), ..self })))
    }
}

/// Saves or restores run-time users and function libraries. A reply has the numbers of `users` and `libraries`.
#[doc(hidden)]
#[derive(Serialize, Deserialize)]
#[non_exhaustive]
pub enum CatalogRequest {
    /// Reads a [`Page`] with one record, or with none if the catalog is empty.
    Read,
    /// Adds the entries of that record. The reply also has the number that were `skipped`.
    Write {
        /// The record's value.
        catalog: Bytes,
        /// Overwrites existing entries.
        replace: bool,
    },
}

impl CatalogRequest {
    /// Stores users in one change, given their names and canonical rules. Returns `None` if there are none, or if they
    /// exceed the size of a catalog.
    #[doc(hidden)]
    pub fn write_users(users: &[(String, Bytes)], replace: bool) -> Option<Self> {
        let mut changes = Vec::new();
        for (name, rules) in users {
            changes.push(catalog::Change {
                section: catalog::Section::Users,
                name: name.clone(),
                value: Some(rules.clone()),
            });
        }
        Some(Self::Write {
            catalog: catalog::Catalog::default().apply(changes, 0, 0).ok()??.encoded().clone(),
            replace,
        })
    }

    /// Removes the users from a saved catalog. Returns `None` if it is unreadable.
    pub fn without_users(saved: Bytes) -> Option<Bytes> {
        let saved = catalog::Catalog::decode(saved).ok()?;
        let section = catalog::Section::Users;
        let removals = saved.iter(section).map(|(name, _)| catalog::Change { section, name: name.into(), value: None });
        Some(saved.apply(removals.collect(), 0, 0).ok()?.as_ref().unwrap_or(&saved).encoded().clone())
    }

    /// The payload of `Ask::Admin`.
    pub fn encode(&self) -> Vec<u8> {
        PeerRequest::BackupCatalog(&encode_payload(self)).encode()
    }
}

/// Returns true for the key of the catalog's record, which belongs to no [`Section`].
#[doc(hidden)]
pub fn is_catalog(key: &[u8]) -> bool {
    system_key::name(Kind::Catalog, key).is_some()
}

/// The reply to [`Request::Read`], [`ReadPart`] and [`CatalogRequest::Read`].
#[derive(Default, Serialize, Deserialize)]
pub struct Page {
    /// May be empty although more follow.
    pub records: Vec<Record>,
    /// `None` on the last page.
    pub cursor: Option<Bytes>,
}

impl Page {
    pub(crate) fn to_json(&self) -> Json {
        json!({ "page": base64::encode(&encode_payload(self)) })
    }

    /// Decodes a reply.
    pub fn from_json(body: &Json) -> Option<Self> {
        decode_payload(&base64::decode(body["page"].as_str()?.as_bytes())?).ok()
    }
}
