//! The requests with which `trellis-cli` saves and restores routes, jobs and hooks. They travel in `Ask::Admin`, and
//! have no HTTP equivalent because routes hold secrets.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::base64;
use super::native::{decode_payload, encode_payload};
use crate::base::system_key::{self, Kind};

/// Precedes an encoded [`Request`].
pub(crate) const PREFIX: &[u8] = b"backup\n";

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
}

impl Section {
    /// The section of a key, or `None` for a user's key.
    pub fn of(key: &[u8]) -> Option<Self> {
        let sections = [(Kind::Route, Self::Routes), (Kind::Job, Self::Jobs), (Kind::Hooks, Self::Hooks)];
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
}

impl Request {
    /// The payload of `Ask::Admin`.
    pub fn encode(&self) -> Vec<u8> {
        [PREFIX, &encode_payload(self)].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        decode_payload(bytes.strip_prefix(PREFIX)?).ok()
    }
}

/// The reply to [`Request::Read`].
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
