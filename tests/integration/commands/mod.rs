//! Redis commands: data types, search, transactions, scripts and functions.

pub(crate) mod arrays;
pub(crate) mod blocking;
mod collection_keys;
mod cross_partition;
mod databases;
mod field_expiry;
mod functions;
mod generic;
mod geo;
mod isolation;
pub(crate) mod json_and_bloom;
mod large_values;
mod ordered_types;
mod redis_8;
mod scripts;
mod search;
mod server;
mod streams;
mod transactions;
