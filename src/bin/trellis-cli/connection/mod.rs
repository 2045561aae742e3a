//! Connections to a cluster or a Redis server: addresses, logins, requests and their errors.

pub(crate) mod address;
pub(crate) mod admin;
pub(crate) mod cluster;
pub(crate) mod errors;
mod installed;
pub(crate) mod options;
pub(crate) mod resp;
pub(crate) mod retry;
