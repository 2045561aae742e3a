//! Counts and prints what a backup or a restore has copied.

use std::io::{self, Write};

use bytes::Bytes;
use serde_json::Value as Json;

use trellis::client::Error;

use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::replies::quoted;
use crate::output::terminal::line;

/// The numbers of records that were saved or restored.
#[derive(Default)]
pub(super) struct Counts {
    /// Indexed by [`Section`](trellis::protocol::backup::Section).
    pub(super) copied: [u64; 3],
    /// Records that already existed, or whose retention had ended.
    pub(super) skipped: u64,
    pub(super) omitted: bool,
    pub(super) keyspaces: usize,
    pub(super) blobs: usize,
    pub(super) users: u64,
    /// The users that a restore has stored.
    pub(super) user_names: Vec<String>,
    pub(super) libraries: u64,
    pub(super) indexes: u64,
}

impl Counts {
    /// Adds the counts to a command's summary.
    pub(super) fn describe(&self, summary: &mut String, json: &mut Json) {
        let Self { copied: [routes, jobs, hooks], skipped, omitted, keyspaces, blobs, users, libraries, .. } = *self;
        if blobs > 0 {
            json["blobs"] = blobs.into();
            *summary += &format!("; {blobs} blobs");
        }
        if keyspaces > 0 {
            json["keyspaces"] = keyspaces.into();
            *summary += &format!("; {keyspaces} keyspaces");
        }
        if users + libraries > 0 {
            json["users"] = users.into();
            json["libraries"] = libraries.into();
            *summary += &format!("; {users} users, {libraries} function libraries");
        }
        if self.indexes > 0 {
            json["indexes"] = self.indexes.into();
            *summary += &format!("; {} search indexes", self.indexes);
        }

        json["routes"] = routes.into();
        json["jobs"] = jobs.into();
        json["hooks"] = hooks.into();
        json["records_skipped"] = skipped.into();
        json["records_omitted"] = omitted.into();
        if routes + jobs + hooks + skipped > 0 {
            *summary += &format!("; {routes} routes, {jobs} jobs, {hooks} hooks, {skipped} skipped");
        }

        if !self.user_names.is_empty() {
            json["user_names"] = self.user_names.clone().into();
            let names = Vec::from_iter(self.user_names.iter().map(|name| quoted(name.as_bytes())));
            *summary += &format!("\nrestored users: {}", names.join(", "));
        }
    }
}

/// The result of restoring one block.
#[derive(Default)]
pub(super) struct BlockResult {
    pub(super) stored: usize,
    pub(super) existing: usize,
    pub(super) expired: usize,
    pub(super) failed: Vec<(Bytes, Error)>,
}

pub(super) fn print_summary(cluster: &Cluster, summary: &str, json: &Json) -> Result<(), Failure> {
    if cluster.json { line(&json.to_string()) } else { Ok(writeln!(io::stderr(), "{summary}")?) }
}
