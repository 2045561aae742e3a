//! Saves and restores run-time users, function libraries and the definitions of search indexes.

use serde_json::Value as Json;

use trellis::client::Level;
use trellis::protocol::backup::{CatalogRequest, Page};

use super::summary::Counts;
use crate::archive::blocking;
use crate::archive::reader::Reader;
use crate::archive::writer::Writer;
use crate::connection::admin::{reason, send_encoded};
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::terminal;

pub(super) async fn save(cluster: &Cluster, to: Writer, counts: &mut Counts) -> Result<Writer, Failure> {
    let (status, body) = send_encoded(cluster, &CatalogRequest::Read.encode()).await?;
    let reason = reason(status, &body);
    if status == 403 || status == 503 && cluster.level == Some(Level::One) {
        terminal::report(format!(
            "warning: this backup omits users and function libraries, and search indexes: {reason}"
        ));
        counts.omitted = true;
        return Ok(to);
    } else if status == 404 {
        // Release 0.2.0 has neither.
        return Ok(to);
    }

    let failed = || Failure::Request(format!("cannot save users and function libraries: {reason}"));
    let Page { records, .. } = Page::from_json(&body).ok_or_else(failed)?;
    add_counts(&body, counts);
    Ok(blocking(move || to.add_records(&records)).await?)
}

pub(super) async fn restore(
    cluster: &Cluster,
    from: &mut Reader,
    replace: bool,
    with_users: bool,
    counts: &mut Counts,
) -> Result<(), Failure> {
    let Some(catalog) = from.read_catalog()? else { return Ok(()) };
    let catalog = if with_users { Some(catalog) } else { CatalogRequest::without_users(catalog) };
    let catalog =
        catalog.ok_or_else(|| Failure::Request("the saved users and function libraries are unreadable".into()))?;

    let (status, body) = send_encoded(cluster, &CatalogRequest::Write { catalog, replace }.encode()).await?;
    if status != 200 {
        return Err(Failure::Request(format!(
            "cannot restore users and function libraries: {}",
            reason(status, &body)
        )));
    }

    add_counts(&body, counts);
    counts.user_names = serde_json::from_value(body["user_names"].clone()).unwrap_or_default();
    Ok(())
}

fn add_counts(body: &Json, counts: &mut Counts) {
    let [users, libraries, indexes, skipped] =
        ["users", "libraries", "indexes", "skipped"].map(|name| body[name].as_u64().unwrap_or(0));
    counts.users = users;
    counts.libraries = libraries;
    counts.indexes = indexes;
    counts.skipped += skipped;
}
