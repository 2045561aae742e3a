//! Creates, lists and drops keyspaces, which set the replication and policy of the keys under a prefix.

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::scheduler::target;
use super::{Client, Level, Result};

/// How a keyspace is replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Mode {
    /// Leaderless; the last writer wins.
    Lww,
    /// One Raft group per shard.
    Strong,
    /// Leaderless; concurrent writes are kept as siblings.
    Causal,
}

/// The definition of a keyspace, for [`Client::create_keyspace`].
#[derive(Clone, Debug)]
#[must_use]
pub struct NewKeyspace(Json);

impl NewKeyspace {
    /// Selects the keys that start with `prefix`.
    pub fn new(prefix: &str, mode: Mode) -> Self {
        Self(json!({ "prefix": prefix, "mode": mode }))
    }

    /// Sets the database of the keys. The default is 0.
    pub fn database(self, database: u8) -> Self {
        self.with("db", database)
    }

    /// Sets the level of requests that name none.
    pub fn consistency(self, level: Level) -> Self {
        self.with("consistency", level.to_string())
    }

    /// Sets whether the keys of an `lww` keyspace may be evicted.
    pub fn evict(self, evict: bool) -> Self {
        self.with("evict", evict)
    }

    /// Allows each key to be written only once.
    pub fn immutable(self) -> Self {
        self.with("immutable", true)
    }

    /// Keeps the `lww` keys that the range already has. If the call times out, repeat it to wait for the conversion.
    pub fn convert(self) -> Self {
        self.with("convert", true)
    }

    /// Sets the number of Raft groups of a strong keyspace.
    pub fn shards(self, shards: u16) -> Self {
        self.with("shards", shards)
    }

    /// Keeps the last `entries` changes of each strong key, or all of them.
    pub fn history(self, entries: Option<u64>) -> Self {
        self.with("history", entries.map_or(Json::Bool(true), Json::from))
    }

    /// Accepts only writes signed by one of these Ed25519 public keys.
    pub fn signers(self, keys: &[[u8; 32]]) -> Self {
        self.with("signers", keys.iter().map(hex::encode).collect::<Json>())
    }

    fn with(mut self, field: &str, value: impl Into<Json>) -> Self {
        self.0[field] = value.into();
        self
    }
}

/// An existing keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Keyspace {
    /// The unique name.
    pub name: String,
    /// The database of the keys.
    #[serde(rename = "db")]
    pub database: u8,
    /// The prefix of the keys.
    pub prefix: String,
    /// How the keys are replicated.
    pub mode: Mode,
    /// Whether keys may be evicted.
    pub evict: bool,
    /// Whether each key can be written only once.
    #[serde(default)]
    pub immutable: bool,
    /// The number of Raft groups, if there are any.
    pub shards: Option<u16>,
}

#[derive(Deserialize)]
struct List {
    keyspaces: Vec<Keyspace>,
}

impl Client {
    /// Creates a keyspace, or replaces the options of an existing one. Returns once it is active.
    ///
    /// # Errors
    /// Fails if the definition is invalid, a member is down, or the range has keys and [`NewKeyspace::convert`] is not
    /// set.
    pub async fn create_keyspace(&self, name: &str, definition: &NewKeyspace) -> Result<Keyspace> {
        let target = target(&["keyspaces", name], &Json::Null);
        self.json_request(None, "PUT", &target, &definition.0.to_string()).await?.parse()
    }

    /// Lists the keyspaces by name.
    ///
    /// # Errors
    /// Fails if no node answers or the user lacks permission.
    pub async fn keyspaces(&self) -> Result<Vec<Keyspace>> {
        Ok(self.json_request(None, "GET", "v1/keyspaces", "").await?.parse::<List>()?.keyspaces)
    }

    /// Drops a keyspace, and returns false if there is none. `force` deletes the keys that cannot remain without it.
    ///
    /// # Errors
    /// Fails if there are such keys and `force` is not set, or if a member is down.
    pub async fn drop_keyspace(&self, name: &str, force: bool) -> Result<bool> {
        let target = target(&["keyspaces", name], &json!({ "force": force }));
        Ok(self.json_request(None, "DELETE", &target, "").await?.optional::<Json>()?.is_some())
    }
}
