//! Reads and replaces the system key that orders the changes of the catalog.
//!
//! A read may return a failed write that a concurrent one then replaces. A node therefore installs a catalog from the
//! record only after it has swapped it in itself, so that members see only decided versions.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::members::install;
use crate::actors::connection::handles::Handles;
use crate::actors::scheduler::records::{RecordResult, Records};
use crate::base::error;
use crate::base::slot::Slot;
use crate::base::system_key::{self, Kind};
use crate::jobs::op::SystemOp;
use crate::protocol::catalog::Catalog;

pub(crate) fn key() -> Bytes {
    system_key::new(Kind::Catalog, Slot(0), b"")
}

/// The record as a quorum read has found it.
pub(super) struct Record {
    hash: Option<u128>,
    /// Its catalog, if that is newer than this node's.
    pub(super) newer: Option<Arc<Catalog>>,
}

impl Record {
    pub(super) async fn read(handles: &Handles) -> RecordResult<Self> {
        let stored = Records(handles).execute(key(), &SystemOp::Get).await?.record;
        let hash = stored.as_deref().map(xxh3_128);
        let own = handles.catalog().load();
        let catalog = stored.filter(|stored| stored != own.encoded()).map(Catalog::decode).transpose();
        let catalog: RecordResult<_> =
            catalog.map_err(|error| error::Kind::Command("ERR").error(&error.to_string()).into());
        let newer =
            catalog?.filter(|catalog| catalog.version().supersedes(own.version(), handles.view.load().bootstrap()));
        Ok(Self { hash, newer: newer.map(Arc::new) })
    }

    /// Stores `catalog` in the record and installs it in memory. Returns false if the record has changed since the read.
    pub(super) async fn replace(&self, handles: &Handles, catalog: Arc<Catalog>) -> RecordResult<bool> {
        let swap = SystemOp::Swap { old: self.hash, new: Some(catalog.encoded().clone()) };
        let is_swapped = Records(handles).execute(key(), &swap).await?.changed;
        if is_swapped {
            install(handles, catalog);
        }
        Ok(is_swapped)
    }
}
