//! What the user sees: terminal output, tables, progress bars and output files.

pub(crate) mod file;
pub(crate) mod progress;
pub(crate) mod records;
pub(crate) mod replies;
pub(crate) mod show;
pub(crate) mod terminal;
