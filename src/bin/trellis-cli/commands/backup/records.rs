//! Saves and restores routes, jobs and hooks, always at quorum.

use serde_json::Value as Json;

use trellis::client::Level;
use trellis::protocol::backup::{Page, Request, Section};

use super::blocking;
use crate::Failure;
use crate::archive::{Reader, Writer};
use crate::connection::cluster::Cluster;
use crate::output::replies::quoted;
use crate::output::terminal;
use crate::scan::items::{ATTEMPTS_MAX, RETRY_DELAY, is_transient};

/// The numbers of records that were saved or restored.
#[derive(Default)]
pub(super) struct Counts {
    /// Indexed by [`Section`].
    copied: [u64; 3],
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

/// Sends a request to any node, and repeats it after a transient error.
pub(crate) async fn send(cluster: &Cluster, request: &Request) -> Result<(u16, Json), Failure> {
    send_encoded(cluster, &request.encode()).await
}

pub(crate) async fn send_encoded(cluster: &Cluster, request: &[u8]) -> Result<(u16, Json), Failure> {
    let mut result = cluster.client.admin(None, request).await;
    for _ in 1..ATTEMPTS_MAX {
        if !result.as_ref().map_or_else(is_transient, |(status, _)| *status == 503) {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        result = cluster.client.admin(None, request).await;
    }
    result.map_err(|error| cluster.failure(&error))
}

pub(crate) fn reason(status: u16, body: &Json) -> &str {
    match status {
        404 => "the node runs an older release; upgrade it",
        _ => body["error"]["message"].as_str().unwrap_or("unexpected reply"),
    }
}

/// Appends all records. Routes come last, so that they include those of jobs created during the backup.
pub(super) async fn save(cluster: &Cluster, mut to: Writer, counts: &mut Counts) -> Result<Writer, Failure> {
    for section in [Section::Jobs, Section::Hooks, Section::Routes] {
        let mut next = Some(Request::Read(section, None));
        while let Some(request) = next {
            let (status, body) = send(cluster, &request).await?;
            let reason = reason(status, &body);
            if status == 403 || status == 503 && cluster.level == Some(Level::One) {
                terminal::report(format!("warning: this backup omits jobs, routes and hooks: {reason}"));
                counts.omitted = true;
                return Ok(to);
            }

            let failed = || Failure::Request(format!("cannot save jobs, routes and hooks: {reason}"));
            let Page { records, cursor } = Page::from_json(&body).ok_or_else(failed)?;

            counts.copied[section as usize] += records.len() as u64;
            to = blocking(move || to.add_records(&records)).await?;
            next = cursor.map(|cursor| Request::Read(section, Some(cursor)));
        }
    }
    Ok(to)
}

/// Restores the records of one section.
pub(super) async fn restore(
    cluster: &Cluster,
    from: &mut Reader,
    section: Section,
    replace: bool,
    counts: &mut Counts,
) -> Result<(), Failure> {
    for offset in from.blocks_of(section) {
        let block = from.read_records(offset)?;
        // Each hook is written to every partition, so several could exceed the request timeout.
        for records in block.chunks(if section == Section::Hooks { 1 } else { usize::MAX }) {
            let (status, body) = send(cluster, &Request::Write { records: records.to_vec(), replace }).await?;
            let failed =
                || Failure::Request(format!("cannot restore jobs, routes and hooks: {}", reason(status, &body)));
            let stored = body["stored"].as_u64().ok_or_else(failed)?;
            counts.copied[section as usize] += stored;
            counts.skipped += (records.len() as u64).saturating_sub(stored);
        }
    }
    Ok(())
}
