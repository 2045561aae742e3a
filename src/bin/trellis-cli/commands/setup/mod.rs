//! Commands that write the files of an installation. None of them connects to a node.

pub(crate) mod certs;
pub(crate) mod import_config;
pub(crate) mod init;
pub(crate) mod manuals;
