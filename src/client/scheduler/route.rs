//! Manages routes, the destinations of jobs and hook events.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Deserializer, de};
use serde_json::{Value as Json, json};

use super::{Page, duration_json};
use crate::client::{Client, Result};
use crate::config::quantity::parse_duration;

/// A route to store.
#[derive(Clone)]
#[must_use]
pub struct NewRoute(Json);

/// Omits the fields that may hold credentials.
impl fmt::Debug for NewRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewRoute").field("type", &self.0["type"]).finish_non_exhaustive()
    }
}

impl NewRoute {
    /// A route that sends a POST request to an HTTP or HTTPS URL.
    pub fn http(url: &str) -> Self {
        Self(json!({ "type": "http", "url": url }))
    }

    /// A route that publishes to a channel.
    pub fn publish(channel: &str) -> Self {
        Self(json!({ "type": "publish", "channel": channel }))
    }

    /// A route that runs a command named in the nodes' configuration files.
    pub fn exec(command: &str) -> Self {
        Self(json!({ "type": "exec", "command": command }))
    }

    /// Signs HTTP requests with a Standard Webhooks secret: `whsec_` followed by base64.
    pub fn secret(mut self, secret: &str) -> Self {
        self.0["secret"] = secret.into();
        self
    }

    /// Adds a header to HTTP requests.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.0["headers"][name] = value.into();
        self
    }

    /// Sets the time limit of an attempt. The default is 10 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.0["timeout"] = duration_json(timeout);
        self
    }

    /// Sets the number of failed attempts after which a delivery is given up. The default is 8.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.0["retry"]["attempts"] = attempts.into();
        self
    }

    /// Sets the delay after the first failure, which then doubles. The default is 5 s.
    pub fn backoff(mut self, backoff: Duration) -> Self {
        self.0["retry"]["backoff"] = duration_json(backoff);
        self
    }

    /// Limits simultaneous attempts per node. The default is 64.
    pub fn concurrency(mut self, concurrency: u32) -> Self {
        self.0["concurrency"] = concurrency.into();
        self
    }

    /// Sets how long delivered jobs are kept. The default is one day.
    pub fn keep_done(mut self, time: Duration) -> Self {
        self.0["retention"]["done"] = duration_json(time);
        self
    }

    /// Sets how long dead jobs are kept. The default is 14 days.
    pub fn keep_dead(mut self, time: Duration) -> Self {
        self.0["retention"]["dead"] = duration_json(time);
        self
    }
}

/// A stored route, without its credentials.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Route {
    /// The ID that jobs and hooks refer to.
    pub id: String,
    /// Where deliveries go.
    #[serde(flatten)]
    pub target: RouteTarget,
    /// The time limit of an attempt.
    #[serde(deserialize_with = "duration")]
    pub timeout: Duration,
    /// How failures are retried.
    pub retry: Retry,
    /// Maximum simultaneous attempts per node.
    pub concurrency: u32,
    /// How long finished jobs are kept.
    pub retention: Retention,
}

/// The destination of a route.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
#[non_exhaustive]
pub enum RouteTarget {
    /// A webhook.
    #[non_exhaustive]
    Http {
        /// The URL, without user information or query values.
        url: String,
        /// Whether the route has a secret.
        signed: bool,
    },
    /// A Pub/Sub channel.
    #[non_exhaustive]
    Publish {
        /// The channel's name.
        channel: String,
    },
    /// A command.
    #[non_exhaustive]
    Exec {
        /// The command's name in the configuration file.
        command: String,
    },
    /// A type that this client does not know.
    #[serde(other)]
    Unknown,
}

/// The retry policy of a route.
#[derive(Clone, Debug, Copy, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Retry {
    /// Failed attempts after which a delivery is given up.
    pub attempts: u32,
    /// The delay after the first failure.
    #[serde(deserialize_with = "duration")]
    pub backoff: Duration,
}

/// How long a route's finished jobs are kept.
#[derive(Clone, Debug, Copy, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Retention {
    /// For delivered jobs.
    #[serde(deserialize_with = "duration")]
    pub done: Duration,
    /// For dead jobs.
    #[serde(deserialize_with = "duration")]
    pub dead: Duration,
}

fn duration<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    parse_duration(&String::deserialize(input)?).ok_or_else(|| de::Error::custom("invalid duration"))
}

impl Client {
    /// Creates or replaces a route. Only admins may manage routes.
    ///
    /// # Errors
    /// Returns an [`Error`](crate::client::Error) if the request is refused or fails.
    pub async fn put_route(&self, id: &str, route: &NewRoute) -> Result<Route> {
        self.send_json("PUT", &["routes", id], &route.0).await
    }

    /// Returns a route, or `None` if it does not exist.
    ///
    /// # Errors
    /// Returns an [`Error`](crate::client::Error) if the request is refused or fails.
    pub async fn get_route(&self, id: &str) -> Result<Option<Route>> {
        self.call_path("GET", &["routes", id]).await?.optional()
    }

    /// Returns a page of routes. `cursor` is `None` for the first page.
    ///
    /// # Errors
    /// Returns an [`Error`](crate::client::Error) if the request is refused or fails.
    pub async fn list_routes(&self, cursor: Option<&str>) -> Result<Page<Route>> {
        self.list_page(&["routes"], json!({ "cursor": cursor })).await
    }

    /// Deletes a route. Returns false if it does not exist.
    ///
    /// # Errors
    /// Returns an [`Error`](crate::client::Error) if the request is refused or fails.
    pub async fn delete_route(&self, id: &str) -> Result<bool> {
        Ok(self.call_path("DELETE", &["routes", id]).await?.optional::<Json>()?.is_some())
    }
}
