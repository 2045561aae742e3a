//! Finds and reports what a cluster holds that an RDB file cannot.

use std::fmt;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde_json::Value as Json;

use trellis::base::database::split;
use trellis::client::{Error, Value};
use trellis::protocol::backup::{Page, Request, Section};
use trellis::protocol::causal;

use crate::connection::admin::{reason, send_encoded};
use crate::connection::cluster::Cluster;
use crate::connection::errors::{Reason, ServerError};
use crate::connection::resp::text;
use crate::connection::retry::with_retries;
use crate::failure::Failure;
use crate::output::replies::quoted;
use crate::output::terminal;
use crate::scan::causal::CausalKeys;
use crate::scan::items::Group;

/// The names that are shown of each kind. Further items are only counted.
const NAMES_MAX: usize = 10;
const NAME_BYTES_MAX: usize = 200;
const CAUSAL_READS_AT_ONCE: usize = 32;

/// A stored key, quoted for a message.
pub(super) fn key_name(stored: &[u8]) -> String {
    let (database, key) = split(stored);
    let name = quoted(&key[..key.len().min(NAME_BYTES_MAX)]) + if key.len() > NAME_BYTES_MAX { "..." } else { "" };
    if database == 0 { name } else { format!("{name} in database {database}") }
}

/// A number of items, and the names of the first few.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) count: usize,
    names: Vec<String>,
}

impl Tally {
    /// `name` is a stored key or any other name.
    pub(super) fn add(&mut self, name: &[u8]) {
        self.count += 1;
        if self.names.len() < NAMES_MAX {
            self.names.push(key_name(name));
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = if self.count > self.names.len() { ", ..." } else { "" };
        if self.names.is_empty() {
            write!(f, "{}", self.count)
        } else {
            write!(f, "{} ({}{more})", self.count, self.names.join(", "))
        }
    }
}

/// What the file lacks.
#[derive(Default)]
pub(super) struct Omissions {
    jobs: Tally,
    routes: Tally,
    hooks: Tally,
    blobs: Tally,
    keyspaces: Tally,
    histories: Tally,
    users: Tally,
    indexes: Tally,
    siblings: Tally,
    flags: Tally,
    stale: Tally,
    placeholders: Tally,
    pub(super) producers: Tally,
    /// What could not be listed, and why.
    unchecked: Vec<(&'static str, String)>,
}

impl Omissions {
    /// Lists everything other than keys.
    pub(super) async fn of_cluster(cluster: &Cluster) -> Result<Self, Failure> {
        let mut omissions = Self::default();
        let (_, page) = cluster.page(b"v1/keyspaces").await?;
        for keyspace in page["keyspaces"].as_array().into_iter().flatten() {
            let name = keyspace["name"].as_str().unwrap_or_default().as_bytes();
            omissions.keyspaces.add(name);
            if keyspace["history"] != false {
                omissions.histories.add(name);
            }
        }

        if let Err(reason) = omissions.count_records(cluster).await {
            omissions.cannot_check("jobs, routes and hooks", &reason);
        }

        match cluster.client.list_blobs().try_fold(0, async |count, _| Ok(count + 1)).await {
            Ok(count) => omissions.blobs.count = count,
            Err(error) if ServerError::of(&error).reason == Reason::NoBlobs => {}
            Err(error) => omissions.cannot_check("blobs", &error),
        }

        match cluster.client.command(["ACL", "USERS"]).await {
            Ok(Value::Array(users)) => {
                for user in &users {
                    match user {
                        Value::Bulk(name) if name != "default" => omissions.users.add(name),
                        _ => {}
                    }
                }
            }
            Ok(reply) => omissions.cannot_check("users", &Error::unexpected(reply)),
            Err(error) => omissions.cannot_check("users", &error),
        }

        match cluster.client.command(["FT._LIST"]).await {
            Ok(Value::Array(names) | Value::Set(names)) => {
                for name in &names {
                    omissions.indexes.add(text(name).as_bytes());
                }
            }
            Err(error) if ServerError::of(&error).reason == Reason::UnknownCommand => {}
            Ok(reply) => omissions.cannot_check("search indexes", &Error::unexpected(reply)),
            Err(error) => omissions.cannot_check("search indexes", &error),
        }

        Ok(omissions)
    }

    async fn count_records(&mut self, cluster: &Cluster) -> Result<(), Failure> {
        let tallies = [&mut self.jobs, &mut self.routes, &mut self.hooks];
        for (section, tally) in [Section::Jobs, Section::Routes, Section::Hooks].into_iter().zip(tallies) {
            let mut next = Some(Request::Read(section, None));
            while let Some(request) = next {
                let (status, body) = send_encoded(cluster, &request.encode()).await?;
                let page = Page::from_json(&body).ok_or_else(|| Failure::Request(reason(status, &body).into()))?;
                tally.count += page.records.len();
                next = page.cursor.map(|cursor| Request::Read(section, Some(cursor)));
            }
        }
        Ok(())
    }

    pub(super) fn cannot_check(&mut self, what: &'static str, reason: &dyn fmt::Display) {
        self.unchecked.push((what, reason.to_string()));
    }

    /// Notes what the group's strings will lose. Removes memcached placeholders, which are not values.
    pub(super) async fn inspect(
        &mut self,
        cluster: &Cluster,
        causal: &CausalKeys,
        group: &mut Group,
    ) -> Result<(), Error> {
        for (key, _) in group.items.extract_if(.., |(_, item)| item.is_promised && item.value.is_empty()) {
            self.placeholders.add(&key);
        }

        for (key, item) in &group.items {
            if item.flags != 0 {
                self.flags.add(key);
            }
            if item.is_stale {
                self.stale.add(key);
            }
        }

        let keys = group.items.iter().map(|(key, _)| key).filter(|key| causal.contains(key));
        let mut counts = stream::iter(keys).map(|key| count_siblings(cluster, key)).buffered(CAUSAL_READS_AT_ONCE);
        while let Some((key, count)) = counts.try_next().await? {
            if count > 1 {
                self.siblings.add(&key);
            }
        }
        Ok(())
    }

    /// Prints a warning for each kind, and adds the counts to a summary.
    pub(super) fn report(&self, json: &mut Json) {
        json["omitted"] = Json::Object(Default::default());
        for (field, what, tally) in [
            ("jobs", "jobs", &self.jobs),
            ("routes", "routes", &self.routes),
            ("hooks", "hooks", &self.hooks),
            ("blobs", "blobs", &self.blobs),
            ("keyspaces", "keyspace rules", &self.keyspaces),
            ("histories", "histories of keyspaces", &self.histories),
            ("users", "users", &self.users),
            ("indexes", "search indexes", &self.indexes),
            ("siblings", "older siblings of causal keys", &self.siblings),
            ("memcached_flags", "memcached flags of keys", &self.flags),
            ("memcached_stale_marks", "memcached stale marks of keys", &self.stale),
            ("memcached_placeholders", "memcached placeholders", &self.placeholders),
            ("stream_producers", "idempotent producers of streams", &self.producers),
        ] {
            if tally.count > 0 {
                terminal::report(format_args!("warning: the file omits {what}: {tally}"));
                json["omitted"][field] = tally.count.into();
            }
        }

        for (what, reason) in &self.unchecked {
            terminal::report(format_args!("warning: the file omits any {what}, which could not be listed: {reason}"));
        }
        json["unchecked"] = self.unchecked.iter().map(|(what, _)| *what).collect();
    }
}

async fn count_siblings(cluster: &Cluster, key: &Bytes) -> Result<(Bytes, usize), Error> {
    let (database, name) = split(key);
    let get = causal::Request::Get { context: None };
    let reply = with_retries(async || cluster.at_level(cluster.client.causal(database, name, &get)).await).await?;
    Ok((key.clone(), reply.siblings.len()))
}
