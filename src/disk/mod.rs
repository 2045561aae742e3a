//! Persistence: logs, snapshots, crash recovery and the cold store. Blocking I/O runs on dedicated threads.

mod cold;
mod directory;
mod medium;
mod state;
mod tables;
#[cfg(test)]
pub(crate) mod tests;
mod waiting;
mod watchdog;
mod writer;

pub use cold::ColdStore;
pub use directory::{Directory, OpenError};
pub use medium::{Medium, OsMedium, Sink};
pub use state::{Disk, Status, Then, Unkept};
pub(crate) use watchdog::Watchdog;
pub use writer::Terms;
