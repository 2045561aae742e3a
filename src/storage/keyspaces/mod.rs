//! A store's part in keyspace policies: history, immutable keys and conversion.

mod conversion;
mod history;
mod immutable;
mod key_range;
