//! Persistence: logs, snapshots, crash recovery and the cold store. Blocking I/O runs on dedicated threads.

pub(crate) mod chunks;
mod cold;
pub(crate) mod cold_copy;
pub(crate) mod damage;
mod deprecated;
mod directory;
#[cfg(any(test, feature = "sim"))]
pub(crate) mod faulty_fs;
mod file_system;
pub(crate) mod missing_chunks;
pub(crate) mod raft;
mod repair;
mod reset;
pub(crate) mod set_aside;
mod set_aside_lww;
#[cfg(any(test, feature = "sim"))]
mod simulated;
pub(crate) mod small_files;
mod space;
mod state;
mod syncer;
mod tables;
#[cfg(test)]
pub(crate) mod tests;
mod watchdog;
mod writer;

pub(crate) use cold::COLD;
pub use cold::ColdStore;
pub(crate) use directory::NODE;
pub use directory::{Directory, OpenError};
pub use file_system::{FileSystem, OsFileSystem, Sink};
pub(crate) use file_system::{LOCK, lock_directory, subdirectory};
pub(crate) use reset::reset_data_dir;
pub(crate) use set_aside_lww::{LwwSetAsideCause, SetAside};
#[cfg(any(test, feature = "sim"))]
#[doc(hidden)]
pub use simulated::{SavedDisk, SimulatedDisks};
pub(crate) use space::{Counted, Room, Space};
pub(crate) use state::HUNG;
pub use state::{Disk, PersistCallback, PersistError, Status};
pub(crate) use watchdog::{HUNG_AFTER, Watchdog};
pub(crate) use writer::SYNC_LAG_MS_MAX;
pub use writer::WriterConfig;

#[doc(hidden)]
pub use self::deprecated::root::*;
