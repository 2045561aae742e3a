//! The fuzz targets, which `fuzz/` runs under libFuzzer. Each panics if its input violates a property.

mod files;
mod search;
mod store;
mod values;
mod wire;

pub use self::files::{FILE_NAMES, FILE_SEPARATOR};
pub use self::values::restore_seeds;

/// A target's name and entry point.
pub type Target = (&'static str, fn(&[u8]));

/// The targets in the library.
pub const TARGETS: &[Target] = &[
    ("resp_request", wire::resp_request),
    ("resp_reply", wire::resp_reply),
    ("memcached_text", wire::memcached_text),
    ("memcached_binary", wire::memcached_binary),
    ("native", wire::native),
    ("grpc", crate::admin::fuzz_grpc),
    ("rdb", values::rdb_file),
    ("restore", values::restore),
    ("json", values::json),
    ("search", search::search),
    ("data_files", files::data_files),
    ("replay", files::replay),
    ("table", crate::storage::fuzz_table),
];
