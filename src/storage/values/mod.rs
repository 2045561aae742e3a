//! Stores and copies each kind of value: strings, collections and sibling sets.

pub(super) mod bitop;
pub(super) mod collections;
pub(super) mod copies;
pub(crate) mod field_expiry;
pub(super) mod lcs;
pub(super) mod siblings;
mod strings;
