//! Floor 3, files: keeps what stores have changed in a data directory, and gives it back. Never knows what a change means, nor who owns a key. Blocking work
//! has threads of its own. Tested in `tests.rs` on a disk that tears, loses and refuses; with real processes in `tests/durable.rs`.

mod cold;
mod directory;
mod log;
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
