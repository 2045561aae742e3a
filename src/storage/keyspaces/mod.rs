//! A store's part in keyspace policies: history, immutable keys and conversion.

pub(crate) mod conversion;
pub(super) mod history;
mod immutable;
mod key_range;
