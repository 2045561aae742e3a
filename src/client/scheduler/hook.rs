//! Manages hooks, which deliver changes of keys to a route.

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::Page;
use crate::client::{Client, Result};

/// A hook to store.
#[derive(Clone, Debug)]
#[must_use]
pub struct NewHook(Json);

impl NewHook {
    /// A hook that delivers all events of keys that start with `prefix` to `route`.
    pub fn new(prefix: &str, route: &str) -> Self {
        Self(json!({ "prefix": prefix, "route": route }))
    }

    /// Delivers only these events.
    pub fn events(mut self, events: &[HookEvent]) -> Self {
        self.0["events"] = json!(events);
        self
    }

    /// Deletes each key once its current value is delivered.
    pub fn transient(mut self) -> Self {
        self.0["transient"] = true.into();
        self
    }
}

/// A kind of change to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum HookEvent {
    /// The key was written.
    Set,
    /// The key was deleted.
    Del,
    /// The key's time to live ended.
    Expired,
}

/// A stored hook.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Hook {
    /// The hook's ID.
    pub id: String,
    /// The hook applies to keys that start with this.
    pub prefix: String,
    /// The events that are delivered.
    pub events: Vec<HookEvent>,
    /// The ID of the route that delivers them.
    pub route: String,
    /// Whether a key is deleted once its current value is delivered.
    pub transient: bool,
}

impl Client {
    /// Creates or replaces a hook. Only admins may manage hooks.
    ///
    /// # Errors
    /// Returns an [`Error`](crate::client::Error) if the request is refused or fails.
    pub async fn put_hook(&self, id: &str, hook: &NewHook) -> Result<Hook> {
        self.send_json("PUT", &["hooks", id], &hook.0).await
    }

    /// Returns a hook, or `None` if it does not exist.
    ///
    /// # Errors
    /// Returns an [`Error`](crate::client::Error) if the request is refused or fails.
    pub async fn get_hook(&self, id: &str) -> Result<Option<Hook>> {
        self.call_path("GET", &["hooks", id]).await?.optional()
    }

    /// Returns a page of hooks. `cursor` is `None` for the first page.
    ///
    /// # Errors
    /// Returns an [`Error`](crate::client::Error) if the request is refused or fails.
    pub async fn list_hooks(&self, cursor: Option<&str>) -> Result<Page<Hook>> {
        self.list_page(&["hooks"], json!({ "cursor": cursor })).await
    }

    /// Deletes a hook. Returns false if it does not exist.
    ///
    /// # Errors
    /// Returns an [`Error`](crate::client::Error) if the request is refused or fails.
    pub async fn delete_hook(&self, id: &str) -> Result<bool> {
        Ok(self.call_path("DELETE", &["hooks", id]).await?.optional::<Json>()?.is_some())
    }
}
