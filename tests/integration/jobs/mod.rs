//! Jobs, routes, hooks and their delivery.

pub(crate) mod api;
mod clients;
mod delivery;
pub(crate) mod hooks;
