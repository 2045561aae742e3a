//! The stored records of the scheduler (jobs, routes and hooks) and the operations on them.

pub(crate) mod cron;
pub(crate) mod cron_syntax;
pub(crate) mod endpoint;
pub(crate) mod hook;
pub(crate) mod job;
pub(crate) mod list;
pub(crate) mod op;
pub(crate) mod route;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

/// The first byte of every record. Fields and variants are encoded by position, so changing them needs a new format.
const FORMAT: u8 = 1;

/// Encodes a record for storage.
pub(crate) fn encode(record: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(&(FORMAT, record), Vec::with_capacity(128)).expect("writing to a Vec cannot fail")
}

/// Decodes a record, or its leading fields.
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
}
