//! Commands that show and change a cluster: its members, mode, settings and keyspaces.

pub(crate) mod keyspace;
pub(crate) mod members;
pub(crate) mod mode;
pub(crate) mod settings;
pub(crate) mod status;
mod tables;
