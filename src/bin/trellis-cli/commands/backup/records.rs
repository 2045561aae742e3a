//! Saves and restores routes, jobs and hooks, always at quorum.

use trellis::client::Level;
use trellis::protocol::backup::{Page, Request, Section};

use super::summary::Counts;
use crate::archive::blocking;
use crate::archive::reader::Reader;
use crate::archive::writer::Writer;
use crate::connection::admin::{reason, send};
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::terminal;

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
