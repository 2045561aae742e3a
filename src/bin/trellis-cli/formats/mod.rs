//! The text formats that commands read and write.

pub(crate) mod acl;
pub(crate) mod file_format;
pub(crate) mod libraries;
pub(crate) mod lines;
pub(crate) mod redis_files;
