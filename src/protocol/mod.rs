//! Wire and file formats: their encoders and decoders. Validates all input and performs no I/O.

#[doc(hidden)]
pub mod backup;
pub mod base64;
mod binary;
pub(crate) mod blob;
#[doc(hidden)]
pub mod blob_request;
mod buffer;
pub(crate) mod catalog;
#[doc(hidden)]
pub mod causal;
pub(crate) mod change_batch;
pub(crate) mod chunk;
pub mod datagram;
pub(crate) mod delta;
mod deprecated;
pub mod dump;
#[doc(hidden)]
pub mod export;
#[doc(hidden)]
pub mod history;
pub(crate) mod hook;
pub mod item;
pub mod journal;
pub(crate) mod key_query;
pub(crate) mod key_range;
pub(crate) mod keyspace;
pub(crate) mod levels;
pub(crate) mod locks;
pub mod memcached;
pub mod native;
pub(crate) mod patch;
#[doc(hidden)]
pub(crate) mod paths;
pub mod rdb;
pub(crate) mod record;
pub mod resp;
pub(crate) mod retention;
#[cfg(feature = "server")]
pub(crate) mod shared;
#[cfg(feature = "server")]
pub(crate) mod strong;
pub(crate) mod waiters;
pub(crate) mod watch;
pub(crate) mod zone_read;

#[doc(hidden)]
pub use self::deprecated::root::*;
