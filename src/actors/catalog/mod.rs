//! Changes and replicates the catalog of users, function libraries and settings (ADR 0039).
//!
//! A change is decided by a compare-and-swap at `quorum` on one system key, the *record*, and then sent to every member.

mod backup;
mod change;
mod indexes;
mod members;
pub(crate) mod record;
mod repair;
mod settings;

pub(crate) use self::repair::{Repair, ViewWatcher};
