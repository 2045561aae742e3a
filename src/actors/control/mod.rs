//! Health, statistics, membership changes, keyspaces and jobs, for HTTP, gRPC and the native protocol.

pub(crate) mod duplicates;
pub(crate) mod error;
mod fields;
mod groups;
pub(crate) mod health;
pub(crate) mod input;
pub(crate) mod jobs;
mod json;
pub(crate) mod keyspaces;
mod membership;
pub(crate) mod other_clusters;
pub(crate) mod overview;
pub mod pages;
mod plan;
pub mod report;
pub(crate) mod response;
pub(crate) mod usable;
mod versions;
pub(crate) mod watch;
