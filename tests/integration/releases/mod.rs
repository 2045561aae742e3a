//! Compatibility with the files, nodes and Rust paths of earlier releases.

mod released_paths;
pub(crate) mod upgrade;
