//! Changes and replicates the catalog of users and function libraries (ADR 0039).
//!
//! A change is decided by a compare-and-swap at `quorum` on one system key, the *record*, and then sent to every member.

mod change;
mod members;
mod repair;

use bytes::Bytes;

pub(crate) use self::repair::{Repair, ViewWatcher};
use crate::actors::connection::handles::Handles;
use crate::actors::scheduler::records::{RecordError, RecordResult, Records};
use crate::base::slot::Slot;
use crate::base::system_key::{self, Kind};
use crate::jobs::op::SystemOp;
use crate::protocol::catalog::Catalog;

fn record_key() -> Bytes {
    system_key::new(Kind::Catalog, Slot(0), b"")
}

/// Reads the record at `quorum`, installs it in memory if it is newer, and returns it.
async fn read_record(handles: &Handles) -> RecordResult<Option<Bytes>> {
    let record = Records(handles).execute(record_key(), &SystemOp::Get).await?.record;
    if let Some(encoded) = record.clone().filter(|encoded| encoded != handles.catalog().load().encoded()) {
        let catalog = Catalog::decode(encoded).map_err(|error| RecordError::Request(format!("ERR {error}")))?;
        install(handles, catalog);
    }
    Ok(record)
}

fn install(handles: &Handles, catalog: Catalog) {
    handles.catalog().install(catalog.into(), handles.view.load().bootstrap());
}
