//! The text formats that commands read and write.

pub(crate) mod libraries;
pub(crate) mod lines;
pub(crate) mod redis_files;
