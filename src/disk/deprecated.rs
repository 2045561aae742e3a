//! Paths and method names of earlier releases. Each module here is re-exported by the one that it is named after.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;

use crate::base::hlc::Version;
use crate::disk::cold::ColdStore;
use crate::disk::state::Disk;

pub(super) mod root {
    pub use crate::disk::{
        FileSystem as Medium, OsFileSystem as OsMedium, PersistCallback as Then, PersistError as Unkept,
        WriterConfig as Terms,
    };
}

renamed_methods! {
    ColdStore {
        keep = insert(self: &Self, values: impl IntoIterator<Item = (Bytes, Version, Bytes)>);
        leave = delete(self: &Self, places: Vec<(Bytes, Version)>);
    }
    Disk {
        remember = save_node_record(self: &Self, node: Vec<u8>);
        picture = snapshot(self: &Self) -> u64;
        portray = write_snapshot_page(self: &Self, snapshot: u64, bytes: Vec<u8>, last: bool, taken: Arc<AtomicBool>);
    }
}
